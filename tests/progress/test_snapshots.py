"""A slow snapshot shows its progress, and those who wait for it follow that."""

import importlib
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from shmcache.cli.common import progress
from shmcache.cli.common.connection import start_process
from shmcache.cli.common.folder import keeper_call
from shmcache.cli.snapshot import command
from shmcache.protocol.shm.progress import read_progress
from tests.progress.conftest import KEYS, await_estimate
from tests.support.instance import role_of, wait_until
from tests.support.ports import free_port
from tests.support.words import in_process, refused

pytestmark = pytest.mark.slow


def test_save_and_stop_outlast_their_timeouts_while_the_snapshot_advances(slowed, capsys, monkeypatch):
    port = free_port()
    slowed.instance.environment |= {"PROGRESS_TIMEOUT_S": "2", "PROGRESS_PAUSE_S": "0.15"}
    slowed.restart(resp=f"127.0.0.1:{port}")
    slowed.await_ready()
    with (
        ThreadPoolExecutor() as pool,
        shmcache.connect(slowed.instance.url) as own,
        redis.Redis(port=port, retry=None, socket_timeout=60) as other,
    ):
        saves = [pool.submit(own.save), pool.submit(other.save)]
        await_estimate(slowed.name, "snapshot")
        # INFO shows no progress if the keeper answers late.
        info = wait_until(lambda: (found := other.info("persistence"))["current_fork_perc"] and found)
        assert 0 < info["current_fork_perc"] < 100 and 0 < info["current_save_keys_processed"] < KEYS
        assert b"\n  snapshot: " in in_process(capsys, "status", slowed.name).stdout
        assert [save.result() for save in saves] == [True, True]
        assert read_progress(slowed.name) is None

        slowed.hold.touch()
        stuck = pool.submit(own.save)
        monkeypatch.setattr(command, "PROGRESS_TIMEOUT_S", 0.3)
        refused(in_process(capsys, "snapshot", "save", slowed.name), "has made no progress", code=2)
        with pytest.raises(shmcache.ShmcacheError, match="has made no progress"):
            stuck.result(30)

    slowed.hold.unlink()
    wait_until(lambda: read_progress(slowed.name).fraction)
    monkeypatch.setattr(importlib.import_module("shmcache.server.supervisor.stop"), "STOP_TIMEOUT_S", 2)
    monkeypatch.setattr(progress, "PROGRESS_LINE_S", 0.1)
    done = in_process(capsys, "stop", slowed.name)
    assert done.returncode == 0, done
    assert re.search(rb"^snapshot: \d+ %, 0:00:\d\d left$", done.stderr, re.M)
    assert any(re.match(r"EXTEND_TIMEOUT_USEC=\d+\nSTATUS=snapshot: ", one) for one in slowed.notifications())


def test_save_says_that_the_keeper_was_restarted(slowed, capsys, monkeypatch):
    def keepers():
        return {pid for pid in slowed.instance.child_pids() if role_of(pid) == "keeper"}

    def call_and_kill(name, call, *given, **named):
        reply = keeper_call(name, call, *given, **named)
        if call == "save":
            (pid,) = keepers()
            os.kill(pid, signal.SIGKILL)
            wait_until(lambda: keepers() - {pid})
            start_process(name, "keeper", 30)
        return reply

    slowed.restart()
    slowed.await_ready()
    slowed.hold.touch()
    monkeypatch.setattr(command, "keeper_call", call_and_kill)
    done = in_process(capsys, "snapshot", "save", slowed.name)
    refused(done, "failed: the keeper process was restarted")
