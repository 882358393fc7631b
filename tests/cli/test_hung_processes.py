"""`stats`, `status` and `doctor` while processes of the instance hang."""

import json
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.instance import running_instance
from tests.support.signals import suspend
from tests.support.words import in_process, refused

pytestmark = pytest.mark.slow


@contextmanager
def hung(*pids: int) -> Iterator[None]:
    try:
        for pid in pids:
            suspend(pid)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_stats_waits_for_a_worker_until_its_timeout(capsys, way):
    """It prints no total that lacks a shard. A router gives up on a worker after a second."""
    with running_instance(workers=2) as instance, hung(pid := instance.worker_pid(1)):
        url = getattr(instance, way)
        refused(
            in_process(capsys, "stats", url, "--timeout", 1), "worker 1 did not answer within 1 s", code=2
        )
        waking = threading.Timer(1.5, os.kill, (pid, signal.SIGCONT))
        waking.start()
        done = in_process(capsys, "stats", url, "--timeout", 60, "--json")
        waking.join()
        assert [shard["shard"] for shard in json.loads(done.stdout)["shards"]] == [0, 1]


def test_status_and_doctor_name_a_silent_relay_and_keeper(capsys, tmp_path):
    with (
        running_instance(relay_listen="tcp://127.0.0.1:0") as primary,
        running_instance(replica_of=primary.tcp, data_dir=tmp_path, aof="everysec") as replica,
        hung(replica.child_pid("relay"), replica.child_pid("keeper")),
    ):
        found = json.loads(in_process(capsys, "status", replica.name, "--json").stdout)
        assert found["replication"]["error"] == "the relay does not answer"
        assert "does not answer" in found["backup_troubles"][0]
        checks = json.loads(in_process(capsys, "doctor", replica.name, "--json").stdout)["checks"]
        warnings = {check["name"] for check in checks if check["level"] == "warn"}
        assert {f"relay of {replica.name}", f"keeper of {replica.name}"} <= warnings
        for url in (replica.name, replica.tcp):
            assert in_process(capsys, "stats", url, "--timeout", 1).returncode == 0
