"""What retention deletes, in which order, and when a backup is due. No test here starts a process."""

import random
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from shmcache import _engine
from shmcache.persistence.aside.sets import SavedSet
from shmcache.persistence.files import OS_FILES
from shmcache.persistence.lifecycle.markers import note_rewind
from shmcache.persistence.retention import Policy, Space, Stored, plan_retention
from shmcache.persistence.segments import segment_numbers
from shmcache.persistence.snapshots import (
    MANIFEST,
    Manifest,
    Purpose,
    ShardFile,
    read_manifest,
    snapshot_folder,
    snapshot_numbers,
)
from shmcache.server.keeper.host import Host
from shmcache.server.keeper.pruning import Pruner
from shmcache.server.keeper.schedule import SnapshotTimes
from tests.support.disk_lives import FAULTS, Life, NoLog, _settings

MB = 1 << 20
NOW_MS = 1_800_000_000_000
PURPOSES = {"b": "backup", "c": "compaction", "s": "stop", "r": "recovery", "a": "rebase", "m": "slot move"}


def retire(files, folder, keep):
    """As the keeper does after a snapshot."""
    pruner = Pruner(Host(files), folder, NoLog())
    pruner.note_snapshot(snapshot_numbers(folder)[-1], Policy(keep))
    pruner.step(Policy(keep))
    # A step deletes only for a limited time, which a busy machine can use up.
    while pruner.is_deleting:
        pruner.delete_some()


def snapshot(number, letter, first_segment, size=MB, ended_ms=0):
    shard = ShardFile(0, "file", size, 0, 0, 0, size, 0, 0)
    return Manifest(number, "", 0, 0, ended_ms, (shard,), first_segment, purpose=Purpose(PURPOSES[letter]))


def after(stored, plan):
    kept = [one for one in stored.snapshots if one not in plan.snapshots]
    return replace(
        stored,
        snapshots=[replace(one, first_segment=0) if one in plan.detached else one for one in kept],
        segments={number: size for number, size in stored.segments.items() if number not in plan.segments},
        sets=[one for one in stored.sets if one not in plan.sets],
    )


def backups(stored):
    return [one.number for one in stored.snapshots if one.purpose == Purpose.BACKUP]


@pytest.mark.parametrize(
    ("made", "kept", "first_segment"),
    [
        ("bbb", [2, 3], 2),
        ("bbcc", [1, 2, 4], 4),
        ("cb", [1, 2], 1),
        ("cbb", [2, 3], 2),
        ("bbss", [1, 2, 4], 0),
        ("bsrs", [1, 2, 3, 4], 0),
        ("bbrrr", [1, 2, 3, 4, 5], 0),
        ("bbrb", [2, 3, 4], 2),
        ("bba", [1, 2, 3], 1),
        ("bbama", [1, 2, 4, 5], 4),
    ],
)
def test_retention_with_two_backups(made, kept, first_segment):
    """A letter is a snapshot's purpose. Snapshot N begins with segment N."""
    dumps = [snapshot(n, one, n).dump() for n, one in enumerate(made, 1)]
    plan = plan_retention(stored := Stored([Manifest.parse(one, "") for one in dumps]), Policy(2))
    assert ([one.number for one in after(stored, plan).snapshots], plan.first_segment) == (
        kept,
        first_segment,
    )


def test_a_full_disk_takes_the_window_then_unarchived_segments_then_sets_and_never_a_backup():
    for seed in range(500):
        rng = random.Random(seed)
        starts = sorted(rng.sample(range(2, 20), rng.randint(1, 8)))
        stored = Stored(
            [snapshot(n, rng.choice("bbbcsram"), n * (rng.random() < 0.8)) for n in starts],
            {n: rng.randrange(3) * MB for n in range(1, 21)},
            [SavedSet(Path(str(n)), "", n, rng.randrange(9)) for n in range(1, rng.randrange(6))],
            unarchived=range(rng.randrange(25), 21),
        )
        policy, newest = Policy(rng.randint(1, 3), rng.random() < 0.5), stored.snapshots[-1]
        wanted, order = backups(stored)[-policy.keep :], []
        plan = plan_retention(stored, policy, Space(1 << 40))
        assert not plan.shortens_window and not set(plan.segments) & set(stored.unarchived), seed
        kept = backups(stored := after(stored, plan))
        assert kept[-policy.keep :] == wanted, seed
        assert not plan_retention(stored, policy, Space(1 << 40)).deletes, seed
        assert not plan_retention(stored, policy, Space(0)).sets, seed
        while (plan := plan_retention(stored, policy, Space(0, is_full=True))).deletes:
            lost = [int(n in stored.unarchived) for n in plan.segments]
            assert plan.shortens_window or not any(lost), seed
            order += lost + [2] * len(plan.sets)
            stored = after(stored, plan)
            assert backups(stored)[-policy.keep :] == wanted and stored.snapshots[-1] == newest, seed
            for one in stored.snapshots:
                assert set(range(one.first_segment or 21, 21)) <= set(stored.segments), seed
        assert order == sorted(order) and not stored.sets, seed
        assert min(stored.segments) >= newest.first_segment, seed


