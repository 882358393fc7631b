"""A long start or stop shows its progress, and the timeouts around it follow that."""

import importlib
import json
import os
import signal
import time
from contextlib import suppress
from dataclasses import replace

import psutil
import pytest

import shmcache
from shmcache.cli.cluster import probes
from shmcache.cli.common.connection import start_process
from shmcache.errors import CacheTimeout, Unavailable
from shmcache.limits import PROGRESS_TIMEOUT_S
from shmcache.persistence.recovery import find_restore, load
from shmcache.protocol.shm.directory import even_slots
from shmcache.protocol.shm.progress import read_progress
from tests.progress.conftest import KEYS, await_estimate
from tests.replication.pairs import digests
from tests.support.instance import role_of, running_instance, wait_until
from tests.support.signals import suspend
from tests.support.words import in_process, refused

pytestmark = pytest.mark.slow
stopping = importlib.import_module("shmcache.server.supervisor.stop")
EXTEND = f"EXTEND_TIMEOUT_USEC={PROGRESS_TIMEOUT_S * 10**6}\nSTATUS="


def test_a_restore_keeps_its_time_only_while_it_advances(slowed, capsys, monkeypatch):
    def probe(kind):
        return in_process(capsys, "cluster", "probe", kind, "--name", slowed.name)

    with shmcache.connect(slowed.instance.url) as client:
        client.save()
    slowed.restart(cold=True)
    await_estimate(slowed.name, "restore")
    slowed.hold.touch()
    (shown,) = json.loads(in_process(capsys, "status", slowed.name, "--json").stdout)["progress"]
    assert shown["operation"] == "restore" and 0 < shown["fraction"] < 1 and shown["seconds_left"] > 0
    assert b"\n  restore: " in in_process(capsys, "status", slowed.name).stdout
    assert probe("live").stdout.startswith(b"live: starting (restore: ")
    refused(probe("ready"), "not ready: restore: ")
    with pytest.raises(Unavailable, match=r"is not ready \(restore: "):
        start_process(slowed.name, "keeper", 0)

    wait_until(lambda: read_progress(slowed.name).idle_s >= 2)
    assert any(message.startswith(EXTEND + "restore: ") for message in slowed.notifications())
    monkeypatch.setattr(probes, "PROGRESS_TIMEOUT_S", 3)
    wait_until(lambda: read_progress(slowed.name).idle_s >= 3)
    refused(probe("live"), "the start is stuck")
    assert slowed.notifications() == []

    slowed.hurry()
    assert f"{KEYS} keys" in slowed.await_ready()
    assert read_progress(slowed.name) is None
    assert probe("live").stdout == b"live\n"
    lines = map(json.loads, slowed.instance.log().splitlines())
    assert any(line.get("operation") == "restore" and line["event"].endswith(" left") for line in lines)


def test_a_supervisor_that_moves_the_data_is_live_until_it_is_killed(slowed, capsys):
    probe = "cluster", "probe", "live", "--name", slowed.name
    slowed.restart(workers=3)
    assert 0 < await_estimate(slowed.name, "resharding").fraction < 1
    slowed.hold.touch()
    assert in_process(capsys, *probe).stdout.startswith(b"live: starting (resharding: ")
    assert slowed.notifications()[0].startswith(EXTEND + "resharding: ")
    slowed.instance.kill()
    assert read_progress(slowed.name) is None
    assert in_process(capsys, *probe).returncode != 0


def test_segments_after_the_recovery_point_count_as_progress(tmp_path):
    with (
        running_instance(data_dir=tmp_path, aof="always") as instance,
        shmcache.connect(instance.url) as client,
    ):
        client.set("key", "value")
    applied, shares = [], []
    restore = replace(find_restore(tmp_path), until_ms=1)
    load(
        restore,
        0,
        1,
        even_slots(1),
        applied.append,
        None,
        lambda at: shares.append(at.read_bytes / at.total_bytes),
    )
    assert applied == [] and shares[-1:] == [1]


def test_stop_gives_up_without_progress(monkeypatch):
    monkeypatch.setattr(stopping, "STOP_TIMEOUT_S", 0.2)
    with running_instance() as instance:
        suspend(instance.pid)
        began = time.monotonic()
        try:
            with pytest.raises(CacheTimeout, match=r"no progress for 0\.2 s"):
                stopping.stop(instance.name)
        finally:
            os.kill(instance.pid, signal.SIGCONT)
        assert time.monotonic() - began < 10


@pytest.mark.parametrize("victims", ["worker", "all"])
def test_a_kill_during_a_restore_loses_nothing(slowed, victims):
    """A load writes no log, so no worker may continue with the regions that it left."""
    instance = slowed.instance
    with shmcache.connect(instance.url) as client:
        client.save()
    before = digests(instance)
    slowed.restart(cold=True)
    await_estimate(slowed.name, "restore")
    slowed.hold.touch()
    supervisor = psutil.Process(instance.process.pid)
    worker, *_ = wait_until(lambda: [one for one in supervisor.children() if role_of(one.pid) == "worker"])
    children = supervisor.children()
    for process in [worker] if victims == "worker" else [supervisor, *children]:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    slowed.hurry()
    if victims == "worker":
        slowed.await_ready()
    else:
        instance.stop()
        instance.start()
    assert digests(instance) == before
