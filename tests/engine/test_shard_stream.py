"""The shard stream: equal to a plain model at rest, and to the shard beside a writer."""

import contextlib
import itertools
import multiprocessing
import random
import time

import pytest

from shmcache import _engine
from tests.engine.flag import Flag
from tests.engine.regions import Regions, execute, regions, settle, walk
from tests.support.instance import wait_until
from tests.support.tiers import scaled

MEMORY_BYTES = 256 << 20
LOG_BYTES = 16 << 20
LARGE = LOG_BYTES // 16
FORK = multiprocessing.get_context("fork")


def test_slices_are_what_was_written():
    """All of each entry, once, whatever the size of a slice; sequence numbers are 0."""
    with regions() as made:
        owner = made.create(MEMORY_BYTES)
        owner.configure(epoch=7)
        chance = random.Random(1)
        later = int(time.time() * 1000) + 10_000_000
        model = {}
        for number in range(5000):
            key, value = b"k%d" % number * (number % 9 + 1), chance.randbytes(chance.randrange(200))
            deadline = later if number % 3 == 0 else 0
            owner.command("SET", key, value, *(("PXAT", deadline) if deadline else ()))
            model[key] = (value, deadline)
        model[b"large"] = (b"l" * 300_000, 0)
        owner.command("SET", b"large", b"l" * 300_000)
        owner.command("SET", b"", b"")
        model[b""] = (b"", 0)
        reader = made.reader()
        for max_bytes in (1, 10_000, 1 << 30):
            parts = list(walk(reader, max_bytes))
            records = [record for part in parts for record in _engine.decode_records(part)]
            assert {record.key: (record.value, record.expiry_ms) for record in records} == model
            assert len(records) == len(model)
            assert {(row.seq, row.epoch, row.kind, row.more) for row in records} == {(0, 7, "set", False)}
            some = records[0]
            assert reader.get_stamped(some.key) == (some.value, some.stamp)
            assert len(parts) == 1 if max_bytes > 1 << 20 else len(parts) > 50
        owner.close()


def test_entries_past_their_deadline_are_copied():
    """The owner has not logged their end yet, so they belong to the state."""
    with regions() as made:
        owner = made.create()
        owner.command("SET", "k", "v", "PX", 1)
        time.sleep(0.01)
        parts = walk(made.reader())
        assert [record.key for record in _engine.decode_records(b"".join(parts))] == [b"k"]
        owner.close()


def test_retired_and_unknown_shards():
    """A region that was replaced is not copied; a shard that is not there is an error."""
    with regions() as made:
        owner = made.create()
        reader = made.reader()
        with pytest.raises(_engine.EngineError, match="no shard 1"):
            _engine.ShardStream(reader, 1)
        owner.retire()
        with pytest.raises(_engine.Retired):
            _engine.ShardStream(reader, 0).read(1)


def die_in_a_change(made: Regions) -> None:
    owner = made.attach()
    _engine.arm_fail_point("BucketOdd")
    owner.command("SET", "k0", "again")


def test_a_bucket_left_in_the_middle_is_busy():
    """The walk ends before such a bucket, then says Busy, and goes on when the next owner has repaired it."""
    with regions() as made:
        owner = made.create(MEMORY_BYTES)
        for number in range(3000):
            owner.command("SET", b"k%d" % number, b"v")
        owner.close()
        child = FORK.Process(target=die_in_a_change, args=(made,))
        child.start()
        child.join()
        stream, found = _engine.ShardStream(made.reader(), 0), []

        def read_on():
            while True:
                frame = stream.read(1 << 20)
                found.extend(_engine.decode_records(frame.records))
                if frame.is_walked:
                    return

        with pytest.raises(_engine.Busy):
            read_on()
        assert len(found) < 3000
        owner = made.attach()
        read_on()
        assert {record.key for record in found} == {b"k%d" % number for number in range(3000)}
        assert len(found) == 3000
        owner.close()


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_the_largest_value():
    """A value of the largest size goes as one record."""
    size = _engine.MAX_VALUE_BYTES
    with regions() as made:
        owner = made.create(size + (64 << 20), log_bytes=1 << 20)
        owner.command("SET", "huge", bytes(size))
        parts = list(walk(made.reader()))
        assert max(len(part) for part in parts) == 48 + 8 + size
        tailer = _engine.LogTailer(made.log, "huge", 0)
        frame = tailer.poll_frame(1, made.reader())
        assert frame is not None
        assert len(frame.records) == 48 + 8 + size
        tailer.close()
        owner.close()


