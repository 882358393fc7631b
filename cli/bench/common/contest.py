"""shmcache, Redis and Valkey side by side: their servers, their CPU time, and rounds that alternate."""

import contextlib
import statistics
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

import psutil

from . import temporary
from .launcher import HOST, PeerMissing, free_port
from .peers import redis_server
from .results import Row
from .timing import cpu_time_ns
from .turns import ratio, void

OURS: Final = "shmcache"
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


@contextlib.contextmanager
def servers(**options: str) -> Iterator[tuple[list[Server], dict[str, str]]]:
    """Starts shmcache with `options`, then the peers. Also gives the reason for each missing peer."""
    with contextlib.ExitStack() as running:
        port = free_port()
        instance = running.enter_context(temporary.instance(resp=f"{HOST}:{port}", **options))  # type: ignore[arg-type]
        supervisor = psutil.Process(temporary.snapshot_of(instance).supervisor_pid)
        started, absent = [Server(OURS, port, f"shm://{instance}", supervisor)], {}
        for name in PEERS:
            try:
                peer = running.enter_context(redis_server(HOST, name=name))
            except PeerMissing as reason:
                absent[name] = str(reason)
                continue
            started.append(Server(name, peer.port, f"unix://{peer.path}", psutil.Process(peer.pid)))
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


def compare(work: str, unit: str, target: str, samples: Samples) -> list[Row]:
    """One row for each peer. More is better for the unit `per s`, and less for any other."""
    ours = samples[OURS]
    rows = []
    for peer in [name for name in samples if name != OURS] or [""]:
        theirs = samples.get(peer, [])
        own, other = [sample.value for sample in ours], [sample.value for sample in theirs]
        better, worse = (own, other) if unit == "per s" else (other, own)
        row = Row(
            work, median(ours), unit, target, peer, median(theirs), ratio(better, worse) if peer else None,
            p99_us=median(ours, "p99_us"), peer_p99_us=median(theirs, "p99_us"),
            cpu_us=median(ours, "cpu_us"), peer_cpu_us=median(theirs, "cpu_us"),
            note=void({peer: other}) if peer else "",
        )  # fmt: skip
        rows.append(row)
    return rows
