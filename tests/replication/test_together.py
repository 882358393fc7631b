"""Which frames a replica applies together, decided without any process."""

import contextlib
from collections.abc import Iterator

import pytest

from shmcache import _engine
from shmcache.replication.frames import Frame
from shmcache.replication.receiving import together as module
from shmcache.replication.receiving.together import RoundEnds, Together
from tests.support.disk_lives import Shards, span_key


class Logs:
    """Of two shards, and their frames."""

    def __init__(self) -> None:
        self.shards = Shards(2)
        self._tailers = [_engine.LogTailer(regions.log, "test") for regions in self.shards.regions]
        self._moment = 1 << 60

    def transaction(self) -> int:
        """Over both; returns its moment."""
        self._moment += 1024
        for shard, owner in enumerate(self.shards.owners):
            owner.begin_group()
            owner.command("SET", span_key(0, shard, 2), self._moment)
            owner.prepare_group(self._moment, 0, self._moment, [0, 1])
            owner.commit_prepared()
        return self._moment

    def frame(self, shard: int) -> Frame:
        found = self._tailers[shard].poll_frame()
        assert found is not None
        return Frame(
            shard, 1, 1, found.from_position, found.to_position, found.first_seq, found.last_seq, found.last_stamp, 0, found.records, bool(found.needs)
        )

    def close(self) -> None:
        for tailer in self._tailers:
            tailer.close()
        self.shards.close()


@pytest.fixture
def logs() -> Iterator[Logs]:
    with contextlib.closing(Logs()) as made:
        yield made


def test_a_part_waits_for_the_other(logs: Logs) -> None:
    together = Together(2)
    logs.transaction()
    one, other = logs.frame(0), logs.frame(1)
    assert not together.passes(0, one)
    together.hold(0, one)
    assert together.release() == []
    together.hold(1, other)
    assert together.release() == [(0, one), (1, other)]
    assert together.release() == []


def test_what_follows_a_part_waits_too_and_other_shards_do_not(logs: Logs) -> None:
    together = Together(2)
    logs.transaction()
    together.hold(0, first := logs.frame(0))
    logs.shards.owners[0].command("SET", span_key(1, 0, 2), 1)
    after = logs.frame(0)
    assert not after.is_marked
    assert not together.passes(0, after)
    together.hold(0, after)
    assert together.release() == []
    together.hold(1, last := logs.frame(1))
    assert together.release() == [(0, first), (0, after), (1, last)]
    logs.shards.owners[1].command("SET", span_key(1, 1, 2), 1)
    assert together.passes(1, logs.frame(1))


def test_a_chain_of_transactions_is_released_as_far_as_it_is_whole(logs: Logs) -> None:
    """The second frame of the first log needs what is not there yet."""
    together = Together(2)
    logs.transaction()
    together.hold(0, first := logs.frame(0))
    logs.transaction()
    together.hold(0, second := logs.frame(0))
    both = logs.frame(1)
    logs.transaction()
    together.hold(0, logs.frame(0))
    together.hold(1, both)
    assert together.release() == [(0, first), (0, second), (1, both)]
    assert together.release() == []


def test_a_part_that_was_there_before_is_not_waited_for(logs: Logs) -> None:
    """A replica that comes back has one log further than the other."""
    moment = logs.transaction()
    frame = logs.frame(0)
    for is_told in (True, False):
        together = Together(2)
        together.hold(0, frame)
        for _ in range(100):
            together.heard(1, 0)
            together.close([frame.from_position, 0], [frame.to_position, 0])
            together.close([frame.to_position, 8], [frame.to_position, 0])
            assert together.release() == []
        # The other log's last stamp, or the end of a round.
        together.heard(1, moment) if is_told else together.close([1 << 40, 8], [frame.to_position, 8])
        assert together.release() == [(0, frame)]


def test_only_a_full_set_of_unmarked_heartbeats_ends_a_round():
    def beat(shard, sent_ms, is_marked=False):
        return ends.add(Frame(shard, 1, 1, 8 + shard, 8 + shard, 0, 0, 0, sent_ms, b"", is_marked))

    ends = RoundEnds(2)
    assert [beat(0, 1), beat(1, 2), beat(0, 3, True), beat(1, 3, True)] == [None] * 4
    assert [beat(0, 4), beat(1, 4)] == [None, [8, 9]]


def test_above_the_limit_only_whole_transactions_are_released(logs, monkeypatch):
    monkeypatch.setattr(module, "TOGETHER_BYTES_MAX", 1)
    together = Together(2)
    first = logs.transaction()
    together.hold(1, short := logs.frame(1))
    logs.transaction()
    together.hold(0, long := logs.frame(0))
    (_, head), whole = together.release()
    assert (whole, head.to_position, _engine.needs_of(head.records)) == ((1, short), 0, [(0, first), (1, first)])
    assert together.release() == []
    assert (together.admits(0), together.admits(1)) == (False, True)
    together.hold(1, logs.frame(1))
    (_, rest), _ = together.release()
    assert rest._replace(records=head.records + rest.records) == long


def test_nobody_waits_for_a_shard_that_is_copied(logs: Logs) -> None:
    together = Together(2)
    together.copying(1, True)
    logs.transaction()
    together.hold(0, frame := logs.frame(0))
    assert together.release() == [(0, frame)]
