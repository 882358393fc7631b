"""The CPU time and the private memory of a server's processes."""

import contextlib
import re
import threading
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Final

import psutil

from ..common.launcher import Process
from ..common.timing import cpu_time_ns

_SAMPLE_S: Final = 0.02


@dataclass(frozen=True, slots=True)
class Cpu:
    """Seconds of one server, by how they would spread over more cores."""

    serial: float = 0.0
    """The main thread of each process that is no worker, and child processes that have ended."""
    threads: float = 0.0
    """The other threads of those processes."""
    workers: float = 0.0

    @property
    def total(self) -> float:
        return self.serial + self.threads + self.workers

    def __sub__(self, other: "Cpu") -> "Cpu":
        return Cpu(*(max(0.0, a - b) for a, b in zip(astuple(self), astuple(other), strict=True)))


def role_of(process: psutil.Process) -> str:
    """From a title such as `shmcache NAME: worker 3`."""
    return " ".join(process.cmdline()).partition(": ")[2].partition(" ")[0]


def cpu_of(server: Process) -> Cpu:
    """Since its start."""
    serial = threads = workers = 0.0
    for process in server.processes():
        with contextlib.suppress(psutil.NoSuchProcess):
            times, seconds = process.cpu_times(), cpu_time_ns(process.pid) / 1e9
            serial += times.children_user + times.children_system
            if role_of(process) == "worker":
                workers += seconds
            else:
                main = next(one for one in process.threads() if one.id == process.pid)
                main_s = min(seconds, main.user_time + main.system_time)
                serial, threads = serial + main_s, threads + seconds - main_s
    return Cpu(serial, threads, workers)


def private_bytes(pid: int) -> int:
    found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) << 10 if found else 0


@contextlib.contextmanager
def memory_growth(role: str, servers: tuple[Process, ...], every_s: float = _SAMPLE_S) -> Iterator[list[int]]:
    """By how many bytes the private memory of each server's process in that role grew at most."""
    pids = [one.pid for server in servers for one in server.processes() if role_of(one) == role]
    before, growth, done = [private_bytes(pid) for pid in pids], [0] * len(pids), threading.Event()

    def watch() -> None:
        # A process that ends makes the operation fail, which has the better message.
        with contextlib.suppress(OSError):
            while pids and not done.wait(every_s):
                for at, pid in enumerate(pids):
                    growth[at] = max(growth[at], private_bytes(pid) - before[at])

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield growth
    finally:
        done.set()
        thread.join()
