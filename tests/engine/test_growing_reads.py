"""Readers beside a long string that changes in part, as fast as its owner can: they see it as it was between two changes, and are not kept out."""

import multiprocessing
import time
from collections.abc import Callable

import pytest

from shmcache import _engine
from tests.engine.flag import Flag
from tests.engine.regions import Regions, regions, walk
from tests.support.tiers import scaled

HEAD = 400
"""Bytes at the front that are all the same after each change."""
LINE_BYTES = 9
LINES_MAX = 1_000_000
LINES = b"".join(b"%08d\n" % number for number in range(LINES_MAX))
FORK = multiprocessing.get_context("fork")


def write(made: Regions, stop: Flag, count: int) -> None:
    """Change the front and add a line, in turns; begin again when the value has doubled."""
    owner = made.attach()
    while not stop.is_set():
        owner.command("SET", "text", bytes(HEAD) + LINES[: count * LINE_BYTES])
        for number in range(count, 2 * count):
            owner.command("SETRANGE", "text", 0, bytes([number % 256]) * HEAD)
            owner.command("APPEND", "text", LINES[number * LINE_BYTES : (number + 1) * LINE_BYTES])
            if stop.is_set():
                break
    owner.close()


def check(value: bytes) -> int:
    """How long it is; each line is what it was, and nothing is half there."""
    assert value[:HEAD] == value[:1] * HEAD
    assert (len(value) - HEAD) % LINE_BYTES == 0
    assert value[HEAD:] == LINES[: len(value) - HEAD]
    return len(value)


def by_slices(reader: _engine.Reader) -> bytes | None:
    """As a snapshot or a full copy reads it."""
    records = b"".join(walk(reader, 1 << 30))
    return next((record.value for record in _engine.decode_records(records)), None)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("count", [300, 4_000, LINES_MAX // 2])
@pytest.mark.parametrize("read", [lambda reader: reader.get("text"), by_slices], ids=["get", "slices"])
def test_a_value_that_changes_all_the_time_is_read_whole(count: int, read: Callable[[_engine.Reader], bytes | None]):
    with regions() as made:
        made.create(64 << 20).close()
        reader, stop = made.reader(), Flag()
        owner = FORK.Process(target=write, args=(made, stop, count))
        owner.start()
        try:
            lengths, busy, end = set(), 0, time.monotonic() + scaled(0.6, 1.5)
            while time.monotonic() < end + (0 if len(lengths) > 10 else 60):
                try:
                    value = read(reader)
                except (_engine.Busy, _engine.Retired):
                    busy += 1
                    continue
                if value:
                    lengths.add(check(value))
            assert owner.is_alive()
        finally:
            stop.set()
            owner.join()
        print(f"\n{len(lengths)} states seen, {busy} times busy")
        assert len(lengths) > 10
