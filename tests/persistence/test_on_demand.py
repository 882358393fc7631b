"""Data on disk from the moment that somebody asks for it, by a Redis client or the command line, and CONFIG SET of the append-only file."""

import contextlib
import os
import signal
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import redis

from shmcache.config import load
from shmcache.errors import ShmcacheError
from shmcache.server.keeper.schedule import SnapshotTimes
from shmcache.server.supervisor.plan import keeper_settings, make_plan
from tests.persistence.calls import keeper_call
from tests.support.instance import RunningInstance, remove_objects, running_instance, wait_until
from tests.support.words import refused, shmcache


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """In memory: CONFIG SET gives the keeper five seconds, which a few fsyncs on a busy disk exceed."""
    with tempfile.TemporaryDirectory(prefix="shmc-", dir="/dev/shm") as folder:
        yield Path(folder)


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[RunningInstance]:
    """Started without `--data-dir`."""
    with running_instance(workers=2, resp="127.0.0.1:0", environment={"XDG_STATE_HOME": str(tmp_path)}) as found:
        yield found


@pytest.fixture
def client(instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=instance.resp_port, decode_responses=True) as found:
        yield found


def folder_of(client: redis.Redis) -> str:
    return str(client.config_get("dir")["dir"])


def wait_based(client: redis.Redis) -> None:
    """Until the append-only file leads on from a snapshot."""
    wait_until(lambda: not client.info("persistence")["aof_rewrite_in_progress"], 60, "the file has a base")


def keepers_policy(instance: RunningInstance) -> str:
    with contextlib.suppress(ShmcacheError):
        return str(keeper_call(instance, "status")["aof"]["policy"])
    return ""


def after_power_cut(instance: RunningInstance, folder: str, **options: Any) -> Any:
    """Memory is gone, only the disk is left: an instance that begins with it."""
    for pid in instance.child_pids():
        os.kill(pid, signal.SIGKILL)
    instance.kill()
    remove_objects(instance.name)
    return running_instance(workers=1, resp="127.0.0.1:0", data_dir=folder, **options)


@pytest.mark.slow
def test_a_snapshot_of_an_instance_without_a_folder(instance: RunningInstance, client: redis.Redis, tmp_path: Path) -> None:
    folder = folder_of(client)
    assert folder == str(tmp_path / "shmcache" / instance.name) and not os.path.exists(folder)
    client.mset({f"k{n}": n for n in range(100)})
    begun = int(time.time())
    assert client.save() and client.lastsave().timestamp() >= begun
    client.set("later", 1)
    assert client.bgsave() and client.bgrewriteaof()
    wait_until(lambda: not client.info("persistence")["rdb_bgsave_in_progress"], 60, "the second one is made")
    assert client.config_get("appendonly") == {"appendonly": "no"}
    with after_power_cut(instance, folder) as again, redis.Redis(port=again.resp_port) as reader:
        assert reader.dbsize() == 101


@pytest.mark.slow
def test_the_command_line_asks_for_it_too(instance: RunningInstance, client: redis.Redis) -> None:
    client.set("k", 1)
    refused(shmcache("snapshot", "list", instance.name), "has no persistence", code=2)
    assert b"1 keys" in shmcache("snapshot", "save", instance.name).stdout
    assert shmcache("snapshot", "list", instance.name).stdout


def test_a_folder_that_cannot_be_made(tmp_path: Path) -> None:
    (tmp_path / "shmcache").write_text("not a folder")
    with running_instance(resp="127.0.0.1:0", environment={"XDG_STATE_HOME": str(tmp_path)}) as instance, redis.Redis(port=instance.resp_port) as client:
        for _ in range(2):
            with pytest.raises(redis.ResponseError, match=r"cannot use the data directory .*--data-dir"):
                client.save()
        assert client.set("k", 1)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["always", pytest.param("everysec", marks=pytest.mark.alone)])
