"""Readers of a data directory are right whenever the keeper changes it, and report a missing file."""

import contextlib
import io
import itertools
import json
import os
import shutil
from pathlib import Path

import pytest
import typer

from shmcache.cli import aof
from shmcache.cli.moving.command import export
from shmcache.cli.snapshot import command as snapshot
from shmcache.errors import ArchiveError, ConfigError
from shmcache.persistence import segments
from shmcache.persistence.archive import Archive
from shmcache.persistence.archive_layout import HistoryEnd
from shmcache.persistence.archiving import Archiver, Wanted
from shmcache.persistence.files import OsFiles
from shmcache.persistence.locking import folder_held
from shmcache.persistence.recovery import time_text
from shmcache.persistence.segments import scan, segment_numbers, segment_path
from shmcache.persistence.snapshots import (
    detach_log,
    read_manifest,
    remove_snapshot,
    snapshot_folder,
    snapshot_numbers,
)
from tests.support.disk_lives import Life, NoLog
from tests.support.patches import except_in_background
from tests.support.tiers import scaled


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    """`before`: the snapshots 1 and 2, and the segments 2 and 3. `after`: snapshot 3 and segment 4, too."""
    root = tmp_path_factory.mktemp("recorded")
    (root / "after").mkdir()
    with contextlib.closing(Life(root / "after", 1, "always", 2)) as life:
        for number in (1, 2, 3):
            life.save()
            life.wait()
            life.write()
            life.wait()
            if number == 2:
                shutil.copytree(life.folder, root / "before")
    assert (snapshot_numbers(root / "before"), segment_numbers(root / "before")) == ([1, 2], [2, 3])
    return root


@pytest.fixture
def folder(recorded, tmp_path, monkeypatch):
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda _: None)
    with folder_held(shutil.copytree(recorded / "before", tmp_path / "data"), "an instance"):
        yield tmp_path / "data"


def compaction(recorded, folder):
    """The keeper's steps. Snapshot 1 is a backup, which stays without its AOF."""
    for number in (3, 4):
        yield shutil.copyfile(segment_path(recorded / "after", number), segment_path(folder, number))
    yield shutil.copytree(snapshot_folder(recorded / "after", 3), snapshot_folder(folder, 3))
    yield remove_snapshot(OsFiles(), folder, 2)
    yield detach_log(OsFiles(), folder, read_manifest(folder, 1))
    for number in (2, 3):
        yield segment_path(folder, number).unlink()


