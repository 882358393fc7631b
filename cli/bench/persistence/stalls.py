"""The rows of `shmcache bench flood` in which readers of the write log stop, and the keeper's CPU time."""

import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import psutil

import shmcache
from shmcache.protocol.connections import curve

from ...common.folder import keeper_call
from ...replication import relay_call
from ..bulk.usage import private_bytes, role_of
from ..commands.port_rows import tls_options
from ..common.launcher import HOST, OPERATION_S_MAX, PeerMissing, wait_for
from ..common.peers import Redis
from ..common.results import Row, missing
from ..common.temporary import instance, replica_of, snapshot_of
from ..common.timing import thread_times_ns

_VALUE_BYTES: Final = 4 << 10
_BACKLOG_VALUES: Final = 12_288
_PIPELINE: Final = 256
_SINGLE_SETS: Final = 20_000
_STOP_S: Final = 1.5
_ROUNDS: Final = 5


@contextlib.contextmanager
def logged_instance(*, has_replica: bool, **options: Any) -> Iterator[tuple[str, str, Path]]:
    """The names of an instance with `--aof everysec` and of its replica, and its data directory."""
    with tempfile.TemporaryDirectory() as keys, contextlib.ExitStack() as stack:
        if has_replica:
            curve.generate(keys, "node")
            options |= {"listen": f"tcp://{HOST}:0", "curve": "on", "keys": keys}
        directory = Path(keys, "data")
        name = stack.enter_context(instance(data_dir=directory, aof="everysec", **options))
        yield name, stack.enter_context(replica_of(name, **options)) if has_replica else "", directory


def shard_syncs(replica: str) -> int:
    return (
        int(relay_call(replica, "replicas", timeout=OPERATION_S_MAX)["links"][0]["copies"]) if replica else 0
    )


def _processes(name: str, *roles: str) -> list[psutil.Process]:
    return [
        one for one in psutil.Process(snapshot_of(name).supervisor_pid).children() if role_of(one) in roles
    ]


@contextlib.contextmanager
def _stopped(name: str, *roles: str) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for process in _processes(name, *roles):
            stack.callback(process.resume)
            process.suspend()
        yield


def _write(client: Any, count: int, tag: str = "") -> None:
    value = os.urandom(_VALUE_BYTES)
    for start in range(0, count, _PIPELINE):
        pipeline = client.pipeline(transaction=False)
        for number in range(start, min(count, start + _PIPELINE)):
            pipeline.set(f"{tag}key:{number % 4096}", value)
        pipeline.execute()


def _thread_seconds(pid: int, work: Callable[[], object]) -> list[float]:
    """The CPU time of each of its threads meanwhile."""
    before = thread_times_ns([pid])
    work()
    return [(spent - before.get(thread, 0)) / 1e9 for thread, spent in thread_times_ns([pid]).items()]


@contextlib.contextmanager
def _redis_primary() -> Iterator[Redis]:
    """With an AOF and a TLS replica. Raises PeerMissing."""
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        port, certificate, key = tls_options(Path(first)).values()
        tls = "--tls-cert-file", certificate, "--tls-ca-cert-file", certificate, "--tls-key-file", key
        aof = "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"
        with (
            Redis(first, *tls, *aof, "--bind", HOST, "--tls-port", port) as primary,
            Redis(second, *tls, "--tls-replication", "yes", "--replicaof", HOST, port) as replica,
        ):
            wait_for("Redis' replica", lambda: replica.client.info()["master_link_status"] == "up")
            yield primary


def _cpu_row(work: str, target: float, count: int, turn: Callable[[], tuple[float, float]]) -> Row:
    turns = [turn() for _ in range(_ROUNDS)]
    ours, theirs = (statistics.median(seconds) * 1e6 / count for seconds in zip(*turns, strict=True))
    work, note = f"{work}: CPU time of the keeper's busiest thread", f"{ours / theirs:.2f} of Redis' time"
    return Row(work, ours, "us", f"<= {target} of Redis'", "redis-server", theirs, theirs / ours, note=note)


def _cpu_rows(name: str, client: Any, peer: Redis, scale: float) -> Iterator[Row]:
    (keeper,), values, sets = (
        _processes(name, "keeper"),
        int(_BACKLOG_VALUES * scale),
        int(_SINGLE_SETS * scale),
    )

    def turn(write: Callable[[Any], object], *stopped_roles: str) -> tuple[float, float]:
        def ours() -> None:
            with _stopped(name, *stopped_roles):
                write(client)
            client.waitaof(1, 0, 0)
            client.wait(1, 0)

        theirs = _thread_seconds(peer.pid, lambda: (write(peer.client), peer.client.wait(1, 0)))
        return max(_thread_seconds(keeper.pid, ours)), sum(theirs)

    def backlog(client: Any) -> None:
        _write(client, values)

    def singly(client: Any) -> None:
        for number in range(sets):
            client.set(f"small:{number}", bytes(64))

    yield _cpu_row("backlog of 4 KB values", 0.3, values, lambda: turn(backlog, "keeper", "relay"))
    yield _cpu_row("unbatched SET", 0.5, sets, lambda: turn(singly))


def measure(workers: int, scale: float) -> Iterator[Row]:
    """`scale`: the share of the full amounts of data."""
    values, options = int(_BACKLOG_VALUES * scale), {"worker_timeout": 0, "auto_aof_rewrite_percentage": 0}
    megabytes = values * _VALUE_BYTES >> 20
    with (
        logged_instance(has_replica=True, workers=workers, **options) as (name, replica, _),
        shmcache.connect(f"shm://{name}", timeout=OPERATION_S_MAX) as client,
    ):
        syncs, (relay,) = shard_syncs(replica), _processes(replica, "relay")
        idle_bytes = private_bytes(relay.pid)
        with ThreadPoolExecutor() as pool, _stopped(name, "keeper", "relay"):
            writer = pool.submit(_write, client, values, "{one}")
            time.sleep(_STOP_S)
        writer.result()
        client.wait(1, 0)
        work = f"keeper and relay stopped for {_STOP_S} s, {megabytes} MB to one shard"
        yield Row(
            work, keeper_call(name, "status", timeout=OPERATION_S_MAX)["overtaken"], "AOF restarts", "0"
        )
        yield Row(work, shard_syncs(replica) - syncs, "full syncs", "0")
        try:
            with _redis_primary() as peer:
                yield from _cpu_rows(name, client, peer, scale)
        except PeerMissing as error:
            yield missing("CPU time of the keeper", "redis-server", str(error))
        with _stopped(replica, "worker"):
            _write(client, 10 * values)
            time.sleep(_STOP_S)
            growth = (private_bytes(relay.pid) - idle_bytes) / 2**20
        yield Row(
            f"replica's workers stopped, {10 * megabytes} MB: its relay's growth", growth, "MB", "<= 320"
        )
