"""What a shard serves at its memory limit, and that a refusal leaves nothing behind."""

import contextlib
import itertools

import msgpack
import pytest
import redis

from shmcache import _engine
from tests.engine.damage import Regions
from tests.support.real_redis import real_redis
from tests.support.write_commands import WRITES, setup

MB = 1 << 20
NEWER_THAN_REDIS_7_0 = {"DELEX", "HEXPIRE", "HEXPIREAT", "HGETDEL", "HGETEX", "HPERSIST", "HPEXPIRE"}
NEWER_THAN_REDIS_7_0 |= {"DELIFEQ", "HPEXPIREAT", "HSETEX", "INCREX", "MSETEX", "XACKDEL", "XDELEX"}


@pytest.fixture
def owner():
    with contextlib.closing(Regions.anonymous()) as regions:
        yield regions.create(MB, capacity_bytes=64 * MB)


def attempt(owner, *command):
    """Whether the command was served; False if it was refused for memory."""
    try:
        owner.command(*command)
    except _engine.CommandError as error:
        assert error.code == "OOM", (command, error.message)
        return False
    return True


def fill(owner, sizes=(100_000, 4000, 200, 0)):
    numbers = itertools.count()
    for size in sizes:
        while attempt(owner, "SET", f"fill{next(numbers)}", bytes(size)):
            pass


def transaction(owner, *commands):
    """The results; an error is its code."""
    reply = owner.execute(msgpack.packb(commands), _engine.FLAG_TRANSACTION)
    return msgpack.unpackb(reply, ext_hook=lambda _, data: msgpack.unpackb(data)[0])


@pytest.fixture(scope="module")
def refused_by_redis(redis_server_program):
    """For each example, whether Redis refuses it at `maxmemory`."""
    with real_redis(redis_server_program, "--maxmemory", "1", "--hz", "500") as real:
        real.client.response_callbacks.clear()

        def is_refused(command):
            if command[0] in NEWER_THAN_REDIS_7_0:
                # As Redis 8.8 and Valkey 9.1 flag them.
                return command[0] in ("HSETEX", "INCREX", "MSETEX")
            try:
                real.client.execute_command(*command)
            except redis.ResponseError as error:
                assert "unknown command" not in str(error), (
                    "name it in NEWER_THAN_REDIS_7_0, and above if it is DENYOOM"
                )
                return isinstance(error, redis.OutOfMemoryError)
            return False

        return [is_refused(command) for command in WRITES]


def test_the_examples_cover_all_writes():
    without_example = {spec.name for spec in _engine.COMMANDS if "write" in spec.flags}
    without_example -= {command[0] for command in WRITES}
    assert without_example == {
        "FILL",
        "FLUSHALL",
        "FLUSHDB",
        "LEASE",
        "LEAVE",
        "PEERDEL",
        "RESTORE",
        "UNLEASE",
    }


@pytest.mark.slow_after_first
@pytest.mark.parametrize("elements", [5, 300])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_over_the_limit_exactly_the_commands_of_redis_are_served(
    owner, refused_by_redis, elements, in_transaction
):
    wrong = []
    for command, is_refused in zip(WRITES, refused_by_redis, strict=True):
        owner.configure(memory_bytes=MB)
        owner.command("FLUSHALL")
        for step in setup(elements):
            owner.command(*step)
        owner.configure(memory_bytes=1)
        is_served = transaction(owner, command) != ["OOM"] if in_transaction else attempt(owner, *command)
        if is_served == is_refused:
            wrong.append(command)
        owner.verify()
    assert wrong == []


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_consumers_drain_a_stream_that_fills_the_memory(owner, policy):
    owner.configure(policy=policy)
    owner.command("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")
    added = next(
        count for count in itertools.count() if not attempt(owner, "XADD", "jobs", "*", "f", "v" * 100)
    )
    ((_, entries),) = owner.command("XREADGROUP", "GROUP", "g", "me", "STREAMS", "jobs", ">")
    ids = [entry[0] for entry in entries]
    assert len(ids) == added
    assert not attempt(owner, "XADD", "jobs", "*", "f", "v" * 100)
    assert transaction(owner, ["XACK", "jobs", "g", *ids], ["XDEL", "jobs", *ids]) == [added, added]
    assert attempt(owner, "XADD", "jobs", "*", "f", "v")
    owner.verify()


