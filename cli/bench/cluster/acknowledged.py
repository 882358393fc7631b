"""The latency of one acknowledged write, beside Redis and Valkey with a replica each, over loopback.

One client writes once a millisecond, as Redisson does for locks, so every process sleeps between two writes.
"""

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import psutil

import shmcache
from shmcache.protocol.connections import curve

from ..commands.port_rows import tls_options, tls_port
from ..common import temporary
from ..common.contest import OURS, PEERS, RunFailed, Sample, Samples, Server, compare
from ..common.launcher import HOST, PeerMissing, free_port, wait_for
from ..common.peers import library, redis_server
from ..common.region import VALUE, key_of
from ..common.results import Row, missing
from ..common.timing import cpu_time_ns, percentiles, without_garbage_collection
from .failover_servers import settled, shmcache_cluster

_GROUP: Final = "acknowledged"
_ENCRYPTED: Final = "encrypted pair"
_PAUSE_NS: Final = 1_000_000
_ROUNDS: Final = 5
_TIMEOUT_MS: Final = 5000
_OPTIONS: Final[dict[str, Any]] = {"workers": 2, "memory": "64MB", "curve": "off"}


@dataclass(frozen=True, slots=True)
class ReplicaSet:
    """A primary with one replica."""

    port: int
    processes: list[psutil.Process]
    names: tuple[str, ...] = ()
    """Of our instances, the primary first."""


def _processes_of(*pids: int) -> list[psutil.Process]:
    return [one for root in map(psutil.Process, pids) for one in (root, *root.children(recursive=True))]


@contextlib.contextmanager
def encryption() -> Iterator[tuple[dict[str, Any], dict[str, str]]]:
    """Our options for CURVE, and a certificate for `peer`. Raises PeerMissing."""
    with tempfile.TemporaryDirectory() as folder:
        secret, public = curve.generate(Path(folder, "keys"), "node")
        options = {"curve": "on", "server_key": secret, "authorized": public.parent, "peer_keys": public}
        yield options, tls_options(Path(folder))


@contextlib.contextmanager
def pair(**options: Any) -> Iterator[ReplicaSet]:
    port, listen, options = free_port(), f"tcp://{HOST}:0", _OPTIONS | options
    with (
        temporary.instance(
            label=f"-{port}", resp=f"{HOST}:{port}", listen=listen, relay_listen=listen, **options
        ) as primary,
        temporary.replica_of(primary, **options) as replica,
    ):
        supervisors = (temporary.snapshot_of(name).supervisor_pid for name in (primary, replica))
        yield ReplicaSet(port, _processes_of(*supervisors), (primary, replica))


@contextlib.contextmanager
def cluster() -> Iterator[ReplicaSet]:
    with shmcache_cluster({"a": "s0", "b": "s0"}, 1, resp=f"{HOST}:0", **_OPTIONS) as (nodes, _):
        primary, processes = settled(nodes), _processes_of(*(node.pid for node in nodes))
        yield ReplicaSet(wait_for("the Redis port", primary.resp_port), processes, (primary.name,))


@contextlib.contextmanager
def peer(name: str, tls: dict[str, str] | None = None, appendonly: str = "no") -> Iterator[ReplicaSet]:
    with redis_server(HOST, name=name) as primary, redis_server(HOST, name=name) as replica:
        port = primary.port
        primary.client.config_set("appendonly", appendonly)
        if tls:
            port, _ = (
                tls_port(Server(name, one.port, "", psutil.Process(one.pid)), tls)
                for one in (primary, replica)
            )
            replica.client.config_set("tls-ca-cert-file", tls["resp_tls_cert"], "tls-replication", "yes")
        replica.client.replicaof(HOST, port)
        wait_for("the replica", lambda: primary.client.set("k", 1) and primary.client.wait(1, 100))
        yield ReplicaSet(primary.port, [psutil.Process(server.pid) for server in (primary, replica)])