def test_overwrites_never_fill_a_disk_with_room_for_three_snapshots():
    """With or without a schedule, and whether uploads work, fail or hang."""
    for seed in range(40):
        rng = random.Random(seed)
        size = rng.choice([1, 5, 20]) * MB
        disk = 4 * size + rng.randint(16, 60) * MB
        policy, log = Policy(1, rng.random() < 0.5, log_bytes_max=64 * MB), 0
        stored = Stored(
            [snapshot(1, "b", 1, size)],
            unarchived=range(rng.choice([0, 999])),
            awaits_upload=rng.random() < 0.3,
        )

        def free(stored, disk=disk):
            return disk - sum(stored.segments.values()) - sum(one.bytes for one in stored.snapshots)

        for segment in range(1, 150):
            stored, log = replace(stored, segments={**stored.segments, segment: 2 * MB}), log + 2 * MB
            assert free(stored) >= 0, seed
            stored = after(stored, plan := plan_retention(stored, policy, Space(free(stored), log, size)))
            if plan.compacts:
                while free(stored) < size:
                    plan = plan_retention(stored, policy, Space(0, is_full=True))
                    assert plan.deletes, seed
                    stored = after(stored, plan)
                made = snapshot(segment + 1, "c", segment + 1, size)
                stored, log = replace(stored, snapshots=[*stored.snapshots, made]), 0
                stored = after(stored, plan_retention(stored, policy, Space(free(stored))))
        assert backups(stored) == [1], seed


def test_a_size_in_files_does_not_displace_the_largest_in_memory():
    sizes = (50, True), (900, False), (800, False), (1, True), (1, True), (1, True)
    sets = [SavedSet(Path(), "", n, size, is_memory_size=kind) for n, (size, kind) in enumerate(sizes, 1)]
    assert [one.number for one in plan_retention(Stored(sets=sets), Policy()).sets] == [3, 4]


def test_a_save_that_joins_a_rebase_outlives_later_ones(tmp_path):
    with closing(Life(tmp_path, 1, "always", 1)) as life:
        for turn in range(4):
            life.overrun()
            life.keeper.turn(thread_steps=0)
            if not turn:
                life.save()
            life.settle()
        assert snapshot_numbers(tmp_path) == [1, 3, 4]


def test_a_disk_without_room_for_a_manifest_still_gives_up_its_window(tmp_path):
    with closing(Life(tmp_path, 1, "always", 1)) as life:
        for _ in range(2):
            life.write()
            life.save()
            life.settle()
        oldest = segment_numbers(tmp_path)[0]
        life.keeper.restart()
        life.fault = lambda one: (
            FAULTS["full"]() if one.name == "write" and oldest in segment_numbers(tmp_path) else None
        )
        life.command("SET", "key", 1)
        life.keeper.turn()
        assert not life.region.trouble and not read_manifest(tmp_path, 1).first_segment


def report_space(monkeypatch, **sizes):
    usage = shutil.disk_usage("/")._replace(**sizes)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)


def test_a_file_system_that_reports_no_size_keeps_its_window(tmp_path, monkeypatch):
    report_space(monkeypatch, total=0, free=0)
    with closing(Life(tmp_path, 1, "always", 1)) as life:
        for _ in range(2):
            life.write()
            life.save()
            life.settle()
        assert read_manifest(tmp_path, 1).first_segment in segment_numbers(tmp_path)


def test_writes_wait_sooner_while_the_disk_is_short(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.support.disk_lives._LOG_BYTES", 2 * MB)
    with closing(Life(tmp_path, 1, "everysec", 1)) as life:
        for free, laggard in (2 * MB, "keeper"), (100 * MB, None):
            report_space(monkeypatch, free=free)
            life.settle()
            for _ in range(400):
                life.command("SET", "key", bytes(900))
            assert _engine.WatchedLog(life.shards.regions[0].log).laggard() == laggard


def restarted(folder, after_s, **options):
    times = SnapshotTimes(replace(_settings("x", "/tmp", folder, "no"), **options), lambda: 0.0)
    times.resume(NOW_MS + after_s * 1000)
    return times


@pytest.mark.parametrize(
    "options",
    [{"snapshot_every_ms": 250_000}, {"save_points": ([250, 2],)}, {"snapshot_after_writes": 4}],
    ids=str,
)
def test_restarts_and_internal_snapshots_do_not_postpone_a_backup(tmp_path, options):
    """A start every 100 s, with one write and one snapshot each."""
    made = ""
    for start in range(8):
        times = restarted(tmp_path, 100 * start, **options)
        times.records += 1
        made += "b" if times.is_due(0) else "csam"[start % 4]
        times.begun()
        times.made(manifest := snapshot(start + 1, made[-1], 0, ended_ms=NOW_MS + 100_000 * start))
        snapshot_folder(tmp_path, start + 1).mkdir(parents=True)
        (snapshot_folder(tmp_path, start + 1) / MANIFEST).write_bytes(manifest.dump())
        times.note(0)
    assert made == ("csabcsab" if "snapshot_after_writes" in options else "csabcsbm")
    (tmp_path / "schedule").write_text("corrupt")
    for after_s, is_due in (700, False), (-9999, True), (9999, True):
        times = restarted(tmp_path, after_s, snapshot_every_ms=250_000)
        assert (times.is_due(0), times.is_overdue(0)) == (is_due, False), after_s


def test_a_restore_restarts_the_schedule(tmp_path):
    """A backup at once would displace the older one that the operator may try next."""
    snapshot_folder(tmp_path, 1).mkdir(parents=True)
    (snapshot_folder(tmp_path, 1) / MANIFEST).write_bytes(snapshot(1, "b", 0, ended_ms=NOW_MS).dump())
    note_rewind(OS_FILES, tmp_path, NOW_MS + 900_000)
    for after_s, is_due in (901, False), (1200, True):
        assert restarted(tmp_path, after_s, snapshot_every_ms=250_000).is_due(0) == is_due


def test_a_killed_keepers_writes_count_towards_the_next_backup(tmp_path):
    with closing(Life(tmp_path, 1, "always", 1)) as life:
        life.keeper._settings = replace(life.keeper._settings, snapshot_after_writes=3)
        for expected in [], [], [1], [1]:
            life.keeper.restart()
            life.command("SET", "key", 1)
            life.settle()
            assert snapshot_numbers(tmp_path) == expected