def test_pending_entries_are_bounded_and_none_is_lost(owner):
    """A consumer that acknowledges nothing exhausts the reserve; others can still claim and acknowledge."""
    consumer = "c" * 4000
    for stream in ("one", "two"):
        owner.command("XGROUP", "CREATE", stream, "g", 0, "MKSTREAM")
        for number in range(1, 1501):
            owner.command("XADD", stream, number, "f", "v")
    fill(owner)
    read = ("XREADGROUP", "GROUP", "g", consumer, "STREAMS", "one", "two", ">", ">")
    received = {b"one": [], b"two": []}
    refusals = 0
    while sum(map(len, received.values())) < 3000:
        try:
            for stream, entries in owner.command(*read):
                received[stream] += [entry[0] for entry in entries]
        except _engine.CommandError as error:
            refusals += 1
            assert error.code == "OOM" and refusals < 5
            assert owner.stats()["used_bytes"] < 6 * MB
            assert owner.command("XAUTOCLAIM", "one", "g", "other", 0, 0, "JUSTID")
            for stream, ids in received.items():
                owner.command("XACK", stream, "g", "0-1", *ids)
    assert refusals > 0
    assert received[b"one"] == received[b"two"] == [b"%d-0" % number for number in range(1, 1501)]


@pytest.mark.parametrize("policy", ["noeviction", "volatile-ttl", "allkeys-lru"])
@pytest.mark.parametrize("place", [0, 1, 2])
def test_a_transaction_with_a_refused_write_is_discarded(owner, policy, place):
    owner.configure(policy=policy)
    owner.command("MSET", "count", 1, "old", "v")
    before = owner.digest()
    commands = [["INCR", "count"], ["DEL", "old"]]
    commands.insert(place, ["SET", "large", bytes(2 * MB)])
    assert transaction(owner, *commands) == ["OOM"] * 3
    reply = owner.prepare(msgpack.packb(commands), 7, 0)
    assert owner.prepared == 0 and reply.count(b"OOM") == 3
    assert owner.digest() == before
    owner.verify()


@pytest.mark.parametrize("name", ["SADD", "HSET", "ZADD", "RPUSH"])
@pytest.mark.parametrize(("count", "size"), [(1500, 150), (6000, 6), (60_000, 6)])
def test_a_command_with_many_elements_adds_all_or_none(owner, name, count, size):
    def add(first, count):
        members = [b"%06d" % number + bytes(size - 6) for number in range(first, first + count)]
        pairs = [word for member in members for word in ((1, member) if name == "ZADD" else (member, 1))]
        return attempt(owner, name, "key", *(members if name in ("SADD", "RPUSH") else pairs))

    length = {"SADD": "SCARD", "HSET": "HLEN", "ZADD": "ZCARD", "RPUSH": "LLEN"}[name]
    assert add(0, 200)
    expected = 200
    while add(expected, count):
        expected += count
    assert owner.command(length, "key") == expected
    assert owner.stats()["used_bytes"] < 1.3 * MB
    owner.verify()


def test_a_shard_over_its_limit_is_restored_and_its_reserve_does_not_grow():
    with contextlib.closing(Regions.anonymous()) as regions, contextlib.closing(Regions.anonymous()) as other:
        owner = regions.create(MB, capacity_bytes=64 * MB, log_bytes=16 * MB)
        tailer = _engine.LogTailer(regions.log, "test", 0)
        owner.command("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")
        for number in range(1, 3001):
            owner.command("XADD", "jobs", number, "f", "v")
        read = ("XREADGROUP", "GROUP", "g", "c" * 4000, "STREAMS", "jobs", ">")
        while attempt(owner, *read):
            pass
        assert owner.stats()["used_bytes"] > 4 * MB
        restored = other.create(MB, capacity_bytes=64 * MB)
        while records := tailer.poll():
            restored.apply(records)
        assert restored.digest() == owner.digest()
        owner.close()
        successor = regions.attach()
        while successor.tick():
            pass
        assert not attempt(successor, *read)
