"""INCREX has the replies, effects and notifications that were recorded from Redis 8.8.

To record more: python -m tests.resp.test_increx REDIS_SERVER COUNT > tests/fixtures/increx-8.8.txt
"""

import random
import sys
from contextlib import closing
from pathlib import Path

import pytest

import shmcache
from tests.replication.pairs import replica, wait_equal
from tests.resp.test_command_events import Observer
from tests.resp.test_newer_commands import check
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.releases import LATEST, cases, release_python, served_by
from tests.support.stories import Client
from tests.support.wheels import BUILD_S_MAX

RECORDED = Path(__file__).parents[1] / "fixtures/increx-8.8.txt"
INTS = f"0 1 -1 2 5 -7 10 {2**63 - 1} {-(2**63)}".split()
FLOATS = "0 -0 1 0.5 -1.25 5.50 1e3 -7 inf -inf".split()
"""They are exact in decimal and in Redis' long double."""
TTLS = "EX 9000|PX 9000000|EXAT 9999999998|PXAT 9999999997000|PXAT 1|PERSIST".split("|")
ODD = "x|ENX|EX 0|PX x|SATURATE|PERSIST|BYINT 1.5|BYFLOAT nan|LBOUND x|UBOUND x|UBOUND|KEEPTTL".split("|")
SCRIPT = "redis.setresp(3); return redis.pcall('INCREX', KEYS[1], unpack(ARGV))"


def random_case(pick):
    """How it is sent, a command that prepares the key, and the options."""
    by, numbers = pick.choice([("BYINT", INTS), ("byint", INTS), ("BYFLOAT", FLOATS)])
    chances = {by: 1 if numbers is FLOATS else 0.8, "LBOUND": 0.3, "UBOUND": 0.4}
    chances = {f"{name} {pick.choice(numbers)}": chance for name, chance in chances.items()}
    chances |= {"saturate": 0.5, pick.choice(TTLS): 0.8, "enx": 0.3, pick.choice(ODD + TTLS): 0.15}
    options = [option for option, chance in chances.items() if pick.random() < chance]
    pick.shuffle(options)
    stored = f"SET {pick.choice(numbers)}"
    starts = ["DEL", stored, f"{stored} EXAT 9999999999", "SET x", "SADD a"]
    way = pick.choice(["2", "3", "multi", "script"])
    return way, pick.choices(starts, [8, 8, 8, 1, 1])[0], " ".join(options)


def outcome(client, key, way, start, options):
    """The reply, the value and the expiry time."""
    words, (name, *rest) = ["INCREX", key, *options.split()], start.split()
    commands = {"multi": [["MULTI"], words, ["EXEC"]], "script": [["EVAL", SCRIPT, "1", *words[1:]]]}
    *_, reply, value, expiry = client.ask(
        ["HELLO", "2" if way == "2" else "3"],
        [name, key, *rest],
        *commands.get(way, [words]),
        ["MGET", key],
        ["EXPIRETIME", key],
    )
    if way == "script" and isinstance(reply, list):
        # Lua's numbers cannot hold these.
        reply = ["large" if type(part) is int and abs(part) > 2**53 else part for part in reply]
    return f"{reply} {value[1]} {'relative' if 0 < expiry < 9e9 else expiry}"


def with_events(port, all_cases):
    with closing(Observer(port)) as observer:
        found = [outcome(observer.writer, f"e{at}", *case) for at, case in enumerate(all_cases)]
        events = {}
        for key, event in observer.events([]):
            events.setdefault(key, []).append(event)
    return [[one, " ".join(events.get(f"0__:e{at}", ["-"]))] for at, one in enumerate(found)]


def recorded():
    return [line.split("|") for line in RECORDED.read_text().splitlines()[1:]]


@pytest.mark.slow
def test_replies_effects_and_events_are_those_of_redis(instance):
    """The write takes another path while notifications are on."""
    rows = recorded()
    with closing(Client(instance.resp_port)) as client:
        for at, row in enumerate(rows):
            assert outcome(client, f"k{at}", *row[:3]) == row[3], row
    for row, found in zip(rows, with_events(instance.resp_port, [row[:3] for row in rows]), strict=True):
        assert found == row[3:], row


def test_enew_gives_a_ttl_only_to_a_new_key_and_acls_apply(client):
    script = """
        INCREX new EXAT 9999999999 ENEW -> [1, 1]
        INCREX new EXAT 1 ENEW -> [2, 1]
        EXPIRETIME new -> 9999999999
        SET old 0 -> 'OK'
        INCREX old EX 100 ENEW -> [1, 1]
        TTL old -> -1
        INCREX old ENEW -> !ENEW flag requires an expiration
        INCREX old EX 1 ENX ENEW -> !syntax error
        ACL SETUSER counter +increx ~new %W~old -> 'OK'
        ACL DRYRUN counter INCREX new -> 'OK'
    """
    check(client, script)
    assert "no permissions" in str(client.acl_dryrun("counter", "INCREX", "old"))


def test_the_client_method(instance):
    with shmcache.connect(instance.url) as client:
        assert [client.increx("i", byint=2, ubound=3, ex=900, enx=True) for _ in "12"] == [[2, 2], [2, 0]]
        assert client.ttl("i") > 0
        assert client.increx("i", byint=-9, lbound=0, saturate=True, persist=True) == [0, -2]
        assert client.ttl("i") == -1
        assert [client.increx("i", byfloat=0.1, ubound=0.3) for _ in "1234"][2:] == [[0.3, 0.1], [0.3, 0]]


@pytest.mark.timeout(BUILD_S_MAX)
@pytest.mark.parametrize("release", cases(LATEST))
def test_an_older_replica_gets_the_writes(release):
    with (
        running_instance(workers=1, resp="127.0.0.1:0", relay_listen="tcp://127.0.0.1:0") as new,
        replica(new, workers=1, prefix=served_by(release_python(release))) as old,
    ):
        with_events(new.resp_port, [row[:3] for row in recorded()[:100]])
        wait_equal(new, old)


if __name__ == "__main__":
    made = [random_case(random.Random(seed)) for seed in range(int(sys.argv[2]))]
    with real_redis(sys.argv[1]) as real:
        print(f"# Generated by tests/resp/test_increx.py from Redis {real.client.info()['redis_version']}.")
        for case, results in zip(made, with_events(real.port, made), strict=True):
            print(*case, *results, sep="|")