@contextlib.contextmanager
def interleaved(folder, steps, first, at_once):
    """From the directory's `first` file operation on, `at_once` steps precede each. Yields those done."""
    done, operations, is_stepping = [], itertools.count(), False

    def hooked(real):
        def call(path, *arguments, **options):
            nonlocal is_stepping
            if not is_stepping and str(path).startswith(str(folder)) and next(operations) >= first:
                is_stepping = True
                done.extend(itertools.islice(steps, at_once))
                is_stepping = False
            return real(path, *arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for module, name in ((io, "open"), (os, "open"), (os, "stat"), (os, "scandir"), (os, "listdir")):
            patch.setattr(module, name, except_in_background(hooked(real := getattr(module, name)), real))
        yield done


def reset(recorded, folder):
    for name in ("log", "snapshots"):
        shutil.rmtree(folder / name)
        shutil.copytree(recorded / "before" / name, folder / name, copy_function=shutil.copyfile)


def output(command, **options):
    with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.suppress(typer.Exit):
        command(**options)
    return out.getvalue()


def answer(command, folder, **options):
    return json.loads(output(command, data_dir=folder, as_json=True, **options))


def exported(folder, number):
    (path := folder.with_name("export")).unlink(missing_ok=True)
    output(export, file=str(path), data_dir=folder, number=number)
    return sorted(path.read_text().splitlines()[1:-1])


@contextlib.contextmanager
def uploader(folder):
    """One attempt for each call, in the caller's thread."""
    archiver = Archiver(folder, folder.with_name("store").as_uri(), keep=3, verify=True, log=NoLog())
    archiver.stop(60)
    yield lambda: archiver._carry_out(Wanted((2,), (1,)))
    shutil.rmtree(folder.with_name("store"))


def upload(folder, _):
    with uploader(folder) as attempt:
        attempt()


def recovery(folder, recorded):
    until = time_text(read_manifest(recorded / "before", 2).ended_ms)
    return output(snapshot.restore, data_dir=folder, until=until).partition(" and AOF")[0]


READERS = {
    "snapshot verify": lambda folder, _: answer(snapshot.verify, folder)["damage"],
    "snapshot list": lambda folder, _: [
        (row["number"], row["segments"][:1]) for row in answer(snapshot.list_, folder)
    ],
    "snapshot info": lambda folder, _: answer(snapshot.info, folder, number=2)["is_needed"],
    "snapshot export": lambda folder, _: exported(folder, 2),
    "snapshot restore --until": recovery,
    "aof verify": lambda folder, _: answer(aof.verify, folder)["damage"],
    "aof info": lambda folder, _: [(row["number"], row.get("error")) for row in answer(aof.info, folder)],
    "newest snapshot": lambda folder, _: snapshot_numbers(folder)[-1],
    "upload": upload,
    "history": lambda folder, recorded: HistoryEnd(
        Archive((recorded / "before").as_uri(), retries=0)
    ).is_continued_by(folder),
}


@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
def test_a_compaction_before_any_file_operation(recorded, folder, reader):
    """The answer is one that the directory gives at rest, before or after some step."""

    def read():
        try:
            return READERS[reader](folder, recorded)
        except ConfigError as refusal:
            return str(refusal)

    right = [read(), *(read() for _ in compaction(recorded, folder))]
    assert "verify" not in reader or not any(right)
    for at_once in scaled([None], [None, 1, 2, 3]):
        for first in itertools.count():
            reset(recorded, folder)
            with interleaved(folder, compaction(recorded, folder), first, at_once) as done:
                assert read() in right, (first, at_once)
            if not done:
                break
        assert first > 1


def test_a_block_that_is_being_written_is_not_corrupt(recorded, folder, monkeypatch):
    path, search = segment_path(folder, 3), segments.blocks_behind
    os.truncate(path, path.stat().st_size - 10)

    def extend_and_search(*arguments):
        shutil.copyfile(segment_path(recorded / "after", 3), path)
        return search(*arguments)

    monkeypatch.setattr(segments, "blocks_behind", extend_and_search)
    assert scan(path).torn


def test_a_listing_that_skips_a_new_segment_shows_no_gap(folder, monkeypatch):
    monkeypatch.setattr(Path, "glob", lambda *_: [segment_path(folder, 3)])
    assert segment_numbers(folder) == [2, 3]


@pytest.mark.parametrize("name", ["log/0000000002.aof", "snapshots/0000000002/shard-0001.snap"])
def test_a_missing_file_is_reported(folder, name):
    (folder / name).unlink()
    assert [one["file"] for one in answer(snapshot.verify, folder)["damage"]] == [str(folder / name)]


def test_an_upload_reports_a_missing_file(folder):
    remove_snapshot(OsFiles(), folder, 2)
    (snapshot_folder(folder, 1) / "shard-0001.snap").unlink()
    with uploader(folder) as attempt, pytest.raises(FileNotFoundError):
        attempt()


def test_a_failed_upload_goes_on_after_a_compaction(recorded, folder, monkeypatch):
    put_file = Archive.put_file

    def fail_snapshots(archive, name, path):
        if name.endswith(".snap"):
            raise ArchiveError("the store is down")
        put_file(archive, name, path)

    with uploader(folder) as attempt:
        with monkeypatch.context() as patch, pytest.raises(ArchiveError, match="is down"):
            patch.setattr(Archive, "put_file", fail_snapshots)
            attempt()
        list(compaction(recorded, folder))
        attempt()
        assert snapshot_numbers(folder.with_name("store")) == [1]


def test_an_export_does_not_call_the_open_segment_corrupt(folder):
    with pytest.raises(ConfigError, match="--number"):
        exported(folder, None)
