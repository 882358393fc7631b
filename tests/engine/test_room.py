"""Memory that entries no longer take is there for entries of any other size."""

import contextlib

import msgpack
import pytest

from shmcache import _engine
from tests.engine.damage import Regions
from tests.support.timing import Countdown


@pytest.fixture
def regions():
    regions = Regions.anonymous()
    yield regions
    regions.close()


def test_slabs_without_entries_make_room_for_large_values(regions):
    """When pages run out, slabs that have become empty are given back before a write is refused."""
    owner = regions.create(1 << 20, capacity_bytes=1 << 20)
    doublings = [512 << doubling for doubling in range(5)]
    classes = [*range(48, 513, 8), *(base + step * base // 8 for base in doublings for step in range(1, 9))]
    for class_bytes in classes:
        # Two full slabs of the class: the first is empty before the second loses an entry, so both stay.
        keys = [b"%05d-%05d" % (class_bytes, number) for number in range(2 * (65_536 // class_bytes))]
        for key in keys:
            owner.command("SET", key, bytes(class_bytes - 32))
        for key in keys[:-1]:
            owner.command("DEL", key)
    for number in range(8):
        owner.command("SET", b"large-%d" % number, bytes(40_000))
    owner.verify()


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_transactions_keep_their_entries_while_room_is_made(regions, policy):
    """A batch larger than the memory left evicts or is refused; its own pending entries are not lost."""
    owner = regions.create(1 << 20, capacity_bytes=1 << 20, policy=policy)
    for round_number in range(30):
        size = 40 + 97 * round_number % 1500
        batch = [
            [b"SET", b"r%d-%d" % (round_number, number), bytes([number % 256]) * size]
            for number in range(200)
        ]
        results = msgpack.unpackb(owner.execute(msgpack.packb(batch), _engine.FLAG_TRANSACTION))
        if results == ["OK"] * len(batch):
            assert [owner.command("GET", key) for _, key, _ in batch] == [value for _, _, value in batch]
        else:
            assert policy == "noeviction"
            written = {key for (_, key, _), result in zip(batch, results, strict=True) if result == "OK"}
            assert {key for _, key, _ in batch if owner.command("EXISTS", key)} == written
        owner.verify()


@pytest.mark.parametrize("command", ["MSET", "MSETNX", "RENAME"])
def test_a_failed_command_leaves_nothing_in_its_transaction(regions, command):
    """A command that fails half way inside a transaction is undone; what was before and after it counts."""
    owner = regions.create(1 << 20, capacity_bytes=1 << 20)
    too_long = b"k" * 65_537
    failing = {
        "MSET": [b"MSET", b"a", b"wrong", b"new", b"wrong", b"a", b"again", too_long, b"b"],
        "MSETNX": [b"MSETNX", b"new", b"wrong", too_long, b"newer"],
        "RENAME": [b"RENAME", b"a", too_long],
    }[command]
    batch = [[b"SET", b"a", b"right"], failing, [b"SET", b"c", b"after"], [b"GET", b"a"]]
    results = msgpack.unpackb(owner.execute(msgpack.packb(batch), _engine.FLAG_TRANSACTION))
    assert isinstance(results[1], msgpack.ExtType)
    assert [results[0], *results[2:]] == ["OK", "OK", b"right"]
    assert sorted(owner.command("KEYS", "*")) == [b"a", b"c"]
    assert owner.command("GET", "a") == b"right"
    owner.verify()


MB = 1 << 20
SMALL = [b"small:%d" % number for number in range(4000)]


def filled(regions, policy: str, **options: int) -> _engine.Owner:
    """A shard with many small keys."""
    owner = regions.create(16 * MB, capacity_bytes=16 * MB, policy=policy, **options)
    for key in SMALL:
        owner.command("SET", key, b"a small value")
    return owner


def refused(owner: _engine.Owner, *command: object) -> bool:
    with pytest.raises(_engine.CommandError) as caught:
        owner.command(*command)
    return caught.value.code == "OOM"


def nobody_went(owner: _engine.Owner) -> bool:
    owner.verify()
    return owner.stats()["evicted"] == 0 and owner.command("EXISTS", *SMALL) == len(SMALL)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("policy", _engine.POLICIES)
def test_what_fits_is_taken_and_what_never_fits_costs_nobody(regions, policy):
    """Free pages count wherever they lie, the old value's too; a value that cannot fit is refused before anything goes."""
    owner = filled(regions, policy)
    for size in (MB, 6 * MB, 13 * MB, 2 * MB, 14 * MB):
        assert owner.command("SET", "large", bytes(size)) == "OK"
        if size == 6 * MB:
            owner.command("DEL", "large")
    assert refused(owner, "SET", "larger", bytes(17 * MB))
    assert refused(owner, "SET", "large", bytes(17 * MB))
    assert refused(owner, "MSET", "a", bytes(9 * MB), "b", bytes(9 * MB))
    assert refused(owner, "RPUSH", "list", *[bytes(MB)] * 17)
    assert refused(owner, "COPY", "large", "copy")
    assert owner.command("STRLEN", "large") == 14 * MB
    assert nobody_went(owner)
    for command in (("SET", "larger", bytes(17 * MB)), ("SETRANGE", "larger", 17 * MB, "x")):
        with pytest.raises(_engine.CommandError, match="larger than its shard's memory: raise `maxmemory`"):
            owner.command(*command)


def test_every_command_that_replaces_a_large_value_uses_its_room(regions):
    """APPEND, SETRANGE, RESTORE, COPY and the collections' commands do as SET does."""
    owner = filled(regions, "allkeys-lru")
    owner.command("SET", "key", bytes(7 * MB))
    assert owner.command("APPEND", "key", bytes(2 * MB)) == 9 * MB
    assert owner.command("SETRANGE", "key", 10 * MB, b"end") == 10 * MB + 3
    dumped = owner.command("DUMP", "key")
    assert owner.command("RESTORE", "key", 0, dumped, "REPLACE") == "OK"
    assert owner.command("GETSET", "key", b"short") == bytes(10 * MB) + b"end"
    owner.command("SET", "source", bytes(6 * MB))
    owner.command("SET", "key", bytes(7 * MB))
    assert owner.command("COPY", "source", "key", "REPLACE") == 1
    owner.command("DEL", "source", "key")
    members = [b"%07d" % number + bytes(993) for number in range(9000)]
    for start in range(0, len(members), 1000):
        owner.command("SADD", "set", *members[start : start + 1000])
    assert owner.command("SUNIONSTORE", "set", "set") == len(members)
    assert owner.command("SCARD", "set") == len(members)
    assert owner.command("SET", "set", bytes(12 * MB)) == "OK"
    assert nobody_went(owner)


def test_a_command_that_cannot_add_all_costs_nobody(regions):
    """Collections as well: what many elements need together is known before the first is written."""
    owner = filled(regions, "allkeys-lru")
    owner.command("SET", "other", bytes(2 * MB))
    for name, command in (("list", "RPUSH"), ("set", "SADD"), ("hash", "HSET"), ("zset", "ZADD")):
        elements: list[object] = []
        for number in range(300):
            elements += [b"%04d" % number + bytes(60_000)] if command != "ZADD" else [number, b"%04d" % number + bytes(60_000)]
        assert owner.command(command, name, *elements[:40]) > 0
        assert refused(owner, command, name, *elements[40:])
        assert owner.command("DEL", name) == 1
        while owner.tick():
            pass
    assert owner.command("STRLEN", "other") == 2 * MB
    assert nobody_went(owner)


def test_only_what_may_go_counts_as_room(regions):
    """Under a volatile policy keys without a deadline stay: a value that does not fit beside them costs no other key."""
    owner = filled(regions, "volatile-lru")
    owner.command("SET", "stays", bytes(8 * MB))
    owner.command("SET", "goes", bytes(2 * MB), "EX", 1000)
    assert refused(owner, "SET", "large", bytes(9 * MB))
    assert owner.command("EXISTS", "goes") == 1
    assert owner.command("SET", "large", bytes(7 * MB)) == "OK"
    assert owner.command("EXISTS", "goes", "stays") == 1


def test_a_replica_replaces_what_fills_its_region(regions):
    """It may not evict; a new value takes the place of the old one."""
    primary = filled(regions, "noeviction")
    with contextlib.closing(Regions.anonymous()) as copy:
        replica = copy.create(16 * MB, capacity_bytes=16 * MB)
        replica.configure(replica=True)
        tailer = _engine.LogTailer(regions.log, "test", 0)
        reader = regions.reader()
        for size in (11 * MB, 12 * MB, 13 * MB):
            primary.command("SET", "large", bytes(size))
            while frame := tailer.poll_frame(64 * MB, reader, 0):
                replica.apply(frame.records)
        assert replica.command("STRLEN", "large") == 13 * MB
        replica.verify()
        assert replica.digest() == primary.digest()


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_a_name_and_a_deadline_need_no_second_copy(regions, policy):
    """EXPIRE, PERSIST, GETEX, RENAME and MOVE of a value that takes most of the memory cost nobody, and write no value."""
    owner = filled(regions, policy)
    value = b"0123456789" * (MB + 3)
    owner.command("SET", "large", value)
    reader = regions.reader()
    before = owner.stats()["log_head"]
    countdown = Countdown()
    assert owner.command("EXPIRE", "large", 1000) == 1
    assert owner.command("TTL", "large") == countdown.seconds(1000)
    assert owner.command("PERSIST", "large") == 1
    assert owner.command("GETEX", "large", "EX", 2000) == value
    assert owner.command("RENAME", "large", "a much longer name than it had") == "OK"
    assert owner.command("RENAMENX", "a much longer name than it had", "l") == 1
    assert owner.command("MOVE", "l", 3) == 1
    assert owner.stats()["log_head"] - before < 4000
    assert owner.command("EXISTS", "large", "l") == 0
    assert reader.get(b"\xff\x50\x00\xfe\x03l") in (None, value)
    assert nobody_went(owner)


def test_a_full_shard_refuses_no_deadline(regions):
    """As Redis: EXPIRE, PERSIST and RENAME go on where SET is out of memory."""
    owner = regions.create(MB, capacity_bytes=MB)
    keys = []
    while not keys or len(keys) < 100_000:
        try:
            owner.command("SET", b"key:%d" % len(keys), bytes(50))
        except _engine.CommandError:
            break
        keys.append(b"key:%d" % len(keys))
    for key in keys:
        assert owner.command("EXPIRE", key, 1000) == 1
    for key in keys:
        assert owner.command("PERSIST", key) == 1
        assert owner.command("RENAME", key, key + b"'") == "OK"
    owner.verify()


def test_memory_of_deleted_collections_is_there_for_strings(regions):
    owner = regions.create(16 * MB, capacity_bytes=16 * MB, log_bytes=8 * MB)
    empty = owner.stats()
    for number in range(4):
        for start in range(0, 25_000, 5000):
            owner.command("SADD", b"set:%d" % number, *[b"%d" % member for member in range(start, start + 5000)])
    assert owner.stats()["used_bytes"] > empty["used_bytes"] + MB // 2
    owner.command("DEL", *[b"set:%d" % number for number in range(4)])
    while owner.tick():
        pass
    stats = owner.stats()
    assert (stats["buckets"], stats["used_bytes"]) == (empty["buckets"], empty["used_bytes"])
    assert owner.command("SET", "large", bytes(16 * MB - 100_000)) == "OK"
    owner.verify()


def test_a_lowered_limit_is_worked_off_in_slices(regions):
    """No write has to evict for all others; housekeeping comes to the new limit by itself."""
    owner = regions.create(16 * MB, capacity_bytes=16 * MB, policy="allkeys-lru")
    for number in range(120_000):
        owner.command("SET", b"key:%d" % number, bytes(100))
    evicted = owner.stats()["evicted"]
    owner.configure(memory_bytes=8 * MB)
    for number in range(100):
        before = owner.stats()["evicted"]
        owner.command("SET", b"new:%d" % number, bytes(100))
        assert owner.stats()["evicted"] - before < 20
    assert owner.stats()["used_bytes"] > 15 * MB
    while owner.tick():
        pass
    assert owner.stats()["used_bytes"] <= 8 * MB
    assert owner.stats()["evicted"] > evicted + 30_000
    owner.verify()
