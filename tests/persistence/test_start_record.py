"""What a start does with each combination of regions, data directory and options."""

import contextlib
import itertools
import os
import re
import threading
from pathlib import Path

import posix_ipc
import pytest

from shmcache.errors import DamagedFile, WrongKey
from shmcache.persistence.lifecycle.restore import prepare
from shmcache.protocol.shm.directory import Trait
from shmcache.protocol.shm.persistence import PersistenceRegion, Word
from shmcache.protocol.shm.replication import ReplicationRegion
from shmcache.server.supervisor.start import _take_name
from tests.support.patches import except_in_background
from tests.support.starts import Scene, write_template
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow
RECORD = Path(__file__).parents[1] / "fixtures/starts.txt"
LINES = RECORD.read_text().splitlines()
ROWS = [line for line in LINES if not line.startswith("#")]


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    root = tmp_path_factory.mktemp("starts")
    until_ms = write_template(root / "template")
    with (
        contextlib.closing(Scene(root, root / "template", until_ms)) as scene,
        pytest.MonkeyPatch.context() as patch,
    ):
        # No power is cut here, and syncs would take most of the time.
        patch.setattr(os, "fsync", lambda _: None)
        patch.setattr(os, "fdatasync", lambda _: None)
        yield scene


def test_starts_do_what_the_record_says(scene, tmp_path):
    found = [line for line in LINES if line.startswith("#")]
    for row in ROWS:
        scene.arrange(*(case := row.split()[:3]))
        found.append("{:13} {:16} {:18} | {:52} | {:4} | {}".format(*case, *scene.start()))
    (tmp_path / RECORD.name).write_text("\n".join(found) + "\n")
    assert found == LINES, f"if the change is intended, copy {tmp_path / RECORD.name}"


def cases(*, refused):
    return [" ".join(row.split()[:3]) for row in ROWS if ("| exit" in row) == refused]


def contents(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_a_refused_start_changes_no_data(scene):
    def state():
        return [(path, path.stat().st_ino, path.stat().st_blocks) for path in scene.regions()], contents(
            scene.folder
        )

    changed = []
    for case in cases(refused=True):
        scene.arrange(*case.split())
        before = state()
        assert scene.start()[0].startswith("exit")
        if state() != before:
            changed.append(case)
    assert not changed, changed


def test_a_refused_ephemeral_start_keeps_unsaved_writes(scene):
    scene.arrange("warm", "encrypted", "ephemeral")
    PersistenceRegion.open(scene.name, writable=True).store_unsaved("the disk is full")
    with pytest.raises(WrongKey), contextlib.ExitStack() as held:
        _take_name(scene.config, scene.plan, held, Trait.NONE)
        scene.prepare()
    assert len(scene.regions("*.data")) == 2


def test_the_downtime_is_no_stall_of_the_disk(scene):
    scene.arrange("warm", "own", "-")
    (region := PersistenceRegion.open(scene.name, writable=True)).store(Word.TURN_MS, 1)
    scene.prepare()
    assert region.turn_age_s() == 0


def test_a_refused_restore_changes_no_data(scene):
    scene.arrange("-", "corrupt+recovering", "-")
    before = contents(scene.folder)
    with pytest.raises(DamagedFile):
        prepare(scene.folder, 1, lambda _: None)
    assert contents(scene.folder) == before


class Killed(BaseException):
    pass


CHANGES = {
    os: ("rename", "replace", "unlink", "fsync"),
    posix_ipc: ("unlink_shared_memory",),
    PersistenceRegion: ("store",),
    ReplicationRegion: ("store_identity",),
}


def is_killed(work, point):
    """All changes from that one on fail, so that no exception handler cleans up."""
    calls, thread = itertools.count(), threading.get_ident()

    def failing(real):
        def call(*arguments, **options):
            if threading.get_ident() == thread and next(calls) >= point:
                raise Killed
            return real(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(Killed):
        for owner, names in CHANGES.items():
            for name in names:
                patch.setattr(owner, name, except_in_background(failing(real := getattr(owner, name)), real))
        work()
        return False
    return True


def results_after_kills(scene, case, work, repeat):
    """Each result, with the points of the kills that led to it. None stands for a run without a kill."""
    scene.arrange(*case.split())
    results = {repeat(): [None]}
    for point in itertools.count():
        scene.arrange(*case.split())
        if not is_killed(work, point):
            return results
        results.setdefault(repeat(), []).append(point)


INTERRUPTED = ["plain own -", "warm restored -"]


@pytest.mark.parametrize("case", scaled(INTERRUPTED, cases(refused=False)))
def test_an_interrupted_start_is_completed_by_the_next(scene, case):
    """A kill may leave temporary files, and cost a set in `aside/`: at once, or by voiding `upstream`."""
    if case == "half - workers":
        pytest.xfail("an interrupted resharding hides that a shard was lost")
    harmless = {"upstream", "upstream.new", "fetching", "1aside" if "workers" in case else ""}

    def repeat():
        return " ".join(word for word in " ".join(scene.start()).split() if word not in harmless)

    results = results_after_kills(scene, case, scene.prepare, repeat)
    assert len(results) == 1, "\n".join(map(str, results.items()))


def test_an_interrupted_restore_is_completed_by_the_next(scene):
    def restore():
        prepare(scene.folder, 1, lambda _: None)

    def repeat():
        restore()
        files = sorted(
            (re.sub(r"aside/[^/]+", "aside", name), data) for name, data in contents(scene.folder).items()
        )
        return scene.file_names(), hash(tuple(files))

    results = results_after_kills(scene, "- badlibs+recovering -", restore, repeat)
    assert len(results) == 1, "\n".join(map(str, results.items()))
