"""The archive's promises: nothing of others is overwritten, what is "archived" stays, any size fits, and nobody is asked who was not named."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

import shmcache
from shmcache.errors import ConfigError
from shmcache.limits import ARCHIVE_CLAIM_S, ARCHIVE_PARTS_MAX
from shmcache.persistence import archiving
from shmcache.persistence.archive import Archive, part_bytes
from shmcache.persistence.archiving import Archiver, Wanted
from shmcache.persistence.credentials import check_credentials
from shmcache.persistence.segments import segment_numbers
from tests.persistence.calls import keeper_call, refusal
from tests.support.instance import running_instance, wait_until
from tests.support.object_store import s3_server


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """The data of two instances: a snapshot and the log around it."""
    found = []
    for name in ("one", "two"):
        folder = tmp_path_factory.mktemp(name)
        with running_instance(data_dir=str(folder), aof="everysec", ephemeral=False) as instance, shmcache.connect(instance.url) as client:
            client.set("whose", name)
            keeper_call(instance, "save")
            client.set("later", name)
            instance.stop()
        found.append(folder)
    return found


@pytest.fixture(scope="module", params=["file", "s3"])
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if request.param == "file":
        yield f"file://{tmp_path_factory.mktemp('store')}"
        return
    with s3_server() as store, pytest.MonkeyPatch.context() as patch:
        for name, value in store.environment.items():
            patch.setenv(name, value)
        yield store.url


def archiver(folder: Path, url: str) -> Archiver:
    return Archiver(folder, url, keep=3, verify=False, log=structlog.get_logger())


def wanted(folder: Path) -> Wanted:
    return Wanted(tuple(segment_numbers(folder)), (1,))


def contents(url: str) -> dict[str, bytes]:
    archive = Archive(url, retries=0)
    return {name: archive.read(name) for name in archive.list()}


@pytest.mark.slow_after_first
def test_two_that_begin_at_the_same_time(folders: list[Path], url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both see an empty archive. The one that comes second changes nothing, and says why."""
    options = {"keep": 3, "verify": False, "log": structlog.get_logger()}
    first, second = (Archiver(folder, f"{url}/race", instance=folder.name, **options) for folder in folders)
    create = Archive.create

    def create_late(self: Archive, name: str, data: bytes) -> bool:
        if folders[1].name.encode() in data and not first.status()["snapshot"]:
            first.offer(wanted(folders[0]))
            wait_until(lambda: first.status()["snapshot"] == 1 and first.status()["state"] == "idle", 60)
        return create(self, name, data)

    monkeypatch.setattr(Archive, "create", create_late)
    second.offer(wanted(folders[1]))
    assert "belongs to other data" in wait_until(lambda: second.status()["last_error"], 60)
    for each in (first, second):
        each.stop(60)
    found = {name: data for name, data in contents(f"{url}/race").items() if not name.startswith("owners/")}
    assert "snapshots/0000000001/manifest.json" in found
    assert {name: (folders[0] / name).read_bytes() for name in found} == found


@pytest.mark.slow_after_first
def test_who_never_finished_is_not_waited_for(folders: list[Path], url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """What somebody claimed long ago and did not send can be sent by others."""
    Archive(f"{url}/left", retries=0, create=True).put("snapshots/0000000001/manifest.json.claim", b"somebody")
    one = archiver(folders[0], f"{url}/left")
    one.offer(wanted(folders[0]))
    wait_until(lambda: "belongs to other data" in one.status()["last_error"], 60)
    monkeypatch.setattr(archiving, "ARCHIVE_CLAIM_S", -ARCHIVE_CLAIM_S)
    wait_until(lambda: one.status()["snapshot"] == 1, 30)
    one.stop(60)


def test_a_folder_is_synced_before_anything_counts_as_archived(folders: list[Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The files, and every folder that was made for them."""
    fsync, synced = os.fsync, set()

    def noted(fd: int) -> None:
        synced.add(os.readlink(f"/proc/self/fd/{fd}"))
        fsync(fd)

    monkeypatch.setattr(os, "fsync", noted)
    store = tmp_path / "new" / "store"
    one = archiver(folders[0], f"file://{store}")
    one.offer(wanted(folders[0]))
    wait_until(lambda: one.status()["snapshot"] == 1, 60)
    there = {str(path) for path in store.rglob("*")}
    one.stop(60)
    assert len(there) >= 6
    assert there | {str(store), str(store.parent), str(tmp_path)} <= synced


@pytest.mark.parametrize("size", [0, 1, 8 << 20, 78 << 30, (8 << 20) * ARCHIVE_PARTS_MAX, (8 << 20) * ARCHIVE_PARTS_MAX + 1, 200 << 30, 5 << 40])
def test_parts_grow_with_the_file(size: int) -> None:
    """A store takes 10,000 of them, of 5 GB at most."""
    assert -(-size // part_bytes(size)) <= ARCHIVE_PARTS_MAX
    assert 8 << 20 <= part_bytes(size) <= 5 << 30


@pytest.mark.parametrize("url", ["s3://bucket/x", "gs://bucket/x", "az://container/x"])
def test_without_credentials(url: str) -> None:
    """The cause and the remedy, and no question to the cloud's metadata address: that is only asked if a variable names it."""
    with pytest.raises(ConfigError, match=r"no credentials found: set [A-Z_]+.*; or, .* [A-Z_]+ to "):
        check_credentials(url, {})


@pytest.mark.parametrize(
    ("url", "environment", "enough"),
    [
        ("s3://b", {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}, True),
        ("s3://b", {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, False),
        ("s3://b", {"AWS_SKIP_SIGNATURE": "true"}, True),
        ("s3://b", {"AWS_SKIP_SIGNATURE": "false"}, False),
        ("s3://b", {"AWS_METADATA_ENDPOINT": "http://127.0.0.1:1"}, True),
        ("s3://b", {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1:1"}, False),
        ("gs://b", {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}, False),
        ("az://b", {"AZURE_CLIENT_ID": "a", "AZURE_TENANT_ID": "b"}, False),
        ("az://b", {"AZURE_CLIENT_ID": "a", "AZURE_TENANT_ID": "b", "AZURE_CLIENT_SECRET": "c"}, True),
        ("file:///x", {}, True),
    ],
)
def test_what_are_credentials(url: str, environment: dict[str, str], enough: bool) -> None:
    if enough:
        return check_credentials(url, environment)
    with pytest.raises(ConfigError):
        check_credentials(url, environment)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("option", ["archive", "restore"])
def test_a_start_without_credentials(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: str) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with running_instance() as instance:
        instance.stop()
        assert "set AWS_ACCESS_KEY_ID" in refusal(instance, data_dir=str(tmp_path), **{option: "s3://bucket/x"})
