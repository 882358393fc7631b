"""DUMP and RESTORE have Redis' format: what one gives the other takes, whatever the type, encoding and size. False payloads cost nothing."""

import base64
import json
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.instance import RunningInstance, running_instance
from tests.support.payloads import LATER, OLDER, listpack, sealed, text
from tests.support.ports import silent_port
from tests.support.real_redis import real_redis
from tests.support.values import fill_values, value_of, values

redis = pytest.importorskip("redis")
FORMER = json.loads((Path(__file__).parents[1] / "fixtures" / "transfer" / "dumps-v1.json").read_text())


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(resp="127.0.0.1:0", memory="256MB") as running:
        yield running


@pytest.fixture
def ours(instance: RunningInstance) -> Iterator[Any]:
    with redis.Redis(port=instance.resp_port) as client:
        client.flushall()
        yield client


@pytest.fixture(scope="module")
def theirs(redis_server_program: str) -> Iterator[Any]:
    with real_redis(redis_server_program, "--sanitize-dump-payload", "yes") as running:
        fill_values(running.client)
        yield running.client


def test_from_redis(ours: Any, theirs: Any):
    """Also streams whose groups know of entries that are gone."""
    for key in list(theirs.scan_iter()):
        ours.restore(key, 0, theirs.dump(key))
    assert values(ours) == values(theirs)


@pytest.mark.slow
def test_to_redis(ours: Any, theirs: Any):
    """Redis looks through all of a payload here. It takes what it gave, and what was made here."""
    fill_values(ours)
    for key in list(ours.scan_iter()):
        theirs.restore(b"from:" + key, 0, ours.dump(key))
        assert value_of(theirs, b"from:" + key) == value_of(ours, key), key
        ours.restore(b"copy:" + key, 0, ours.dump(key))
        assert value_of(ours, b"copy:" + key) == value_of(ours, key), key
    theirs.delete(*theirs.keys("from:*"))


def test_deadlines_of_fields(ours: Any):
    ours.hset("h", mapping={"a": 1, "b": 2, "c": 3})
    ours.hpexpireat("h", 4_102_444_800_000, "a")
    ours.hpexpireat("h", 4_102_444_900_000, "c")
    ours.restore("copy", 0, ours.dump("h"))
    assert ours.hpexpiretime("copy", "a", "b", "c") == [4_102_444_800_000, -1, 4_102_444_900_000]


def test_payloads_of_the_first_release(ours: Any):
    """They had a format of their own."""
    for name, payload in FORMER["keys"].items():
        ours.restore(base64.b64decode(name), 0, base64.b64decode(payload))
    assert ours.get("text") == b"Ada"
    assert ours.hgetall("hash") == {b"f1": b"v1", b"\xfe": b"\x00"}
    assert ours.hpexpiretime("fields", "f", "g") == [4_102_444_800_000, -1]
    assert ours.lrange("long-list", 0, -1) == [b"element%d" % n for n in range(200)]
    assert ours.zrange("zset", 0, -1, withscores=True) == [(b"o", -2.0), (b"m", 1.5), (b"n", float("inf"))]
    assert ours.xpending("stream", "grp")["pending"] == 2
    assert ours.pfcount("sketch") == 3


def test_false_payloads(ours: Any, theirs: Any):
    """Cut, changed, of an unknown type, or claiming to be huge: each is refused at once, and the key stays as it is."""
    ours.set("k", "old")
    good = theirs.dump("stream-small")
    wrong = [good[:cut] for cut in range(0, len(good), 97)] + [good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in range(0, len(good), 97)]
    for payload in [*wrong, b"", sealed(b"\x00\x01a", version=999)]:
        with pytest.raises(redis.ResponseError, match="DUMP payload version or checksum are wrong"):
            ours.restore("k", 0, payload, replace=True)
    huge = b"\x81" + struct.pack(">Q", 1 << 62)
    bad = [b"\x01" + huge, b"\x00" + huge, b"\x04" + huge + b"\x01a\x01b", b"\x01\x00", b"\x07\x00", b"\x63\x01a", b"\x00\x01ab", b"\x0b\x08\x02\0\0\0\xff\xff\xff\xff"]
    bad += [b"\x00\xc3\x03\x81" + struct.pack(">Q", 1 << 40) + b"\x00a\x00", b"\x0f" + huge, b"\x12\x01\x02\x07\x07\x00\x00\x00\x00\x00\xfe"]
    bad += [good[: -10 - cut] for cut in range(1, len(good) - 11, 97)]
    for data in bad:
        with pytest.raises(redis.ResponseError, match="Bad data format"):
            ours.restore("k", 0, sealed(data), replace=True)
    assert ours.get("k") == b"old"


@pytest.mark.parametrize("name", OLDER)
def test_what_this_redis_does_not_write(ours: Any, name: str):
    """Encodings of older and later releases."""
    version, data, value = OLDER[name]
    ours.restore("k", 0, data if version is None else sealed(data, version))
    found = value_of(ours, "k")
    assert (found[0] if ours.type("k") == b"stream" else found) == value
    if data[0] in (0x16, 0x18, 0x19):
        assert ours.hpexpiretime("k", "a", "b") == [-1, LATER]
    if name == "stream of Redis 5":
        assert ours.xinfo_stream("k")["last-generated-id"] == b"7-9"


