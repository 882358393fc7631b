"""shmcache, Redis and Valkey side by side: their servers, their CPU time, and rounds that alternate."""

import contextlib
import socket
import statistics
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

import psutil

from . import temporary
from .launcher import HOST, PeerMissing, Process, free_port, program
from .peers import redis_server
from .results import Row
from .timing import cpu_time_ns
from .turns import ratio, void

OURS: Final = "shmcache"
EARLIER: Final = "earlier shmcache"
MEMCACHED: Final = "memcached"
PEERS: Final = ("redis-server", "valkey-server")
REPLY_S_MAX: Final = 30.0


class RunFailed(Exception):
    """A server answered with an error or not in time, or a load generator failed."""


@dataclass(frozen=True, slots=True)
class Server:
    name: str
    port: int
    url: str
    """The fastest address for a Python client: shared memory or a Unix socket."""
    process: psutil.Process

    def client(self, db: int = 0) -> Any:
        import redis

        return redis.Redis(HOST, self.port, db, socket_timeout=REPLY_S_MAX)

    def cpu_meter(self) -> Callable[[], float]:
        """Returns a function that gives the CPU microseconds of all the server's processes since now."""
        processes = (self.process, *self.process.children(recursive=True))

        def total_ns() -> int:
            try:
                return sum(cpu_time_ns(process.pid) for process in processes)
            except OSError:
                raise RunFailed(f"a process of {self.name} ended") from None

        before = total_ns()
        return lambda: (total_ns() - before) / 1000


@dataclass(frozen=True, slots=True)
class Sample:
    """One round on one server."""

    value: float
    cpu_us: float
    """Server CPU time per request."""
    p99_us: float | None = None


Samples = dict[str, list[Sample]]
"""By the server's name."""


class _Memcached(Process):
    def is_ready(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, int(self.command[-1]))) == 0


@contextlib.contextmanager
def server(name: str, earlier: str = "", /, **options: Any) -> Iterator[Server]:
    """`earlier` is the Python of EARLIER. Of shmcache's `options`, the other peers take only `memory`."""
    port = free_port()
    if name in PEERS:
        with redis_server(HOST, name=name) as peer:
            if "memory" in options:
                peer.client.config_set("maxmemory", options["memory"], "maxmemory-policy", "allkeys-lru")
            yield Server(name, peer.port, f"unix://{peer.path}", psutil.Process(peer.pid))
    elif name == MEMCACHED:
        words = f"-u root -m {options['memory'] >> 20} -l {HOST} -p {port}".split()
        with _Memcached(program(name), *words, kill=True) as process:
            yield Server(name, port, "", psutil.Process(process.pid))
    else:
        python, label = (sys.executable, "") if name == OURS else (program(earlier), "-earlier")
        with temporary.instance((), python, label, resp=f"{HOST}:{port}", **options) as instance:
            supervisor = psutil.Process(temporary.snapshot_of(instance).supervisor_pid)
            yield Server(name, port, f"shm://{instance}", supervisor)


@contextlib.contextmanager
def servers(**options: str) -> Iterator[tuple[list[Server], dict[str, str]]]:
    """Starts shmcache with `options`, then the peers. Also gives the reason for each missing peer."""
    with contextlib.ExitStack() as running:
        started, absent = [], {}
        for name in (OURS, *PEERS):
            try:
                started.append(running.enter_context(server(name, **options)))
            except PeerMissing as reason:
                absent[name] = str(reason)
        yield started, absent


def alternate(among: list[Server], rounds: int, measure: Callable[[Server], Sample]) -> Samples:
    """Reverses the order in each round, so that a drift of the machine affects all servers."""
    samples: Samples = {server.name: [] for server in among}
    for turn in range(rounds):
        for server in among[:: -1 if turn % 2 else 1]:
            samples[server.name].append(measure(server))
    return samples


def median(samples: list[Sample], field: str = "value") -> float | None:
    values = [getattr(sample, field) for sample in samples]
    return None if not values or None in values else round(float(statistics.median(values)), 3)


def compare(work: str, unit: str, target: str, samples: Samples, by_cpu: bool = False) -> list[Row]:
    """One row for each peer. More is better for the unit `per s`, and less for any other, or `by_cpu`."""
    ours = samples[OURS]
    rows = []
    for peer in [name for name in samples if name != OURS] or [""]:
        theirs = samples.get(peer, [])
        own, other = ([one.cpu_us if by_cpu else one.value for one in side] for side in (ours, theirs))
        better, worse = (own, other) if unit == "per s" and not by_cpu else (other, own)
        row = Row(
            work, median(ours), unit, target, peer, median(theirs), ratio(better, worse) if peer else None,
            p99_us=median(ours, "p99_us"), peer_p99_us=median(theirs, "p99_us"),
            cpu_us=median(ours, "cpu_us"), peer_cpu_us=median(theirs, "cpu_us"),
            note=void({peer: other}) if peer else "",
        )  # fmt: skip
        rows.append(row)
    return rows
