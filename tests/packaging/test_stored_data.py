"""The regions, files, exports, archives and cache values of every release open complete.

`tests/support/record_release.py` has recorded them, with the contents that the release itself reported.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

import shmcache
from shmcache.persistence.archive import Archive
from shmcache.persistence.archive_owner import read_heartbeats
from tests.support import words
from tests.support.instance import instance_folder, running_instance
from tests.support.large_collections import LENGTH, TYPES, additions
from tests.support.object_store import CHEAP_RESTORE
from tests.support.release_fixture import CACHE_PROGRAM, FOLDER, NAME, Recording, contents

pytestmark = pytest.mark.slow

WAIT_S = 60
RECORDINGS = sorted(path.stem for path in FOLDER.glob("*.xz") if "-full-" not in path.stem)
RELEASES = [name for name in RECORDINGS if "-" not in name]
FIRST = "fa4f0f5"
BEFORE_0_3 = (FIRST, "2663ed6", "d4b18a8b", "265e0536", "6a60c3d3", "e86580b9")


def contents_of(node):
    return contents(lambda database: shmcache.connect(node.url, db=database, timeout=WAIT_S))


def assert_cache_values(node, recording):
    if recording.cached:
        path_digest = re.search(r"versioned\.(\w+)", recording.cached["memoize 0"])[1]
        command = [sys.executable, "-P", "-B", CACHE_PROGRAM, "read", node.url, path_digest]
        found = json.loads(subprocess.check_output(command, env=words.environment()))
        names = [name for name in recording.cached if name in found or not name.startswith("memoize on")]
        assert {name: found.get(name) for name in names} == {name: recording.cached[name] for name in names}


def assert_collections_take_writes(node):
    with shmcache.connect(node.url, timeout=WAIT_S) as client:
        for kind in TYPES:
            length = client.execute_command(LENGTH[kind], key := f"first:{kind}:large")
            for command in additions(kind, key, range(2000, 2003), 130):
                client.execute_command(*command)
            assert client.execute_command(LENGTH[kind], key) == length + 3
        assert client.fcall("first", 0) == b"first"


def test_every_release_is_recorded():
    assert {*BEFORE_0_3, "c855080c", "9a00b6cb"} <= set(RELEASES)


@pytest.mark.parametrize("name", RECORDINGS)
def test_a_warm_start_serves_the_regions_of_a_killed_instance(name, tmp_path):
    recording = Recording.load(name)
    recording.write_files(tmp_path)
    with instance_folder(**recording.options, data_dir=tmp_path / "data", aof="always") as node:
        recording.write_memory(node)
        # The open file keeps its inode number from being reused.
        with (region := Path(f"/dev/shm/shmcache.{node.name}.0.data")).open("rb") as recorded:
            assert contents_of(node.start()) == recording.last
            assert region.samefile(f"/proc/self/fd/{recorded.fileno()}"), "it has loaded the files instead"
        assert_cache_values(node, recording)
        assert_collections_take_writes(node)


@pytest.mark.parametrize("name", [name for name in RECORDINGS if "layout" not in name])
def test_a_start_loads_the_snapshot_and_the_aof(name, tmp_path):
    recording = Recording.load(name)
    recording.write_files(tmp_path)
    with running_instance(**recording.options, data_dir=tmp_path / "data", aof="always") as node:
        assert contents_of(node) == recording.last


@pytest.mark.parametrize("name", RELEASES)
def test_an_archive_is_restored(name, tmp_path):
    recording = Recording.load(name)
    recording.write_files(tmp_path)
    if name in BEFORE_0_3 and not any(".libraries-" in path for path in recording.files):
        # This release has archived function libraries only with a snapshot.
        del recording.backed_up["libraries"][1:]
    url = (tmp_path / "archive").as_uri()
    with running_instance(data_dir=tmp_path / "new", restore=url, environment=CHEAP_RESTORE) as node:
        assert contents_of(node) == recording.backed_up
    if any(path.startswith("archive/owner") for path in recording.files):
        assert read_heartbeats(Archive(url, retries=0)).owner.instance == NAME


def exported(release, found):
    """Leave out what this release's exports do not contain."""
    if release == FIRST:
        # They have no TTLs of hash fields, and of a stream only the entries.
        found = {key: one[:2] if ":hash:" in key else one for key, one in found.items()}
        found = {key: [one[0], one[1][0]] if ":stream:" in key else one for key, one in found.items()}
    return found | {"libraries": []} if release in BEFORE_0_3 else found


@pytest.fixture(scope="module")
def target():
    with running_instance() as node:
        yield node


@pytest.mark.parametrize("name", RELEASES)
def test_exports_are_imported(name, target, tmp_path, capsys):
    recording = Recording.load(name)
    recording.write_files(tmp_path)
    for export in ("export.jsonl", "export.msgpack"):
        with shmcache.connect(target.url, timeout=WAIT_S) as client:
            client.flushall()
            client.function_flush()
        done = words.in_process(capsys, "snapshot", "import", tmp_path / export, target.name)
        assert done.returncode == 0, done.stderr
        assert exported(name, contents_of(target)) == exported(name, recording.backed_up)


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        (FIRST, {"workers": 3}),
        ("c855080c", {"workers": 1}),
        ("c855080c", {"memory": "1GB"}),
        ("c855080c-peer", {"workers": 3}),
    ],
    ids=str,
)
def test_a_warm_start_moves_unconverted_data_to_new_regions(name, changes):
    """There is no data directory, so the data can only come from the regions."""
    recording = Recording.load(name)
    with instance_folder(**recording.options | changes) as node:
        recording.write_memory(node)
        with (region := Path(f"/dev/shm/shmcache.{node.name}.0.data")).open("rb") as recorded:
            assert contents_of(node.start()) == recording.last
            assert not region.samefile(f"/proc/self/fd/{recorded.fileno()}"), "the data have not moved"
        assert_collections_take_writes(node)


def test_large_collections_are_converted_once():
    recording = Recording.load("c855080c")
    with instance_folder(**recording.options, ephemeral=False) as node:
        recording.write_memory(node)
        for _ in range(2):
            assert contents_of(node.start()) == recording.last
            assert node.stop() == 0
        assert node.log().count("converting large collections") == 1