def write(made: Regions, stop: Flag, seed: int) -> None:
    """Overwrite, delete, expire, flush, and add keys so that the index grows during each copy."""
    chance = random.Random(seed)
    owner = made.attach()
    number = 0
    while not stop.is_set():
        batch = []
        for _ in range(50):
            number += 1
            key = b"k%d" % chance.randrange(2000)
            match chance.randrange(12):
                case 0:
                    batch.append((b"DEL", key))
                case 1:
                    batch.append((b"PEXPIRE", key, 10_000_000 + number))
                case 2:
                    batch.append((b"SET", key, b"%d" % number, b"PX", chance.choice((1, 20, 10_000_000))))
                case 3 | 4 | 5:
                    batch.append((b"SET", b"new:%d" % number, b"%d" % number * chance.randrange(40)))
                case _:
                    batch.append((b"SET", key, b"%d" % number * chance.randrange(40)))
        if chance.randrange(5) == 0:
            # Not in the ring: the frames fetch it from the region.
            value = b"%d" % (number % 10) * (LARGE + number)
            batch.append((b"SET", b"large:%d" % (number % 5), value, b"PX", 10_000_000))
        if chance.randrange(1500) == 0:
            batch.append((b"FLUSHALL",))
        execute(owner, batch, _engine.FLAG_TRANSACTION if chance.randrange(3) == 0 else 0)
        owner.tick()
        time.sleep(0.002)
    time.sleep(0.03)
    settle(owner)
    owner.close()


@pytest.mark.slow
@pytest.mark.timeout(120)
@pytest.mark.parametrize("max_bytes", [1, 100_000, 1 << 30])
@pytest.mark.parametrize("seed", scaled([2], [1, 2]))
def test_a_stream_beside_a_writer_is_the_state(max_bytes: int, seed: int):
    """Each copy is applied as it comes, and its log is followed until the writer has stopped."""
    with regions() as made, contextlib.ExitStack() as stack:
        owner = made.create(MEMORY_BYTES, log_bytes=LOG_BYTES)
        for number in range(50):
            # So many that a walk takes longer than some of the writer's batches.
            execute(owner, [(b"SET", b"old:%d:%d" % (number, key), b"v" * 100) for key in range(1000)])
        owner.close()
        stop = Flag()
        writer = FORK.Process(target=write, args=(made, stop, seed))
        writer.start()
        copies = []

        def step(stream, replica):
            """Whether the copy has the whole walk and the log's head."""
            with contextlib.suppress(_engine.Busy):
                frame = stream.read(max_bytes)
                replica.apply(frame.records)
                return frame.is_walked and frame.position == frame.head
            return False

        try:
            for _ in range(4):
                time.sleep(0.1)
                replica = stack.enter_context(regions()).create(MEMORY_BYTES)
                stack.callback(replica.close)
                copies.append(
                    (_engine.ShardStream(made.reader(), 0, _engine.LogTailer(made.log, "copy")), replica)
                )
                while not [step(*copy) for copy in copies][-1]:
                    pass
            between, reader = replica.digest(), made.reader()
            stamp = reader.shard_info(0)["last_stamp"]
            time.sleep(0.1)
            # The writer may have had no core, or may have just flushed.
            wait_until(lambda: (info := reader.shard_info(0))["last_stamp"] > stamp and info["keys"] > 500)
        finally:
            stop.set()
            writer.join()
        assert writer.exitcode == 0
        owner = made.attach()
        settle(owner)
        assert owner.command("DBSIZE") > 100
        assert between != owner.digest(), "nothing was written meanwhile"
        for stream, replica in copies:
            while not step(stream, replica):
                pass
            assert replica.digest() == owner.digest()
            replica.verify()
        owner.close()