@pytest.mark.slow
def test_entries_that_share_long_fields(ours: Any):
    """A stream's payload may be written a thousand times shorter than it is: more than the instance has is refused."""
    pack = listpack(100_000, 0, 1, b"n" * 1_000_000, 0)
    entry = b"".join(element + b"\x01" for element in (b"\x02", b"\x00", b"\x00", b"\x01", b"\x04"))
    pack = pack[6:-1] + entry * 100_000 + b"\xff"
    data = b"\x0f\x01" + text(bytes(15) + b"\x01") + text(struct.pack("<IH", len(pack) + 6, 0xFFFF) + pack) + bytes(4)
    with pytest.raises(redis.ResponseError, match="maxmemory"):
        ours.restore("k", 0, sealed(data))


def test_migrate(instance: RunningInstance, ours: Any, theirs: Any):
    """To a Redis and back, by either's MIGRATE: value and deadline go along, databases are chosen, and what is refused stays."""
    here, there = instance.resp_port, theirs.connection_pool.connection_kwargs["port"]
    ours.hset("moved", mapping={"a": 1})
    ours.pexpireat("moved", 4_102_444_800_000)
    assert ours.migrate("127.0.0.1", there, "moved", 2, 1_000)
    assert ours.exists("moved") == 0
    with redis.Redis(port=there, db=2) as other:
        assert other.hgetall("moved") == {b"a": b"1"}
        assert abs(4_102_444_800_000 - other.pexpiretime("moved")) < 10_000
        assert other.migrate("127.0.0.1", here, "moved", 3, 1_000)
    with redis.Redis(port=here, db=3) as third:
        assert third.hgetall("moved") == {b"a": b"1"}
        third.mset({"x": 1, "y": 2})
        assert third.migrate("127.0.0.1", there, ["x", "y", "none"], 2, 1_000, copy=True) == b"OK"
        assert third.exists("x", "y") == 2
        third.set("y", 3)
        with pytest.raises(redis.ResponseError, match="Target instance replied with error: BUSYKEY"):
            third.migrate("127.0.0.1", there, ["x", "y"], 2, 1_000)
        assert third.migrate("127.0.0.1", there, ["x", "y"], 2, 1_000, replace=True)
        assert third.exists("x", "y") == 0
        assert third.migrate("127.0.0.1", there, "x", 2, 1_000) == b"NOKEY"
    with redis.Redis(port=there, db=2) as other:
        assert other.mget("x", "y") == [b"1", b"3"]
        other.flushdb()
    ours.set("k", 1)
    with silent_port() as port, pytest.raises(redis.ResponseError, match="IOERR"):
        ours.migrate("127.0.0.1", port, "k", 0, 1_000)
    with pytest.raises(redis.ResponseError, match="must be set to the empty string"):
        ours.execute_command("MIGRATE", "127.0.0.1", there, "k", 0, 1_000, "KEYS", "k")
    assert ours.get("k") == b"1"


def test_sketches(ours: Any, theirs: Any):
    """A HyperLogLog is counted on where it comes to, and merged with those from there."""
    for key, source, target in (("from-redis", theirs, ours), ("from-here", ours, theirs)):
        for count in (10, 20_000):
            source.pfadd(key, *range(count))
            assert source.pfadd(key, 5) == 0
            target.restore(key, 0, source.dump(key), replace=True)
            assert abs(target.pfcount(key) - count) <= 0.03 * count
            assert target.pfadd(key, *range(count)) == 0
            target.pfadd("other", *range(count // 2, count * 3 // 2))
            assert abs(target.pfcount(key, "other") - count * 1.5) <= 0.03 * count * 1.5
            target.pfmerge("merged", key, "other")
            assert target.pfcount("merged") == target.pfcount(key, "other")
            target.delete("other", "merged")
        theirs.delete(key)


def test_sketches_of_the_first_release(ours: Any):
    """They hash differently: they go on as they are, and are counted apart."""
    ours.restore("old", 0, base64.b64decode(FORMER["keys"][base64.b64encode(b"sketch").decode()]))
    assert ours.pfadd("old", "a", "b") == 0
    assert ours.pfadd("old", *range(2_000)) == 1
    ours.pfadd("new", *range(5_000, 6_000))
    assert abs(ours.pfcount("old") - 2_003) < 60
    assert abs(ours.pfcount("old", "new") - 3_003) < 90
    ours.pfmerge("merged", "old")
    assert ours.pfcount("merged") == ours.pfcount("old")
    with pytest.raises(redis.ResponseError, match="older release"):
        ours.pfmerge("merged", "new")


def test_libraries(ours: Any, theirs: Any):
    text = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
    for source, target in ((ours, theirs), (theirs, ours)):
        source.function_flush()
        target.function_flush()
        source.function_load(text)
        target.function_restore(source.function_dump())
        assert target.fcall("one", 0) == 1
    ours.function_restore(base64.b64decode(FORMER["functions"]), "FLUSH")
    assert ours.fcall("one", 0) == 1
    dump = ours.function_dump()
    for wrong in (dump[:-1], dump[:5] + b"x" + dump[6:], b""):
        with pytest.raises(redis.ResponseError, match="DUMP payload version or checksum are wrong"):
            ours.function_restore(wrong)
    theirs.function_flush()
