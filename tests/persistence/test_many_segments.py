"""The keeper's work between two acknowledgements does not grow with the number of AOF segments."""

import os
from collections import Counter

import pytest

from shmcache.limits import COMPACTION_SEGMENTS_MAX, FILES_CHECK_S, SEGMENTS_DELETED_MAX
from shmcache.persistence.retention import Policy, Space, Stored, plan_retention
from shmcache.persistence.segments import segment_numbers, segment_path
from shmcache.persistence.snapshots import MANIFEST, snapshot_folder
from shmcache.server.keeper.host import Host
from shmcache.server.keeper.pruning import Pruner
from tests.persistence.test_retention import snapshot
from tests.support.disk_lives import NoLog

COUNT = 2_000


@pytest.fixture
def calls(monkeypatch):
    """Of the file system, by name."""
    counts = Counter()

    def count(name, call):
        return lambda *arguments, **options: counts.update([name]) or call(*arguments, **options)

    for name in ("stat", "listdir", "scandir", "unlink"):
        monkeypatch.setattr(os, name, count(name, getattr(os, name)))
    return counts


def test_an_idle_step_is_cheap_and_segments_are_retired_in_slices(tmp_path, calls):
    (tmp_path / "log").mkdir()
    (tmp_path / "snapshots").mkdir()
    for number in range(1, COUNT + 1):
        segment_path(tmp_path, number).touch()
    segment_path(tmp_path, 7).with_suffix(".suspect").touch()
    now = 1.0
    pruner = Pruner(Host(clock=lambda: now), tmp_path, NoLog())
    pruner.step(Policy(1), COUNT)
    calls.clear()
    now += 2 * FILES_CHECK_S
    pruner.step(Policy(1), COUNT)
    assert 0 < calls.total() < 10

    snapshot_folder(tmp_path, 1).mkdir()
    (snapshot_folder(tmp_path, 1) / MANIFEST).write_bytes(snapshot(1, "c", COUNT).dump())
    calls.clear()
    pruner.note_snapshot(1, Policy(1))
    pruner.step(Policy(1), COUNT)
    while pruner.is_deleting:
        assert calls.pop("unlink", 0) <= SEGMENTS_DELETED_MAX + 1
        pruner.delete_some()
    assert calls.total() < SEGMENTS_DELETED_MAX + 20
    assert segment_numbers(tmp_path) == [COUNT] and len(os.listdir(tmp_path / "log")) == 1


@pytest.mark.parametrize(("count", "compacts"), [(100, False), (COMPACTION_SEGMENTS_MAX, True)])
def test_many_small_segments_cause_a_compaction(count, compacts):
    stored = Stored(segments=dict.fromkeys(range(1, count + 1), 100), open_segment=count)
    space = Space(1 << 40, log_bytes=100 * count, snapshot_bytes=1_000)
    assert plan_retention(stored, Policy(2, log_bytes_max=1 << 30), space).compacts == compacts
