"""Each command of a transaction or a script has the keyspace notifications that it has in a real Redis."""

import json
import random
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.replication.pairs import pair, replica, wait_equal
from tests.replication.test_two_way import mesh
from tests.support.command_forms import valid_command
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.releases import LATEST, cases, release_python, served_by
from tests.support.seeds import run_seed
from tests.support.signals import stopped
from tests.support.stories import SCRIPT, Client
from tests.support.tiers import scaled
from tests.support.wheels import BUILD_S_MAX

Commands = list[list[str]]
LONG = "v" * 20_000
MANY = " ".join(str(number) for number in range(300))
ROTATIONS = "RPOPLPUSH l l|LMOVE l l LEFT RIGHT|LMOVE l l LEFT LEFT|BLMOVE l l RIGHT RIGHT 1|BRPOPLPUSH l l 1"
CASES = {
    "a hash with a TTL": "HSET h a 1|EXPIRE h 1000",
    "counters": "INCR a|INCR b|INCR a|INCR c|INCR b|SET a 1 EX 1000|SET a 2 KEEPTTL|PERSIST a|MSET b 1 b 2",
    "a new key twice": "MSET n 1 n 2",
    "keys that come and go": "SET a 1|DEL a|RPUSH l x|LPOP l|SET b 1",
    "keys that go and come": "SET b 1;DEL b|SET b 2|DEL b|SET b 3;DEL b|SET b 1|DEL b",
    "sketches": "PFADD a 1|PFADD a 1|PFADD b 2|PFMERGE a b|PFADD a 3",
    "renames": "SET a 1|RENAME a b|INCR b|RENAME b c|RENAME c d|RENAME d a|DEL a",
    "long strings": f"SET a {LONG} EX 1000|APPEND a x|SETRANGE a 1 y;APPEND a x|EXPIRE a 2000|SET a 1",
    "large collections": f"SADD u a|SADD u {MANY}|SREM u 1|EXPIRE u 1000;SADD u b|SADD u c|DEL u|SADD u a",
    "growing collections": f"HSET h a 1|HSET h {MANY}|ZADD z 1 a|ZADD z {MANY}|RPUSH l a|RPUSH l {MANY}",
    "capped streams": "XADD k MAXLEN 1 * a b|XADD k MAXLEN 1 * a b;XADD k MAXLEN 1 * a b|DEL k",
    "rotations": f"RPUSH l a;{ROTATIONS};RPUSH l b c|{ROTATIONS};DEL l|RPUSH l a|{ROTATIONS}|DEL l",
    "rotations of a large list": f"RPUSH l {LONG} {MANY};{ROTATIONS};EXPIRE l 1000|{ROTATIONS}",
    "trims of nothing": f"LTRIM l 0 9|RPUSH l a|LTRIM l 0 9;LTRIM l 0 -1;RPUSH l {LONG} {MANY};LTRIM l 0 -1",
    "merges of nothing": "PFADD a 1|PFADD b 1;PFMERGE a b;PFMERGE a|PFMERGE c|PFMERGE c|PFMERGE a b c",
    "failures": "SET a x|INCR a|APPEND a y|LPUSH a 1|SET b 1|BITOP OR c a b|BITOP OR a a b c|DEL a",
}
"""Units between `;`, and their commands between `|`."""
_MARKERS = [f"marker{number}" for number in range(8)]
"""Each shard has one."""


class Observer:
    """Writes at one port, and listens at the same or a replica's."""

    def __init__(self, port: int, replica_port: int | None = None) -> None:
        self.writer, self._listener = Client(port), Client(replica_port or port)
        for client in (self.writer, self._listener):
            client.socket.settimeout(60)
            assert client.ask(["CONFIG", "SET", "notify-keyspace-events", "KAn"]) == ["+OK"]
        self._listener.ask(["PSUBSCRIBE", "__keyspace@*"])

    def close(self) -> None:
        self.writer.close()
        self._listener.close()

    def events(self, commands: Commands) -> list[tuple[str, str]]:
        """The key, with its database, and the name of each event."""
        self.writer.ask(*commands)
        self.writer.ask(*(["SET", marker, "1"] for marker in _MARKERS))
        found, awaited = [], len(_MARKERS)
        while awaited:
            channel, event = (part.decode() for part in self._listener.read()[-2:])
            if "marker" in channel:
                awaited -= event == "set"
            # Redis 7.0 creates a consumer only when it gets an entry.
            elif event != "xgroup-createconsumer":
                found.append((channel.removeprefix("__keyspace@"), event))
        return found


