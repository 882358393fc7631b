"""Starts, watches and ends the processes of a benchmark: its instances, peers and sources of load."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import ClassVar, Final, Self

import psutil

from shmcache.errors import ShmcacheError, Unavailable

HOST: Final = "127.0.0.1"
WAIT_S_MAX: Final = 120.0
OPERATION_S_MAX: Final = 3600.0
"""For an operation on all data of a large server."""


class PeerMissing(Exception):
    """The peer is not installed; the text says what is missing."""


def program(name: str) -> str:
    if (path := shutil.which(name)) is None:
        raise PeerMissing(f"{name} is not installed")
    return path


def free_port() -> int:
    """A port that nothing listens at just now. It is also free in a new network namespace.

    A closed connection stays on it in TIME_WAIT. So for a minute the kernel does not choose it again, while a
    server with SO_REUSEADDR can bind it.
    """
    with socket.create_server((HOST, 0)) as probe, socket.create_connection(probe.getsockname()):
        probe.accept()[0].close()
        return int(probe.getsockname()[1])


def wait_for[Found](
    what: str, find: Callable[[], Found | None], pause_s: float = 0.02, timeout_s: float = WAIT_S_MAX
) -> Found:
    """The first true result of `find`. Raises Unavailable."""
    until = time.monotonic() + timeout_s
    while not (found := find()):
        if time.monotonic() > until:
            raise Unavailable(f"the benchmark has waited {timeout_s:g} s for {what}")
        time.sleep(pause_s)
    return found


def _runs(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    return False


@contextlib.contextmanager
def one_interrupt() -> Iterator[None]:
    """SIGTERM and SIGHUP act like Ctrl-C, and further signals do not interrupt the clean-up."""
    numbers = signal.SIGINT, signal.SIGTERM, signal.SIGHUP

    def interrupt(*_: object) -> None:
        for number in before:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    before = {one: handler for one in numbers if (handler := signal.getsignal(one)) != signal.SIG_IGN}
    for number in before:
        signal.signal(number, interrupt)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


class Process:
    """A program that runs during a `with` block, in which it can be ended and started again."""

    START_S_MAX: ClassVar[float] = 900.0
    START_ERROR: ClassVar[type[Exception]] = Unavailable

    def __init__(self, *command: str, kill: bool = False, own_session: bool = False) -> None:
        """With `kill`, it ends by SIGKILL instead of SIGTERM, which also works when it is frozen."""
        self.command, self._own_session = command, own_session
        self._end_signal = signal.SIGKILL if kill else signal.SIGTERM
        self._popen: subprocess.Popen[bytes] | None = None
        self._start_bytes = 0

    def __enter__(self) -> Self:
        self._log = tempfile.TemporaryFile("a+b")
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with self._log:
            self.end()

    def is_ready(self) -> bool:
        return True

    def start(self) -> float:
        """Returns the seconds until it is ready. Raises START_ERROR with the end of its output."""
        self._start_bytes, began = os.fstat(self._log.fileno()).st_size, time.perf_counter()
        self._popen = subprocess.Popen(
            self.command,
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=self._log,
            start_new_session=self._own_session,
        )
        while not self.is_ready():
            if self.has_exited() or time.perf_counter() - began > self.START_S_MAX:
                tail = self.output().strip().rpartition("\n")[2]
                raise self.START_ERROR(f"{self} did not start: {tail}")
            time.sleep(0.002)
        return time.perf_counter() - began

    def __str__(self) -> str:
        return self.command[0]

    @property
    def pid(self) -> int:
        assert self._popen is not None
        return self._popen.pid

    def has_exited(self) -> bool:
        return self._popen is None or self._popen.poll() is not None

    def output(self, *, of_all_starts: bool = False) -> str:
        """Its stdout and stderr since the latest start."""
        fd, at = self._log.fileno(), 0 if of_all_starts else self._start_bytes
        return os.pread(fd, os.fstat(fd).st_size - at, at).decode(errors="replace")

    def processes(self) -> list[psutil.Process]:
        """Itself and its descendants."""
        if self.has_exited():
            return []
        root = psutil.Process(self.pid)
        return [root, *root.children(recursive=True)]

    def freeze(self) -> None:
        """Like a dead host, it closes no connection."""
        for process in self.processes():
            process.suspend()

    def end(self, number: signal.Signals | None = None) -> None:
        """A program in its own session also ends with all its descendants, such as Redis' forked child."""
        descendants = self.processes()[1:] if self._own_session else []
        popen, self._popen = self._popen, None
        if popen is None:
            return
        popen.send_signal(number or self._end_signal)
        try:
            popen.wait(WAIT_S_MAX)
        except subprocess.TimeoutExpired:
            popen.kill()
            popen.wait()
            raise ShmcacheError(f"{self} (pid {popen.pid}) did not stop and was killed") from None
        finally:
            for process in descendants:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
            wait_for(f"the processes of {self} to end", lambda: not any(map(_runs, descendants)))
