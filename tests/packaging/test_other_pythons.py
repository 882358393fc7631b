"""Pythons that were built without memfd and pidfd, as conda's."""

import fcntl
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from shmcache.protocol.connections import kernel
from shmcache.protocol.shm.anonymous import anonymous_region


@pytest.fixture(autouse=True)
def old_build(monkeypatch: pytest.MonkeyPatch):
    for module, name in ((os, "memfd_create"), (os, "pidfd_open"), (signal, "pidfd_send_signal")):
        monkeypatch.delattr(module, name, raising=False)


def test_constants_are_the_kernels():
    for name, value in vars(kernel).items():
        if name.startswith(("F_", "MFD_")):
            assert getattr(fcntl if name[0] == "F" else os, name, value) == value


def test_memory_is_made_and_sealed():
    with open(kernel.memfd_create("test", kernel.MFD_CLOEXEC | kernel.MFD_ALLOW_SEALING), "wb") as file:
        assert not os.get_inheritable(file.fileno())
        file.truncate(10)
        fcntl.fcntl(file, kernel.F_ADD_SEALS, kernel.F_SEAL_SHRINK)
        with pytest.raises(PermissionError):
            file.truncate(5)


def test_the_regions_of_a_cache_in_the_process_are_not_on_disk():
    with open(anonymous_region(), "rb") as file:
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:")


def test_a_process_is_signalled_until_it_is_gone():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        pidfd = kernel.pidfd_open(child.pid)
        try:
            kernel.pidfd_send_signal(pidfd, signal.SIGKILL)
            assert child.wait(60) == -signal.SIGKILL
            with pytest.raises(ProcessLookupError):
                kernel.pidfd_send_signal(pidfd, signal.SIGKILL)
        finally:
            os.close(pidfd)


def test_one_module_uses_what_may_be_missing():
    root = Path(__file__).resolve().parents[2]
    names = re.compile(r"\b(os|fcntl|signal)\.(memfd_|MFD_|pidfd_|F_OFD_|F_\w*SEAL)")
    sources = [path for folder in ("shmcache", "cli", "replication") for path in (root / folder).rglob("*.py")]
    assert [path.name for path in sources if names.search(path.read_text())] == ["kernel.py"]
