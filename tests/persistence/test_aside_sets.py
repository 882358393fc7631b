"""Which sets the real keeper makes and keeps in `aside/`, on a simulated disk."""

import errno
import itertools
import os
from contextlib import closing

import pytest

from shmcache.persistence.aside.saving import add_written_set, save_aside
from shmcache.persistence.aside.sets import RECORD, list_sets
from shmcache.persistence.files import OS_FILES
from shmcache.persistence.lifecycle import markers
from shmcache.persistence.snapshots import snapshot_numbers
from tests.persistence.test_retention import retire
from tests.support.disk_lives import FAULTS, Life, NoLog, Shards, read_back
from tests.support.torn_disk import materialise


def new_life(directory):
    directory.mkdir()
    return closing(Life(directory, 1, "always", 1))


@pytest.fixture
def life(tmp_path):
    with new_life(tmp_path / "data") as life:
        yield life


def replace(life, value):
    """Make the value durable, and then sync from another history."""
    life.command("SET", "key", value)
    life.settle()
    life.full_sync()
    life.settle()


def value_in(directory):
    with closing(Shards(1)) as shards:
        read_back(directory, shards)
        return shards.owners[0].command("GET", "key")


def saved_values(directory):
    return [value_in(saved.path) for saved in list_sets(directory)]


def test_the_latest_two_sets_and_the_largest_stay(life):
    for value in b"1", b"large" * 500, b"3", b"4", b"5":
        replace(life, value)
    assert saved_values(life.folder) == [b"large" * 500, b"4", b"5"]


def test_a_replicas_sets_do_not_displace_a_former_primarys(life):
    replace(life, b"own")
    for history in range(1, 5):
        life.command("SET", "key", b"copy" * 500 * history)
        life.settle()
        markers.note_upstream(OS_FILES, life.folder, history)
        life.full_sync()
        life.settle()
    assert saved_values(life.folder) == [b"own", b"copy" * 1500, b"copy" * 2000]


def test_a_long_aof_of_few_keys_does_not_displace_the_largest_set(life):
    replace(life, b"large" * 500)
    for _ in range(3):
        for _ in range(200):
            life.write()
        replace(life, b"small")
    assert saved_values(life.folder) == [b"large" * 500, b"small", b"small"]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_sync_on_a_full_disk_saves_its_set_when_there_is_room(life, restarts):
    life.command("SET", "key", "value")
    life.settle()
    life.fault = lambda one: FAULTS["full"]() if one.name == "make_folder" else None
    life.full_sync()
    life.wait()
    life.fault = lambda _: None
    if restarts:
        life.keeper.restart()
    life.settle()
    assert saved_values(life.folder) == [b"value"] and not life.keeper.real.status()["aside_error"]


def test_the_start_of_an_earlier_release_voids_the_noted_upstream(life):
    markers.note_upstream(OS_FILES, life.folder, 7)
    markers.join(OS_FILES, life.folder, life.region)
    assert markers.upstream_of(life.folder) == 7
    (life.folder / markers.FILE).write_text("0123456789abcdef")
    markers.join(OS_FILES, life.folder, life.region)
    assert not markers.upstream_of(life.folder)


def test_a_full_disk_takes_the_largest_set_last_and_never_an_operators(life):
    for value in b"large" * 500, b"2", b"3":
        replace(life, value)
    (list_sets(life.folder)[1].path / RECORD).unlink()
    for _ in range(2):
        life.save()
        life.wait()
    # The recovery window would go first.
    retire(life.disk, life.folder, 1)
    for left in [b"2", b"large" * 500], [b"2"], [b"2"]:
        errors = [FAULTS["full"]()]
        life.fault = lambda one, errors=errors: errors.pop() if errors and one.name == "write" else None
        life.write()
        life.settle()
        assert saved_values(life.folder) == left


def test_a_full_disk_keeps_a_set_that_takes_no_space(life):
    life.command("SET", "key", "value")
    life.settle()
    save_aside(life.disk, life.folder, "a test", NoLog())
    life.fault = lambda one: FAULTS["full"]() if one.name == "write" else None
    life.write()
    life.wait()
    assert life.region.trouble and saved_values(life.folder) == [b"value"]


def test_a_set_that_cannot_be_made_is_reported(life):
    life.fault = lambda one: FAULTS["error"]() if one.name == "link" else None
    replace(life, b"value")
    assert "Input/output error" in life.keeper.real.status()["aside_error"] and not list_sets(life.folder)


def test_a_foreign_directory_does_not_stop_retention(life):
    (life.folder / "aside/foreign").mkdir(parents=True)
    (life.folder / "aside/foreign/snapshots").write_text("not a directory")
    for _ in range(3):
        life.write()
        life.save()
        life.settle()
    retire(OS_FILES, life.folder, 1)
    assert len(snapshot_numbers(life.folder)) == 1


def test_without_hard_links_the_files_are_copied_once(life, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    life.command("SET", "key", "value")
    life.stop()
    monkeypatch.setattr(os, "link", refuse)
    for _ in range(2):
        save_aside(OS_FILES, life.folder, "a test", NoLog())
    assert saved_values(life.folder) == [b"value"]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "error"])
def test_no_fault_and_power_cut_loses_the_replaced_data(tmp_path, fault):
    """The fault hits each operation in `aside/` in turn."""
    for step in itertools.count():
        with new_life(tmp_path / str(step)) as life:
            life.command("SET", "key", "value")
            life.settle()
            since, operations, seen = len(life.disk.record), itertools.count(-step), set()
            life.fault = lambda one, operations=operations: (
                FAULTS[fault]() if "/aside" in f"{one.path} {one.argument}" and not next(operations) else None
            )
            life.full_sync()
            life.settle()
            for _, disk in itertools.islice(life.disk.cuts(), since, None):
                if (key := frozenset((picture := disk.after_cut(None)).items())) not in seen:
                    seen.add(key)
                    materialise(picture, cut := tmp_path / "cut")
                    assert (saved_values(cut) or [value_in(cut)]) == [b"value"], step
            assert saved_values(cut) == [b"value"]
        if next(operations) <= 0:
            break
    assert step > 10


def test_the_memory_of_one_history_is_saved_once(tmp_path):
    written = []
    paths = [add_written_set(OS_FILES, tmp_path, "sync", 1, written.append, history) for history in (7, 7, 8)]
    assert len(written) == 2 and paths[0] == paths[1] != paths[2]