def die_before_the_effect(made: Regions) -> None:
    owner = made.attach()
    _engine.arm_fail_point("LogPublished")
    owner.command("DEL", "k")


def test_no_entry_is_read_that_is_older_than_the_log():
    """A worker was killed between a deletion's record and its effect: the key must not come back."""
    with regions() as made:
        owner = made.create()
        owner.command("SET", "k", "v")
        owner.close()
        child = FORK.Process(target=die_before_the_effect, args=(made,))
        child.start()
        child.join()
        stream = _engine.ShardStream(made.reader(), 0, _engine.LogTailer(made.log, "copy"))
        with pytest.raises(_engine.Busy):
            stream.read(1 << 20)
        owner = made.attach()
        frame = stream.read(1 << 20)
        assert (frame.records, frame.is_walked) == (b"", True)
        owner.close()


def test_frames_have_one_large_value_at_most():
    """In the index and in the log, where a short record stands for it. The walk announces its size."""
    size = 3 << 20
    with regions() as made:
        owner = made.create(MEMORY_BYTES, log_bytes=LOG_BYTES)
        stream = _engine.ShardStream(made.reader(), 0, _engine.LogTailer(made.log, "copy"))
        for number in range(20):
            owner.command("SET", number, bytes(size))
        frames = [stream.read(1 << 20)]
        while not frames[-1].is_walked:
            frames.append(stream.read(1 << 20))
        assert max(len(frame.records) for frame in frames) < size + (1 << 20)
        assert sum(len(frame.records) > size for frame in frames) == 40
        for before, frame in itertools.pairwise(frames):
            assert not frame.keys or before.next_value_bytes == size
        owner.close()


@pytest.mark.parametrize("filters_log", [False, True])
def test_slots_select_entries_and_on_request_the_log(filters_log):
    with regions() as made:
        owner = made.create(MEMORY_BYTES)
        values = {b"{%s}%d" % (tag, size): bytes(size) for tag in (b"a", b"b") for size in (1, 100_000)}
        owner.command("MSET", *itertools.chain(*values.items()))
        slots = (1 << _engine.key_slot(b"a")).to_bytes(2048, "little")
        tailer = _engine.LogTailer(made.log, "copy")
        owner.command("MSET", "{a}new", "", "{b}new", "")
        records = b"".join(walk(made.reader(), tailer=tailer, slots=slots, filters_log=filters_log))
        found = _engine.decode_records(records)
        assert {record.key for record in found if not record.seq} == {b"{a}1", b"{a}100000", b"{a}new"}
        assert {record.key for record in found if record.seq} == {
            b"{a}new",
            *([] if filters_log else [b"{b}new"]),
        }
        owner.close()


def test_progress_follows_the_keys_and_an_overrun_is_an_error():
    with regions() as made:
        owner = made.create(MEMORY_BYTES, log_bytes=1 << 20)
        execute(owner, [(b"SET", b"%d" % key, b"v" * 100) for key in range(16_000)])
        stream, keys = _engine.ShardStream(made.reader(), 0, _engine.LogTailer(made.log, "copy")), 0
        while keys < 12_000:
            frame = stream.read(100_000)
            keys += frame.keys
            assert frame.permille == pytest.approx(keys / 16, abs=30)
        execute(owner, [(b"SET", b"%d" % key, b"w" * 100) for key in range(16_000)])
        with pytest.raises(_engine.Overtaken):
            stream.read(1 << 20)
        owner.close()
