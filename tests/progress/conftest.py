"""An instance with data, whose long operations a test can slow down and hold (hooks/sitecustomize.py)."""

import os
import socket
from pathlib import Path

import pytest

import shmcache
from shmcache.protocol.shm.progress import read_progress
from tests.support.instance import instance_folder, wait_until

KEYS = 400


def await_estimate(name, operation):
    def estimate():
        found = read_progress(name)
        return found and found.operation == operation and found.seconds_left and found

    return wait_until(estimate, 60, f"an estimate for the {operation}")


class Slowed:
    def __init__(self, instance, manager):
        self.instance, self.name, self._manager = instance, instance.name, manager
        self.hold = instance.folder / "hold"

    def restart(self, **changes):
        """Start it again, slowly. It does not wait for the ready line."""
        self.instance.stop()
        self.instance.environment |= {
            "PYTHONPATH": str(Path(__file__).with_name("hooks")),
            "PROGRESS_HOLD": str(self.hold),
            "NOTIFY_SOCKET": f"@{self.name}",
        }
        self.instance.process = self.instance.launch(**self.instance.options | changes)

    def hurry(self):
        """Continue at full speed."""
        self.hold.with_suffix(".over").touch()
        self.hold.unlink(missing_ok=True)

    def await_ready(self):
        line = self.instance.process.stdout.readline()
        assert "ready" in line, self.instance.log()
        return line

    def notifications(self):
        """What systemd has received since the previous call."""
        found = []
        while True:
            try:
                found.append(self._manager.recv(4096, socket.MSG_DONTWAIT).decode())
            except BlockingIOError:
                return found


@pytest.fixture
def slowed(tmp_path):
    options = {"workers": 2, "memory": "128MB", "data_dir": tmp_path, "aof": "off", "ephemeral": False}
    with instance_folder(**options) as instance, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{instance.name}")
        instance.start()
        with shmcache.connect(instance.url) as client:
            for number in range(KEYS):
                client.set(f"key:{number}", os.urandom(100_000))
        found = Slowed(instance, manager)
        yield found
        found.hurry()
