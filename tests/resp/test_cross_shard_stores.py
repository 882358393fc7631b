"""Geospatial searches, SORT and BITOP behave the same in whichever shards their keys lie, and copy little."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
import redis

import shmcache
from shmcache._engine import key_slot
from tests.resp.test_command_events import Observer, wrapped
from tests.resp.test_script_deferral import round_trips
from tests.support.instance import RunningInstance, running_instance
from tests.support.real_redis import real_redis

ORDERS = ["bc", "cb", "ac", "aa"]
"""The hash tags of the sources and of the destination: b, c and a lie in shards 0, 1 and 2."""
DATA = """FLUSHALL|GEOADD @geo 13.36 38.11 Palermo 15.08 37.5 Catania 14 38 storedist|ZADD @odd 1000.5 x 7 y
    |RPUSH @list 3 10 2|SADD @set 3 10 2|SADD @words z x y|ZADD @zset 1 3 2 10 3 2|MSET @w2 9 @w3 8 @w10 7
    |MSET @short ab @long uvwxyz a 123 b 4567|SET @empty ''|HSET %h3 f 1|HSET %h10 f 0|SADD %h2 f"""
CIRCLE = "FROMLONLAT 15 37 BYRADIUS 200 km"
LIKE_REDIS = f"""GEOSEARCHSTORE $ @geo {CIRCLE}|GEOSEARCHSTORE $ @geo {CIRCLE} DESC COUNT 2
    |GEOSEARCHSTORE $ @geo FROMMEMBER storedist BYBOX 150 150 km|GEOSEARCHSTORE $ @none {CIRCLE}
    |GEOSEARCHSTORE $ @geo FROMLONLAT 0 0 BYRADIUS 1 m|GEOSEARCHSTORE $ @odd FROMMEMBER x BYRADIUS 9 km
    |GEOSEARCHSTORE $ @geo FROMMEMBER none BYRADIUS x km|GEOSEARCHSTORE $ @list {CIRCLE} WRONG
    |GEOSEARCHSTORE $ @geo {CIRCLE} ANY|GEOSEARCHSTORE $ @geo BYRADIUS 1 km ASC ASC
    |GEOSEARCHSTORE $ @none FROMMEMBER x BYRADIUS 1 km|GEORADIUS @geo 15 37 200 km STORE $ COUNT 2
    |GEORADIUS @geo 15 37 200 km STOREDIST a STORE $|GEORADIUSBYMEMBER @geo storedist 70 km STORE $
    |GEORADIUS @geo 15 37 200 km ASC WITHHASH|GEORADIUS @none 15 37 200 km STORE $
    |SORT @list STORE $|SORT @list STORE a ALPHA DESC LIMIT 1 5 STORE $|SORT @list LIMIT 9 1 STORE $
    |SORT @list BY nosort DESC STORE $|SORT @set BY nosort STORE $|SORT @zset BY nosort DESC STORE $
    |SORT @words BY nosort DESC LIMIT 0 2 STORE $|SORT @list GET # GET store STORE $|SORT @words STORE $
    |SORT @short STORE $|SORT @none STORE $|SORT @list STORE $ WRONG|SORT_RO @list STORE $
    |SORT @list GET # GET x|SORT_RO @set DESC|SORT @list BY @w* STORE $|SORT @none BY @w* STORE $
    |SORT @list GET %* STORE $|SORT @list BY @w* STORE @list|SORT @list BY nosort STORE $
    |SORT @list BY %h*->f GET %h*->f GET @w* GET # GET @w*->f|SORT @zset BY %h*->f DESC LIMIT 1 2 GET %h*
    |SORT @zset BY nosort DESC LIMIT 1 1 GET @w*|SORT @list BY @w* ALPHA LIMIT 2 -1|SORT @words BY @*
    |SORT @list BY nosort BY @w*
    |BITOP AND $ @short @long b|BITOP OR $ @none a @long|BITOP XOR $ @long $ @short|BITOP NOT $ @long
    |BITOP OR $ @none @empty|BITOP OR $ @short @list|BITOP NOT $ @short a|BITOP WRONG $ @list"""
"""`$` is the destination, `%` its hash tag, and `@` that of the sources."""
LIKE_ONE_SHARD = f"""GEOSEARCHSTORE $ @geo STOREDIST {CIRCLE}|GEOSEARCHSTORE $ @geo {CIRCLE} COUNT 1 ANY
    |GEOSEARCHSTORE $ @geo FROMMEMBER storedist BYRADIUS 200 mi STOREDIST
    |GEOSEARCHSTORE $ @geo {CIRCLE} WITHHASH|GEORADIUS @geo 15 37 200 km STORE a STOREDIST $
    |GEORADIUSBYMEMBER @geo Palermo 900000 ft STOREDIST $|SORT @set BY nosort
    |BITOP DIFF $ @short a @long|BITOP DIFF1 $ a @long b|BITOP ANDOR $ @long a b
    |BITOP ONE $ @short a b @long"""
"""Redis 7.0 lacks these, or differs in a message, an unspecified order or the last digits of a distance."""


@pytest.fixture(scope="module")
def three() -> Iterator[RunningInstance]:
    with running_instance(workers=3, resp="127.0.0.1:0", memory="512MB") as instance:
        assert [instance.snapshot().table.shard_of(key_slot(tag)) for tag in "bca"] == [0, 1, 2]
        yield instance


@pytest.fixture(scope="module")
def observers(three: RunningInstance, redis_server_program: str) -> Iterator[list[Observer]]:
    with ExitStack() as stack:
        one = stack.enter_context(running_instance(workers=1, resp="127.0.0.1:0"))
        theirs = stack.enter_context(real_redis(redis_server_program))
        ports = three.resp_port, one.resp_port, theirs.port
        yield [stack.enter_context(closing(Observer(port))) for port in ports]


def commands(text: str, order: str) -> list[list[str]]:
    text = text.replace("$", "%2").replace("@", f"{{{order[0]}}}").replace("%", f"{{{order[1]}}}")
    return [[word.strip("'") for word in line.split()] for line in text.split("|")]


def outcome(observer: Observer, line: str, order: str, how: str) -> list[Any]:
    """Replies, the destination and the events, first with an old destination and then without one."""
    unit = wrapped(how, commands(f"EXISTS b|{line}", order))
    reads = commands("PEXPIRETIME $|GET $|LRANGE $ 0 -1|ZRANGE $ 0 -1 WITHSCORES|DEL $", order)
    replies = observer.writer.ask(*commands("SET $ old PXAT 9999999999999", order), *(unit + reads) * 2)
    return [replies, sorted(observer.events([]), key=lambda event: event[0])]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["pipeline", "transaction", "script"])
@pytest.mark.parametrize("order", ORDERS)
def test_results_errors_ttls_and_events_do_not_depend_on_the_shards(observers, order, how):
    for observer in observers:
        observer.events(commands(DATA, order))
    for lines, compared in ((LIKE_REDIS, observers), (LIKE_ONE_SHARD, observers[:2])):
        for line in lines.split("|"):
            ours, *others = (outcome(observer, line, order, how) for observer in compared)
            for other in others:
                assert ours == other, line


@pytest.mark.slow
def test_bitop_fetches_small_sources_together(three):
    sizes = [*range(600), 16_383, 16_384, 16_385, 50_000, 700]
    sources = {f"{{{'bca'[size % 3]}}}day{size}": b"\1".rjust(size, b"\0")[:size] for size in sizes}
    expected = bytearray(max(sizes))
    for size in sizes[1:]:
        expected[size - 1] = 1
    with shmcache.connect(three.url, timeout=60) as client:
        client.mset(sources)
        before = round_trips(three)
        client.execute_command("BITOP", "XOR", "days", *sources)
        assert round_trips(three) - before < 50
        assert client.get("days") == expected


@pytest.mark.slow
def test_sort_fetches_the_keys_of_its_patterns_together(three):
    ids = range(10_000)
    with shmcache.connect(three.url, timeout=60) as client:
        client.rpush("ids", *ids)
        client.mset({f"rank:{n}": -n for n in ids})
        before = round_trips(three)
        ranks = client.execute_command("SORT", "ids", "BY", "rank:*", "GET", "rank:*")
        assert round_trips(three) - before < 50
        assert [int(rank) for rank in ranks] == [-n for n in reversed(ids)]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["SINTERCARD", "ZINTERCARD"])
def test_an_intersection_stops_at_its_limit(three, command):
    """Each set has 8 MB, and half of the members of the first two are in all three."""
    sets = {"{b}all": range(2_000), "{c}all": range(2_000), "{a}even": range(0, 6_000, 2)}
    with shmcache.connect(three.url, timeout=60) as client:
        client.delete(*sets)
        for key, numbers in sets.items():
            members = {b"%04000d" % n: n for n in numbers}
            client.zadd(key, members) if command == "ZINTERCARD" else client.sadd(key, *members)
        pid = three.worker_pid(0)
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = peak_bytes(pid)
        assert client.execute_command(command, 3, *sets, "LIMIT", 5) == 5
        assert peak_bytes(pid) - before < 4 << 20
        for limit in 1, 999, 1_000, 1_001, 1_999, 2_000:
            assert client.execute_command(command, 3, *sets, "LIMIT", limit) == min(limit, 1_000)
        client.delete(*sets)


@pytest.mark.slow
def test_large_sources_are_read_in_pages_with_the_same_results(redis_server_program):
    with ExitStack() as stack:
        ours = stack.enter_context(
            running_instance(workers=3, resp="127.0.0.1:0", resp_output="4MB", memory="256MB")
        )
        theirs = stack.enter_context(real_redis(redis_server_program))
        answers = []
        for port in ours.resp_port, theirs.port:
            client = stack.enter_context(redis.Redis(port=port))
            for tag, first in ("a", 0), ("b", 2_900), ("c", 50):
                members = {b"%03000d" % n: n % 7 - first for n in range(first, first + 3_000)}
                client.zadd(f"{{{tag}}}z", members)
                client.sadd(f"{{{tag}}}s", *members)
            answers.append(
                [
                    client.sinter("{a}s", "{b}s", "{c}s"),
                    client.sdiff("{a}s", "{c}s", "none"),
                    client.sintercard(2, ["{a}s", "{c}s"]),
                    client.zinter({"{a}z": 2, "{b}s": 3, "{c}z": -1}, withscores=True),
                    client.zdiff(["{c}z", "{a}s"], withscores=True),
                    client.zdiff(["{c}s", "{a}z", "{b}z"], withscores=True),
                    client.zintercard(2, ["{a}z", "{c}z"]),
                ]
            )
        assert answers[0] == answers[1]


@pytest.mark.slow
def test_a_difference_reads_small_sources_beyond_its_memory_budget(three):
    """The 40 small sources have 40 MB, of which the coordinator may hold 32."""
    small = [f"{{{'bca'[n % 3]}}}small{n}" for n in range(40)]
    with shmcache.connect(three.url, timeout=60) as client:
        client.sadd("{c}first", *range(1_000))
        for n, key in enumerate(small):
            client.sadd(key, n, bytes(1 << 20))
        assert client.sdiff("{c}first", *small) == {b"%d" % n for n in range(40, 1_000)}
        client.delete("{c}first", *small)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["ZUNION 9", "ZINTER 9", "ZDIFF 9"])
def test_the_memory_of_set_algebra_follows_its_result(three, line):
    """Each of the nine sources has the same 8 MB."""
    keys = [f"{{{'bca'[n % 3]}}}same{n}" for n in range(9)]
    with shmcache.connect(three.url, timeout=60) as client:
        for key in keys:
            client.zadd(key, {b"%040000d" % n: n for n in range(200)})
        pid = three.worker_pid(0)
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = peak_bytes(pid)
        assert len(client.execute_command(*line.split(), *keys)) == (0 if "DIFF" in line else 200)
        assert peak_bytes(pid) - before < 48 << 20
        client.delete(*keys)


@pytest.mark.slow
def test_large_members_with_neighbouring_scores_are_not_read_at_once(three):
    large = {b"%0500000d" % n: 0 for n in range(80)}
    with shmcache.connect(three.url, timeout=60) as client:
        client.zadd("{c}uneven", large | {b"short%d" % n: n + 1 for n in range(20_000)})
        client.zadd("{b}other", {b"short%d" % n: 1 for n in range(19_990, 41_000)})
        pids = [three.worker_pid(shard) for shard in range(3)]
        for pid in pids:
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = [peak_bytes(pid) for pid in pids]
        found = client.execute_command("ZINTER", 2, "{b}other", "{c}uneven")
        assert found == [b"short%d" % n for n in range(19_990, 20_000)]
        assert all(peak_bytes(pid) - old < 32 << 20 for pid, old in zip(pids, before, strict=True))
        client.delete("{c}uneven", "{b}other")


def peak_bytes(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) << 10


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        f"GEOSEARCHSTORE b a {CIRCLE}",
        "GEORADIUSBYMEMBER a near 1 km STOREDIST b",
        "GEORADIUS a 15 37 1 km",
        "SORT a BY nosort DESC LIMIT 0 1 STORE b",
        "SORT {b}list BY w* STORE a",
        "GEOSEARCHSTORE a {b}none " + CIRCLE,
        "BITOP NOT a {b}none",
        pytest.param("BITOP OR b" + " c" * 100, id="many sources"),
    ],
)
def test_the_coordinator_copies_no_large_source_or_destination(three, line):
    """The sorted set `a` has 8 MB, and the sources of the last BITOP have 30 MB together."""
    with shmcache.connect(three.url, timeout=60) as client:
        if client.type("a") not in ("zset", b"zset"):
            client.delete("a")
            client.zadd("a", {b"%040000d" % n: n for n in range(200)})
            client.execute_command("GEOADD", "a", 15, 37, "near")
        client.set("c", bytes(300_000))
        client.rpush("{b}list", 1)
        pid = three.worker_pid(0)
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = peak_bytes(pid)
        client.pipeline(transaction=True).delete("b").execute_command(*line.split()).execute()
        assert peak_bytes(pid) - before < 8 << 20
