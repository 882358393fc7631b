"""Transactions over several shards on their way to the disk: moments at which one part is in its log and another is not yet."""

import contextlib
import errno
import secrets
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from shmcache.persistence.blocks import Codec
from shmcache.persistence.point_in_time import find_restore_at
from shmcache.persistence.recovery import find_restore, load
from shmcache.persistence.segments import open_segment, segment_numbers, segment_path
from shmcache.persistence.snapshots import snapshot_numbers
from shmcache.protocol.shm.persistence import Row, State, Word
from tests.support.disk_lives import Life, Shards, read_back, span_key
from tests.support.torn_disk import Operation


@pytest.fixture
def life(tmp_path: Path) -> Iterator[Life]:
    with contextlib.closing(Life(tmp_path, 1, "always", 2, spans=True)) as made:
        yield made


def turn(life: Life, times: int = 1) -> None:
    for _ in range(times):
        life.keeper.turn(1.1)


def durable(life: Life) -> list[int]:
    return [life.region.row(shard, Row.DURABLE) for shard in range(2)]


def values(shards: Shards) -> list[bytes | None]:
    """Of the first span's keys."""
    return [shards.owners[shards.shard_of(key)].command("GET", key) for key in (span_key(0, 0, 2), span_key(0, 1, 2))]


def found(folder: Path) -> list[bytes | None]:
    """After a start from the disk."""
    with contextlib.closing(Shards(2)) as again:
        read_back(folder, again)
        return values(again)


def found_after_kill(life: Life) -> list[bytes | None]:
    """Of the keeper, whose place another one takes."""
    life.keeper.kill()
    try:
        return found(life.folder)
    finally:
        life.keeper.restart()


def test_nothing_of_it_is_durable_before_all_is_there(life: Life) -> None:
    turn(life)
    before = durable(life)
    life.prepare_span(0)
    life.commit_span(0)
    turn(life)
    assert durable(life) == before
    life.commit_span(1)
    turn(life)
    assert durable(life) == [owner.log_position for owner in life.shards.owners]
    assert found_after_kill(life) == [b"1", b"1"]


def test_other_writes_do_not_wait_for_a_part_that_was_given_up(life: Life) -> None:
    """The decider's region is lost, say: then the other shard never has it."""
    life.prepare_span(0)
    life.commit_span(0)
    life.shards.owners[1].abandon_prepared()
    turn(life)
    assert durable(life)[0] == life.shards.owners[0].log_position


def test_a_disk_that_is_full_within_a_round(life: Life) -> None:
    turn(life)
    before, writes = durable(life), 0

    def second_write_fails(operation: Operation) -> OSError | None:
        nonlocal writes
        writes += operation.name == "write"
        return OSError(errno.ENOSPC, "No space left on device") if operation.name == "write" and writes > 1 else None

    life.prepare_span(0)
    for shard in range(2):
        life.commit_span(shard)
    life.disk.fault = second_write_fails
    turn(life)
    assert life.region.state == State.FULL
    assert durable(life) == before
    life.disk.fault = lambda operation: None
    turn(life, 2)
    assert durable(life) == [owner.log_position for owner in life.shards.owners]
    assert found_after_kill(life) == [b"1", b"1"]


def test_a_base_that_is_begun_between_two_parts(life: Life) -> None:
    """What was in the first log before the keeper came has its other part behind."""
    life.prepare_span(0)
    life.commit_span(0)
    life.keeper.kill()
    life.region.store(Word.STATE, State.BASING)
    life.region.store(Word.LINEAGE, secrets.randbits(63) | 1)
    life.keeper.restart()
    turn(life, 20)
    assert not snapshot_numbers(life.folder)
    life.commit_span(1)
    turn(life, 20)
    assert snapshot_numbers(life.folder)
    assert found_after_kill(life) == [b"1", b"1"]


@pytest.mark.parametrize("first", [0, 1])
def test_a_snapshot_alone_has_it_whole(life: Life, first: int) -> None:
    """Without the log behind it, as after `shmcache snapshot restore`. The snapshot waits for the second part."""
    life.save()
    while life.keeper.real.status()["making"]["shard"] == 0:
        turn(life)
    life.prepare_span(0)
    life.commit_span(first)
    turn(life, 20)
    assert not snapshot_numbers(life.folder)
    life.commit_span(1 - first)
    turn(life, 20)
    restore = find_restore(life.folder)
    assert restore is not None
    assert restore.snapshot is not None
    with contextlib.closing(Shards(2)) as again:
        for shard, owner in enumerate(again.owners):
            load(type(restore)(life.folder, restore.snapshot, ()), shard, 2, again.slots, owner.apply)
        assert values(again) == [b"1", b"1"]


def test_a_moment_in_the_past_leaves_it_out_everywhere_or_nowhere(life: Life) -> None:
    """One shard's clock is ahead: its own stamps would say later."""
    ahead = (time.time_ns() // 1_000_000 + 5_000) << 16
    owner = life.shards.owners[1]
    owner.begin_group()
    owner.prepare_group(99, 1, ahead, [0, 1])
    owner.abandon_prepared()
    life.prepare_span(0)
    for shard in range(2):
        life.commit_span(shard)
    turn(life)
    moment = life.shards.reader.shard_info(0)["last_stamp"] >> 16
    life.keeper.kill()
    read_back(life.folder, life.shards)
    for until, expected in ((moment - 1, [None, None]), (moment, [b"1", b"1"])):
        restore = find_restore_at(life.folder, until)
        assert restore is not None
        with contextlib.closing(Shards(2)) as again:
            for shard, owner in enumerate(again.owners):
                load(restore, shard, 2, again.slots, owner.apply)
            assert values(again) == expected


def test_only_what_belongs_together_is_bound_together(life: Life) -> None:
    """Else a power cut would take more than it must."""
    for number in range(4):
        life.command("SET", f"key{number}", number)
    turn(life)
    life.prepare_span(0)
    for shard in range(2):
        life.commit_span(shard)
    turn(life)
    with open_segment(segment_path(life.folder, segment_numbers(life.folder)[-1])) as (_, reader):
        codecs = [block.head.codec for block in reader]
    assert codecs == [0, 0, Codec.GOES_ON, 0]