@pytest.fixture(scope="module")
def observers(redis_server_program: str) -> Iterator[dict[str, Observer]]:
    with ExitStack() as stack:
        enter, options = stack.enter_context, {"resp": "127.0.0.1:0"}
        one = enter(running_instance(workers=1, **options))
        three = enter(running_instance(workers=3, **options))
        source, copy = enter(pair(options | {"workers": 1}, options | {"workers": 2}))
        ports = {
            "redis": [enter(real_redis(redis_server_program)).port],
            "one shard": [one.resp_port],
            "three shards": [three.resp_port],
            "replica": [source.resp_port, copy.resp_port],
        }
        yield {name: enter(closing(Observer(*some))) for name, some in ports.items()}


def wrapped(how: str, commands: Commands) -> Commands:
    # Redis 7.0 refuses blocking commands in scripts.
    allowed = [
        words for words in commands if not (words[0].startswith(("BL", "BR", "BZ")) or "BLOCK" in words)
    ]
    script = ["EVAL", SCRIPT, "0", json.dumps(allowed)]
    return {"pipeline": commands, "transaction": [["MULTI"], *commands, ["EXEC"]], "script": [script]}[how]


def compare(observers: dict[str, Observer], commands: Commands, ordered: str = "") -> None:
    """The events of each key must be in Redis' order; at the server `ordered`, all events."""
    found = {name: observer.events(commands) for name, observer in observers.items()}
    for name, events in found.items():
        ours, theirs = (sorted(some, key=lambda event: event[0]) for some in (events, found["redis"]))
        assert ours == theirs, (name, str(commands)[:2000])
    if ordered:
        assert [one for one in found[ordered] if one[1] != "new"] == [
            one for one in found["redis"] if one[1] != "new"
        ]


def flush(observers: dict[str, Observer]) -> None:
    for observer in observers.values():
        observer.events([["FLUSHALL"]])


@pytest.mark.slow_after_first
@pytest.mark.parametrize("how", ["pipeline", "transaction", "script"])
@pytest.mark.parametrize("case", CASES)
def test_each_command_has_its_events(observers, case, how):
    flush(observers)
    for unit in CASES[case].split(";"):
        compare(observers, wrapped(how, [line.split() for line in unit.split("|")]), ordered="one shard")


def is_comparable(words: list[str]) -> bool:
    """Without commands that have more events than in Redis, and sketches, which string commands corrupt."""
    return words[0] not in ("SWAPDB", "FLUSHDB", "FLUSHALL", "PFADD", "PFMERGE")


@pytest.mark.slow
def test_random_transactions_and_scripts(observers):
    pick = random.Random(run_seed())
    flush(observers)
    for _ in range(scaled(30, 2000)):
        commands = []
        for how in pick.choices(["transaction", "script"], k=3):
            commands += wrapped(
                how, [words for _ in range(20) if is_comparable(words := valid_command(pick))]
            )
        compare(observers, commands)


def all_cases() -> Commands:
    units = ";DEL a b c h l u z;".join(CASES.values()).split(";")
    return [
        words
        for unit in units
        for words in wrapped("transaction", [line.split() for line in unit.split("|")])
    ]


@pytest.mark.slow
def test_a_peer_has_each_event_once():
    """With three peers, a record can arrive on two paths."""
    with (
        mesh(3, resp="127.0.0.1:0", workers=1) as peers,
        closing(Observer(peers[0].resp_port, peers[1].resp_port)) as observer,
    ):
        commands = [["HSET", "h", "a", "1"], ["EXPIRE", "h", "1000"], ["DEL", "h"]]
        assert [event for _, event in observer.events(wrapped("script", commands))] == [
            "new",
            "hset",
            "expire",
            "del",
        ]
        wait_equal(*peers, seconds=60)
        assert observer.events([]) == []


@pytest.mark.timeout(BUILD_S_MAX)
@pytest.mark.parametrize("release", cases(LATEST))
def test_the_records_of_events_do_not_disturb_an_older_replica(release):
    with (
        running_instance(workers=2, resp="127.0.0.1:0", relay_listen="tcp://127.0.0.1:0") as new,
        replica(new, workers=1, prefix=served_by(release_python(release))) as old,
        closing(Observer(new.resp_port)) as observer,
    ):
        assert ("0__:l", "lpop") in observer.events(all_cases())
        wait_equal(new, old, seconds=60)


@pytest.mark.slow
def test_an_aof_with_the_records_of_events_restores_the_data(tmp_path):
    options = {"resp": "127.0.0.1:0", "aof": "always"}
    with (
        running_instance(workers=2, data_dir=str(tmp_path / "first"), **options) as first,
        closing(Observer(first.resp_port)) as observer,
    ):
        assert ("0__:l", "lpop") in observer.events(all_cases())
        with stopped(first.child_pid("keeper")):
            copy = shutil.copytree(tmp_path / "first", tmp_path / "copy")
        with running_instance(workers=1, data_dir=str(copy), **options) as second:
            wait_equal(first, second, seconds=60, keys_only=True)
