"""Log records divided among shards: against a plain model, and applied to engines."""

import random
import struct

import msgpack
import pytest

from shmcache import _engine
from tests.engine.regions import execute, regions

MEMORY_BYTES = 64 << 20


def table(shards: int, seed: int = 5) -> bytes:
    """A random slot table; the last shard owns nothing."""
    chance = random.Random(seed)
    owners = max(1, shards - 1)
    return struct.pack("<16384H", *(chance.randrange(owners) for _ in range(_engine.SLOT_COUNT)))


@pytest.fixture(scope="module")
def log() -> bytes:
    """Single writes, deletions, deadlines, groups, a flush."""
    chance = random.Random(2)
    with regions() as made:
        owner = made.create(MEMORY_BYTES)
        tailer = _engine.LogTailer(made.log, "split", 0)
        for number in range(2000):
            commands = []
            for _ in range(chance.choice((1, 1, 1, 2, 9))):
                key = b"k%d" % chance.randrange(300)
                choices = ((b"SET", key, b"%d" % number), (b"DEL", key), (b"EXPIRE", key, 10_000))
                commands.append(chance.choice(choices))
            execute(owner, commands, _engine.FLAG_TRANSACTION)
            if number == 1000:
                owner.command("FLUSHALL")
        frame = tailer.poll_frame(1 << 30)
        assert frame is not None
        tailer.close()
        owner.close()
        return frame.records


def model(records: list[_engine.LogRecord], slots: tuple[int, ...], shard: int) -> list[_engine.LogRecord]:
    """What one shard gets, group by group."""
    result, group = [], []
    for record in records:
        wanted = shard in slots if record.kind == "flush" else slots[_engine.key_slot(record.key)] == shard
        group += [record._replace(more=True)] if wanted else []
        if not record.more:
            if group:
                group[-1] = group[-1]._replace(more=False)
            result += group
            group = []
    return result


@pytest.mark.parametrize("shards", [1, 2, 3, 17])
def test_each_shard_gets_its_part(log: bytes, shards: int):
    """Every record in order, nothing else, groups whole."""
    slots = table(shards)
    parts = _engine.RecordSplitter(slots, shards).split(log)
    records = _engine.decode_records(log)
    assert any(record.more for record in records)
    assert len(parts) == shards
    for shard, part in enumerate(parts):
        assert _engine.decode_records(part) == model(records, struct.unpack("<16384H", slots), shard)


def test_one_shard_gets_the_input(log: bytes):
    """Without a copy."""
    assert _engine.RecordSplitter(bytes(32768), 1).split(log)[0] is log


@pytest.mark.slow
@pytest.mark.parametrize("shards", [1, 3])
def test_damage_is_told_with_its_offset(log: bytes, shards: int):
    """One wrong byte, or a cut, and nothing is returned."""
    part = log[: 20 * 64]
    for at in range(0, len(part), 13):
        damaged = bytearray(part)
        damaged[at] ^= 4
        with pytest.raises(_engine.EngineError, match=r"byte \d+"):
            _engine.RecordSplitter(table(shards), shards).split(bytes(damaged))
    with pytest.raises(_engine.EngineError, match=r"byte \d+"):
        _engine.RecordSplitter(table(shards), shards).split(log[:-8])


def test_arguments_are_checked(log: bytes):
    """A table of another size, one that names a shard that is not there, no shards, too many."""
    third = struct.pack("<16384H", *[2] * 16384)
    for slots, shards in ((b"", 1), (third, 2), (bytes(32768), 0), (bytes(32768), 1 << 40)):
        with pytest.raises(_engine.EngineError):
            _engine.RecordSplitter(slots, shards).split(log)
    assert _engine.RecordSplitter(table(3), 3).split(b"") == [b"", b"", b""]


def steps_of(splitter: _engine.RecordSplitter, records: bytes, max_bytes: int) -> list[tuple[int, bytes]]:
    calls, _ = splitter.steps(memoryview(records), b"\x91", max_bytes)
    return [(shard, msgpack.unpackb(call)[0]) for shard, call in calls]


@pytest.mark.parametrize("shards", [1, 3, 17])
@pytest.mark.parametrize("max_bytes", [0, 200, 5000, 1 << 20])
def test_steps_are_the_parts_cut_between_groups(log: bytes, shards: int, max_bytes: int):
    """Also for records of one shard alone, which are not split."""
    splitter = _engine.RecordSplitter(table(shards), shards)
    part = splitter.split(log)[0]
    after_flush = b"".join(step for _, step in steps_of(splitter, part, 0)[-20:])
    for records in (log, after_flush):
        steps = steps_of(splitter, records, max_bytes)
        joined = [b"".join(step for own, step in steps if own == shard) for shard in range(shards)]
        assert joined == splitter.split(records)
        for _, step in steps:
            ends = [not record.more for record in _engine.decode_records(step)]
            assert ends[-1] and (len(step) <= max_bytes or sum(ends) == 1)


def test_truncated_records_give_no_steps(log: bytes):
    splitter = _engine.RecordSplitter(table(1), 1)
    groups = [step for _, step in steps_of(splitter, log, 0)]
    group = next(step for step in groups if len(_engine.decode_records(step)) > 1)
    for length in range(1, len(group)):
        with pytest.raises(_engine.EngineError, match="damaged"):
            splitter.steps(groups[0] + group[:length], b"", 100)
