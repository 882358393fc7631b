"""Reading an archive gives no right to write it, and a replaced or renamed instance needs no operator."""

import os
import shutil
from pathlib import Path

import pytest

import shmcache
from shmcache.persistence.archive import Archive
from shmcache.persistence.archive_owner import NAME, Owner, Right, read_owner, right_of
from shmcache.persistence.birth import birth_ns
from tests.persistence.calls import keeper_call
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.words import in_process

DAY_MS = 86_400_000


@pytest.mark.parametrize(
    ("own", "born_ms", "owner", "right"),
    [
        (("renamed", 1, 5_000), 0, ("a", 1, 5_000, 1_000), Right.OWNS),
        (("staging", 2, DAY_MS * 2), 9_000, ("a", 1, 5_000, 0), Right.REFUSED),
        (("a", 2, 7_000), 6_000, ("a", 1, 5_000, 1_000), Right.WAITS),
        (("a", 2, 9_000), 6_000, ("a", 1, 5_000, 1_000), Right.INHERITS),
        (("a", 2, 7_000), 6_000, ("a", 1, 5_000, 0), Right.INHERITS),
        (("a", 2, 60_000), 1_000, ("a", 1, 5_000, 0), Right.REFUSED),
        (("a", 2, DAY_MS * 2), 1_000, ("a", 1, 5_000, 1_000), Right.INHERITS),
    ],
)
def test_who_may_write(own, born_ms, owner, right):
    assert right_of(Owner(*own, 1_000), born_ms, Owner(*owner)) is right


def test_the_stored_owner_is_read():
    archive = Archive((Path(__file__).parents[1] / "fixtures/archive-owner").as_uri(), retries=0)
    assert read_owner(archive) == Owner("production", 1_799_000_000_000_000_000, 1_799_000_060_000, 60_000)


def test_a_copy_is_born_later_and_a_renamed_directory_is_not(tmp_path):
    (tmp_path / "one/snapshots").mkdir(parents=True)
    if not (born := birth_ns(tmp_path / "one")):
        return
    os.utime(tmp_path / "one/snapshots", (1, 1))
    (tmp_path / "one").rename(tmp_path / "renamed")
    assert birth_ns(tmp_path / "renamed") == born

    def is_copy_later():
        shutil.rmtree(tmp_path / "copy", ignore_errors=True)
        return birth_ns(shutil.copytree(tmp_path / "renamed", tmp_path / "copy")) > born

    wait_until(is_copy_later)


def archived(instance, key):
    """Returns the error of the upload."""
    with shmcache.connect(instance.url) as client:
        client.set(key, 1)
    number = keeper_call(instance, "save")["number"]

    def end():
        found = keeper_call(instance, "status")["archive"]
        is_done = found["snapshot"] >= number and found["state"] == "idle"
        return (is_done or found["last_error"]) and [found["last_error"]]

    return wait_until(end, 60)[0]


def restored_keys(url, folder):
    with running_instance(data_dir=folder, restore=url) as one, shmcache.connect(one.url) as client:
        return sorted(client.keys())


@pytest.mark.slow
@pytest.mark.parametrize("has_owner", [True, False], ids=["this release", "an earlier release"])
def test_staging_reads_the_archive_and_production_keeps_it(tmp_path, has_owner):
    url = f"file://{tmp_path}/archive"
    options = {"archive": url, "aof": "everysec"}
    with running_instance(data_dir=tmp_path / "production", **options) as production:
        assert not archived(production, "first")
        if not has_owner:
            production.stop()
            (tmp_path / "archive" / NAME).unlink()
        with running_instance(data_dir=tmp_path / "staging", restore=url, **options) as staging:
            assert f"named {production.name!r}" in archived(staging, "test")
        if not has_owner:
            production.start()
        assert not archived(production, "second")
    assert restored_keys(url, tmp_path / "check") == [b"first", b"second"]


@pytest.mark.slow
def test_a_replaced_host_takes_over_and_a_renamed_instance_continues(tmp_path):
    url = f"file://{tmp_path}/archive"
    options = {"archive": url, "aof": "everysec"}
    with running_instance(data_dir=tmp_path / "old", **options) as production:
        assert not archived(production, "first")
        production.stop()
        remove_objects(production.name)
        production.start(data_dir=tmp_path / "new", restore=url)
        assert not archived(production, "second")
        assert "warning" not in production.log()
    with running_instance(data_dir=tmp_path / "new", **options) as renamed:
        assert not archived(renamed, "third")
    assert len([*(tmp_path / "archive/histories").iterdir()]) == 1
    assert restored_keys(url, tmp_path / "check") == [b"first", b"second", b"third"]


@pytest.mark.slow
def test_a_replacement_says_that_it_waits_for_the_former_owner(tmp_path, capsys):
    url = f"file://{tmp_path}/archive"
    with running_instance(data_dir=tmp_path / "old", archive=url, aof="everysec") as production:
        assert not archived(production, "first")
        production.kill()
        remove_objects(production.name)
        production.start(data_dir=tmp_path / "new", restore=url)
        wait_until(lambda: "former owner" in str(in_process(capsys, "status", production.name)))
        production.stop()
        assert "former owner" in production.log()
