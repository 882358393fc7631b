"""What a start does with each combination of regions, data directory and options."""

import contextlib
import os
from pathlib import Path

import pytest

from shmcache.errors import WrongKey
from shmcache.protocol.shm.directory import Trait
from shmcache.protocol.shm.persistence import PersistenceRegion
from shmcache.server.supervisor.start import _take_name
from tests.support.starts import Scene, write_template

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
