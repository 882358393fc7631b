"""Reading an archive gives no right to write it, and a replaced or renamed instance needs no operator."""

import os
import re
import shutil
from pathlib import Path

import pytest

import shmcache
from shmcache.errors import ArchiveError
from shmcache.persistence.archive import Archive
from shmcache.persistence.archive_owner import FOLDER, Owner, Ownership, Right, read_heartbeats, right_of
from shmcache.persistence.birth import birth_ns
from shmcache.persistence.lifecycle.markers import Standing, archive_standing
from tests.persistence.calls import execute, keeper_call
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.object_store import BUCKET, s3_server
from tests.support.ports import free_port
from tests.support.words import in_process

DAY_MS = 86_400_000
FIXTURES = Path(__file__).parents[1] / "fixtures"
RUNS, STOPPED = Owner("a", 1, 5_000, 1_000), Owner("a", 1, 5_000, 0)


@pytest.mark.parametrize(
    ("own", "standing", "owner", "continues", "right"),
    [
        pytest.param(("a", 1, 5_000), "", RUNS, True, Right.OWNS, id="warm restart"),
        pytest.param(("b", 2, 5_000), "", STOPPED, True, Right.OWNS, id="renamed"),
        pytest.param(("b", 2, 5_000), "", STOPPED, False, Right.REFUSED, id="outdated clone"),
        pytest.param(("b", 2, DAY_MS * 2), "", RUNS, True, Right.REFUSED, id="clone, after a crash"),
        pytest.param(("b", 2, 5_000), "fetched", STOPPED, True, Right.REFUSED, id="staging"),
        pytest.param(("a", 2, 7_000), "fetched", RUNS, True, Right.WAITS, id="early replacement"),
        pytest.param(("a", 2, 9_000), "fetched", RUNS, True, Right.OWNS, id="replacement"),
        pytest.param(("a", 2, 7_000), "", STOPPED, False, Right.OWNS, id="restored"),
        pytest.param(("a", 2, 60_000), "rival", STOPPED, True, Right.REFUSED, id="rival"),
        pytest.param(("a", 2, DAY_MS * 2), "rival", RUNS, True, Right.OWNS, id="rival, after a day"),
    ],
)
def test_who_may_write(own, standing, owner, continues, right):
    assert right_of(Owner(*own, 1_000), Standing(standing), owner, lambda: continues) is right


@pytest.mark.parametrize(("fixture", "run"), [("archive-owner", 0), ("archive-owner-2", 4_242)])
def test_the_stored_owner_is_read(fixture, run):
    archive = Archive((FIXTURES / fixture).as_uri(), retries=0)
    assert read_heartbeats(archive).owner == Owner("production", run, 1_799_000_060_000, 60_000)
    assert archive_standing(FIXTURES / fixture) is (Standing.RIVAL if run else Standing.NONE)


@pytest.fixture(scope="module")
def store():
    with s3_server() as found, pytest.MonkeyPatch.context() as patch:
        for name, value in found.environment.items():
            patch.setenv(name, value)
        yield found


@pytest.mark.slow
@pytest.mark.parametrize("is_versioned", [False, True], ids=["plain", "versioned"])
def test_a_clone_never_takes_a_bucket_from_a_running_owner(store, tmp_path, is_versioned):
    if is_versioned:
        setting = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        store.call("PUT", f"{BUCKET}?versioning", setting)
    url, folders = f"{store.url}/{is_versioned}", [tmp_path / name for name in ("production", "clone")]
    options = {"archive": url, "aof": "everysec", "environment": store.environment}
    with running_instance(data_dir=folders[0], **options) as production:
        assert not archived(production, "first")
        shutil.copytree(*folders)
        with running_instance(data_dir=folders[1], **options) as staging:
            assert f"named {production.name!r}" in archived(staging, "test")
            production.stop()
            assert archived(staging, "again")
    with running_instance(data_dir=folders[0], **options) as renamed:
        assert not archived(renamed, "second")
    with running_instance(data_dir=tmp_path / "check", restore=url, environment=store.environment) as check:
        assert sorted(execute(check, "KEYS", "*")) == [b"first", b"second"]

    root = Archive(url, retries=0)
    owner, rival = (Ownership(folder, renamed.name, run, 60) for run, folder in enumerate(folders, 1))
    assert owner.judge(root) is Right.OWNS
    owner.take(root)
    with pytest.raises(ArchiveError, match="belongs to other data"):
        rival.judge(root)
        owner.leave()
        rival.judge(root)
    for _ in range(5):
        owner.leave()
    versions = re.findall(
        r"<Version>.*?<Key>(.*?)</Key>", store.call("GET", f"{BUCKET}?versions").decode(), re.S
    )
    heartbeats = [name for name in versions if f"{is_versioned}/{FOLDER}/" in name]
    assert len(heartbeats) == len({*heartbeats}) > 5 * is_versioned and len(root.list(FOLDER)) == 1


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
            shutil.rmtree(tmp_path / "archive" / FOLDER)
        with running_instance(data_dir=tmp_path / "staging", restore=url, **options) as staging:
            assert f"named {production.name!r}" in archived(staging, "test")
        if not has_owner:
            production.start()
        assert not archived(production, "second")
    assert restored_keys(url, tmp_path / "check") == [b"first", b"second"]


@pytest.mark.slow
def test_deleting_the_heartbeats_gives_the_archive_back_to_a_stopped_instance(tmp_path):
    url = f"file://{tmp_path}/archive"
    options = {"archive": url, "aof": "everysec"}
    with running_instance(data_dir=tmp_path / "production", **options) as production:
        assert not archived(production, "first")
        production.stop()
        clone = shutil.copytree(tmp_path / "production", tmp_path / "clone")
        with running_instance(data_dir=clone, **options) as staging:
            assert not archived(staging, "test")
        assert f"delete {url}/{FOLDER}/" in archived(production.start(), "second")
        production.stop()
        shutil.rmtree(tmp_path / "archive" / FOLDER)
        assert not archived(production.start(), "third")
        wait_until(lambda: [*tmp_path.glob("archive/complete/*")])
    assert restored_keys(url, tmp_path / "check") == [b"first", b"second", b"third"]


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
    assert not (tmp_path / "archive/histories").exists()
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


def test_an_unreachable_store_is_reported_with_its_cause(monkeypatch):
    variables = {
        "ENDPOINT": f"http://127.0.0.1:{free_port()}",
        "ACCESS_KEY_ID": "a",
        "SECRET_ACCESS_KEY": "b",
    }
    for name, value in variables.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    with pytest.raises(ArchiveError, match=r"Connection refused$") as failure:
        read_heartbeats(Archive(f"s3://{BUCKET}/{'long/' * 60}name", retries=1))
    assert "retry_timeout" not in str(failure.value)