def set_and_wait(client: Any, key: bytes) -> None:
    client.set(key, VALUE)
    _check(client.wait(1, _TIMEOUT_MS))


def pipelined(client: Any, key: bytes) -> None:
    _check(client.pipeline(transaction=False).set(key, VALUE).wait(1, _TIMEOUT_MS).execute()[1])


def _set(client: Any, key: bytes) -> None:
    client.set(key, VALUE)


def _check(replicas: int) -> None:
    if replicas < 1:
        raise RunFailed(f"no replica acknowledged a write within {_TIMEOUT_MS} ms")


def sample(write: Callable[[bytes], None], processes: list[psutil.Process], calls: int) -> Sample:
    """The median and the p99 of the calls, and the servers' CPU time for each."""
    times, cpu_before = [], sum(cpu_time_ns(process.pid) for process in processes)
    with without_garbage_collection():
        for key in map(key_of, range(calls)):
            start = time.perf_counter_ns()
            write(key)
            times.append(time.perf_counter_ns() - start)
            time.sleep(max(0, start + _PAUSE_NS - time.perf_counter_ns()) / 1e9)
    cpu_ns, found = sum(cpu_time_ns(process.pid) for process in processes) - cpu_before, percentiles(times)
    return Sample(found.p50_us, cpu_ns / calls / 1000, found.p99_us)


def run(calls: int) -> list[Row]:
    """`calls`: of each kind in each round."""
    rows = []
    with contextlib.ExitStack() as stack:
        starts: dict[str, Any] = {"pair": pair, "cluster": cluster}
        starts |= {name: partial(peer, name) for name in PEERS}
        with contextlib.suppress(PeerMissing):
            keys, tls = stack.enter_context(encryption())
            starts |= {_ENCRYPTED: partial(pair, **keys)} | {
                f"{one}, TLS": partial(peer, one, tls) for one in PEERS
            }
        sets: dict[str, ReplicaSet] = {}
        writes: dict[tuple[str, str], Callable[[bytes], None]] = {}
        for name, start in starts.items():
            try:
                redis = library("redis", "redis-py")
                sets[name] = found = stack.enter_context(start())
            except PeerMissing as reason:
                rows.append(missing("SET and WAIT 1", name, str(reason)))
                continue
            client = stack.enter_context(redis.Redis(HOST, found.port))
            writes[name, "wait"] = partial(set_and_wait, client)
            writes[name, "pipeline"] = partial(pipelined, client)
            if found.names:
                native = shmcache.connect(
                    f"shm://{found.names[0]}", timeout=30, ack=1, ack_timeout=_TIMEOUT_MS / 1000
                )
                writes[name, "ack"] = partial(_set, stack.enter_context(native))
        samples: dict[tuple[str, str], list[Sample]] = {case: [] for case in writes}
        for turn in range(_ROUNDS):
            for case in list(writes)[:: -1 if turn % 2 else 1]:
                samples[case].append(sample(writes[case], sets[case[0]].processes, calls))
    return [*_rows(samples), *rows]


def _rows(samples: dict[tuple[str, str], list[Sample]]) -> Iterator[Row]:
    works = (
        ("SET, then WAIT 1", "wait", "wait", "<= 2x the faster peer"),
        ("SET and WAIT 1 in a pipeline", "pipeline", "pipeline", "<= 2x the faster peer"),
        ("SET with ack=1", "ack", "wait", "<= 1.3x the faster peer's SET, then WAIT 1"),
    )
    for work, ours, theirs, target in works:
        for setup in ("pair", "cluster", _ENCRYPTED):
            peers = [name + ", TLS" * (setup == _ENCRYPTED) for name in PEERS]
            if (setup, ours) in samples:
                sides: Samples = {name: samples[name, theirs] for name in peers if (name, theirs) in samples}
                for row in compare(
                    f"{work}, {setup}, p50", "us", target, {OURS: samples[setup, ours]} | sides
                ):
                    yield replace(row, group=_GROUP)
