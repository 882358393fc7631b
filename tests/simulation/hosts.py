"""Simulated hosts. Each has its own /dev/shm and clock, so instances on two of them can have the same name.

All their files are in one directory on tmpfs, where an fsync costs nothing. A reboot therefore loses only
what the keeper had not written; torn files are the subject of `tests/support/torn_disk.py`.
"""

import os
import secrets
import shutil
import sys
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

import posix_ipc

from shmcache.persistence import birth
from shmcache.protocol.shm import directory, regions, rounds
from shmcache.replication.node import Node
from shmcache.server.supervisor import regions as supervisor_regions
from tests.simulation.instance import UNIX_MS
from tests.simulation.network import Network, current

_READ_THE_CLOCK = "shmcache.persistence.", "shmcache.server.", "shmcache.protocol.shm."


class Host:
    def __init__(self, path, skew_ms):
        self.path, self.skew_ms = path, skew_ms
        self.shm, self.data_dir, self.lost_writes = path / "shm", path / "data", path / "lost"
        self.shm.mkdir(parents=True)

    def lose_memory(self):
        for path in self.shm.iterdir():
            path.unlink()


class Hosts(Network):
    def replace_system(self):
        self.root, self.host = Path(tempfile.mkdtemp(prefix="shmc-sim-", dir="/dev/shm")), None
        current.callback(shutil.rmtree, self.root)
        shm = {"SharedMemory": self._shm_open, "unlink_shared_memory": self._shm_unlink}
        self.patch(regions, posix_ipc=SimpleNamespace(**vars(posix_ipc) | shm))
        self.patch(regions, status_of=lambda name: os.lstat(f"{self.host.shm}{name}"))
        self.patch(directory, _SHM=self.root)
        self.patch(supervisor_regions, SHM=self.root)
        self.patch(secrets, token_bytes=self.random.randbytes)
        # The engine dates its regions by the real clock.
        self.patch(Node, created_ms=property(lambda _: self.host.created_ms))
        clock = SimpleNamespace(**vars(time))
        clock.time_ns = lambda: (UNIX_MS + self.t + self.host.skew_ms) * 1_000_000
        clock.time = lambda: clock.time_ns() / 1e9
        clock.gmtime = lambda at=None: time.gmtime(at or clock.time())
        clock.strftime = lambda form, at=None: time.strftime(form, at or clock.gmtime())
        self.slept_s, clock.sleep = 0.0, self._sleep
        clock.monotonic = lambda: self.t / 1000 + self.slept_s
        self._births, real_birth_ns = {}, birth.birth_ns

        def birth_ns(folder):
            real = real_birth_ns(folder), (folder / "snapshots").stat().st_ino
            return real[0] and self._births.setdefault(real, clock.time_ns() + len(self._births))

        self.patch(birth, birth_ns=birth_ns)
        self.patch(rounds, ROUND_LOOKS=1)
        for name, module in [*sys.modules.items()]:
            if name.startswith(_READ_THE_CLOCK) and vars(module).get("time") is time:
                self.patch(module, time=clock)

    def new_host(self, skew_ms=0):
        return Host(self.root / str(next(self.numbers)), skew_ms)

    def enter(self, host):
        """The product's code runs on this host from now on."""
        self.host = host
        directory._SHM = supervisor_regions.SHM = host.shm

    def _sleep(self, seconds):
        """Nothing else runs meanwhile, so a loop that polls can only time out."""
        self.slept_s += max(seconds, 0.01)

    def _shm_open(self, name, flags=0, mode=0o600, read_only=False):
        flags |= os.O_RDONLY if read_only else os.O_RDWR
        return SimpleNamespace(fd=os.open(f"{self.host.shm}{name}", flags, mode))

    def _shm_unlink(self, name):
        os.unlink(f"{self.host.shm}{name}")