def test_an_append_only_file_from_now_on(instance: RunningInstance, client: redis.Redis, policy: str) -> None:
    client.set("before", 1)
    client.config_set("appendonly", "yes", "appendfsync", policy)
    assert (client.config_get("appendonly"), client.config_get("appendfsync")) == ({"appendonly": "yes"}, {"appendfsync": policy})
    wait_based(client)
    # Workers notice within a tick that writes wait from now on.
    time.sleep(0.3)
    for n in range(200):
        client.set(f"k{n}", n)
    if policy == "everysec":
        time.sleep(1.5)
    # Its successor has the policy, too.
    os.kill(keeper := instance.child_pid("keeper"), signal.SIGKILL)
    wait_until(lambda: set(instance.pids_of("keeper")) - {keeper}, 60, "there is a keeper again")
    # CONFIG GET answers without a keeper, too.
    assert wait_until(lambda: keepers_policy(instance), 60, "the keeper answers") == policy
    assert client.config_get("appendonly") == {"appendonly": "yes"}
    client.set("after", 1)
    if policy == "everysec":
        time.sleep(1.5)
    with after_power_cut(instance, folder_of(client), aof="everysec") as again, redis.Redis(port=again.resp_port) as reader:
        assert reader.dbsize() == 202


@pytest.mark.slow
def test_no_write_hangs_while_the_policy_changes(client: redis.Redis, instance: RunningInstance) -> None:
    """None waits for a sync that nobody makes any more, and what was answered under `always` is on the disk."""
    stop, slowest, written = threading.Event(), [0.0], [0]

    def write() -> None:
        with redis.Redis(port=instance.resp_port) as own:
            while not stop.is_set():
                begun = time.monotonic()
                assert own.incr("n") == written[0] + 1
                written[0] += 1
                slowest[0] = max(slowest[0], time.monotonic() - begun)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for policy in ("always", "everysec", "always", "no", "off", "always", "off", "always"):
            if policy == "off":
                client.config_set("appendonly", "no")
            else:
                client.config_set("appendonly", "yes", "appendfsync", policy)
                wait_based(client)
            time.sleep(0.3)
    finally:
        stop.set()
        writer.join()
    assert slowest[0] < 5
    with after_power_cut(instance, folder_of(client), aof="always") as again, redis.Redis(port=again.resp_port) as reader:
        assert int(reader.get("n")) == written[0]


def test_a_snapshot_that_failed_is_tried_again() -> None:
    config = load({}, environ={})
    settings = keeper_settings(config, make_plan(config, {0}, Path("/tmp/x"), -1, 1))
    times = SnapshotTimes(replace(settings, save_points=([0, 3],)), time.monotonic)
    times.records = 3
    now = time.monotonic()
    assert times.is_due(now)
    times.begun()
    times.records += 1
    assert not times.is_due(now)
    times.failed(now + 1)
    assert (times.records, times.is_due(now), times.is_due(now + 1)) == (4, False, True)


def test_save_points(client: redis.Redis) -> None:
    """A snapshot by itself, when there were as many writes and enough time has passed."""
    assert client.config_get("save") == {"save": ""}
    client.config_set("save", "3600 1 1 5")
    assert client.config_get("save") == {"save": "3600 1 1 5"}
    begun = client.lastsave()
    client.set("k", 1)
    time.sleep(2)
    assert client.lastsave() == begun
    for n in range(5):
        client.set("k", n)
    wait_until(lambda: client.lastsave() > begun, 60, "a snapshot is made")
    client.config_set("save", "")
    assert client.config_get("save") == {"save": ""}


def test_what_is_refused(client: redis.Redis) -> None:
    for name, value in (("appendonly", "maybe"), ("appendfsync", "never"), ("save", "900"), ("save", "0 1"), ("save", "a b")):
        with pytest.raises(redis.ResponseError, match="CONFIG SET failed"):
            client.config_set(name, value)
    # Without a file it is only remembered.
    client.config_set("appendfsync", "always")
    assert client.config_get("appendfsync") == {"appendfsync": "always"} and client.config_get("appendonly") == {"appendonly": "no"}
