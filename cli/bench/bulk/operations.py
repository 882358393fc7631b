"""Takes one kind of server through the operations, all with the data of one fill."""

import contextlib
import itertools
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, Self

import psutil

from ..common.cores import on_cores
from ..common.dataset import Dataset, require_memory
from ..common.launcher import OPERATION_S_MAX, Process, wait_for
from ..common.timing import Percentiles, percentiles, without_garbage_collection
from .usage import Cpu, cpu_of, memory_growth

CALM_S = 3.0
EMPTY_STARTS = 2
"""The fastest one counts."""
_PROBE_S_MAX: Final = 20.0
_PROBE_PAUSE_S: Final = 0.001
_POLL_S: Final = 0.02
_SECONDS_MIN: Final = 0.001


@dataclass(frozen=True, slots=True)
class Cost:
    """Of one operation."""

    seconds: float
    ends: tuple[Cpu, ...]
    """Of the server; in a full sync, of the primary and of the replica."""
    moved_bytes: int
    """The size of the files, or the traffic."""
    extra_bytes: tuple[int, ...] = ()
    """The peak growth of the private memory of shmcache's keeper, or of its two relays."""
    start_s: float = 0.0
    """The start of an empty server, which was subtracted."""

    @property
    def cpu_s(self) -> float:
        return max(_SECONDS_MIN, sum(end.total for end in self.ends))


class Run:
    """A server in a temporary directory. `replay` comes first, and `restore` after a `snapshot`.

    Each operation checks the data that it has produced, and raises WrongData.
    """

    server: Any
    """The running `Ours` or `Peer`."""

    def __init__(self, title: str, new: Callable[..., Any], data: Dataset, parent: Path | None) -> None:
        """`new` makes a server from a directory and the data."""
        self._title, self._new, self._data, self._parent = title, new, data, parent
        self._running = contextlib.ExitStack()

    def __enter__(self) -> Self:
        self._root = Path(tempfile.mkdtemp(prefix="shmcache-bench-", dir=self._parent))
        self._folder = self._root / "primary"
        self._folder.mkdir()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._running.close()
        finally:
            shutil.rmtree(self._root)

    def replay(self) -> Cost:
        """Write an AOF with a SET for each key, and start the server from it."""
        self._new(self._folder, self._data).write_aof()
        cost = self._load("the AOF replay", aof=True)
        self.server.drop_aof()
        return cost

    def snapshot(self) -> Cost:
        cost = _measure("keeper", (self.server,), self.server.save)
        return replace(cost, moved_bytes=self.server.snapshot_bytes())

    def restore(self, **options: Any) -> Cost:
        return replace(self._load("the restore", **options), moved_bytes=self.server.snapshot_bytes())

    def sync(self) -> Cost:
        """To an empty replica, without other load. Raises NoMemory."""
        with self._replica() as replica:

            def follow() -> None:
                with replica.following(self.server) as has_ended:
                    wait_for("the full sync", has_ended, _POLL_S, OPERATION_S_MAX)

            before = _loopback_bytes()
            cost = _measure("relay", (self.server, replica), follow)
            cost = replace(cost, moved_bytes=_loopback_bytes() - before)
            self._data.check(replica.client, f"the replica of {self._title}")
            return cost

    def latency(self) -> tuple[Percentiles, Percentiles]:
        """SETs before and during another full sync, whose replica has its own cores. Raises NoMemory."""
        cores = sorted(os.sched_getaffinity(0))
        here, there = cores[: max(1, len(cores) // 2)], cores[len(cores) // 2 :]
        with (
            self._replica() as replica,
            _pinned(self.server, here),
            _pinned(replica, there),
            on_cores(here),
        ):
            calm = self._sets(CALM_S, lambda: False)
            with replica.following(self.server) as has_ended:
                return calm, self._sets(_PROBE_S_MAX, has_ended)

    def _sets(self, seconds: float, has_ended: Callable[[], bool]) -> Percentiles:
        """They write the values that the keys have. Another thread asks whether the sync has ended."""
        until, times, client = time.monotonic() + seconds, [], self.server.client
        with ThreadPoolExecutor(1) as pool, without_garbage_collection():
            try:
                watch = pool.submit(
                    wait_for, "the SETs", lambda: time.monotonic() > until or has_ended(), 5 * _POLL_S
                )
                for key, value in itertools.cycle(self._data.sample.items()):
                    began = time.perf_counter_ns()
                    client.set(key, value)
                    times.append(time.perf_counter_ns() - began)
                    if watch.done():
                        break
                    time.sleep(_PROBE_PAUSE_S)
            finally:
                until = 0
        watch.result()
        return percentiles(times)

    @contextlib.contextmanager
    def _empty_folder(self) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(prefix="", dir=self._root) as parent:
            (folder := Path(parent, "empty")).mkdir()
            yield folder

    @contextlib.contextmanager
    def _replica(self) -> Iterator[Any]:
        require_memory(self.server.memory_bytes(), "a replica")
        with self._empty_folder() as folder, self.server.new_replica(folder) as replica:
            yield replica

    def _start(self, folder: Path, **options: Any) -> tuple[float, Cpu]:
        self._running.close()
        self.server, began = self._new(folder, self._data, **options), time.perf_counter()
        self._running.enter_context(self.server)
        return time.perf_counter() - began, cpu_of(self.server)

    def _empty_start(self, **options: Any) -> tuple[float, Cpu]:
        with self._empty_folder() as folder, self._running:
            return self._start(folder, **options)

    def _load(self, what: str, **options: Any) -> Cost:
        """Start from the files, with a cold page cache."""
        empty_s, empty_cpu = min(
            (self._empty_start(**options) for _ in range(EMPTY_STARTS)), key=lambda one: one[0]
        )
        file_bytes = _drop_from_page_cache(self._folder)
        seconds, cpu = self._start(self._folder, **options)
        self._data.check(self.server.client, f"after {what}, {self._title}")
        return Cost(max(_SECONDS_MIN, seconds - empty_s), (cpu - empty_cpu,), file_bytes, start_s=empty_s)


def _measure(role: str, servers: tuple[Process, ...], operation: Callable[[], None]) -> Cost:
    with memory_growth(role, servers) as growth:
        before, began = [cpu_of(server) for server in servers], time.perf_counter()
        operation()
        seconds = time.perf_counter() - began
    ends = tuple(cpu_of(server) - earlier for server, earlier in zip(servers, before, strict=True))
    return Cost(seconds, ends, 0, tuple(growth))


@contextlib.contextmanager
def _pinned(server: Process, cores: list[int]) -> Iterator[None]:
    """Only after its start, so that the server has its default number of workers."""

    def pin(to: list[int] | set[int]) -> None:
        for process in server.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                for thread in process.threads():
                    with contextlib.suppress(ProcessLookupError):
                        os.sched_setaffinity(thread.id, to)

    before = os.sched_getaffinity(server.pid)
    pin(cores)
    try:
        yield
    finally:
        pin(before)


def _loopback_bytes() -> int:
    return int(psutil.net_io_counters(pernic=True)["lo"].bytes_sent)


def _drop_from_page_cache(folder: Path) -> int:
    """Returns the size of the files."""
    paths = [path for path in folder.rglob("*") if path.is_file()]
    for path in paths:
        with path.open("rb") as file:
            os.fsync(file.fileno())  # dirty pages would stay
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return sum(path.stat().st_size for path in paths)
