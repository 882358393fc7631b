"""Instances that replicate, for tests: started, compared, gone afterwards."""

import contextlib
from collections.abc import Iterator
from typing import Any

import numpy as np

import shmcache
from cli.replication import relay_call
from shmcache._engine import Busy
from shmcache.protocol.attach import open_reader
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shm.full_syncs import FullSyncs
from tests.support.instance import (
    CheckFailed,
    RunningInstance,
    WaitTimeout,
    read_patiently,
    running_instance,
    wait_until,
)

FAR_FUTURE_MS = 1 << 47


def digests(instance: RunningInstance, now_ms: int = 0, *, keys_only: bool = False) -> bytes:
    """Per-slot digests of everything in an instance, whatever its number of shards; entries past their deadline too."""
    snapshot = instance.snapshot()
    reader = open_reader(snapshot)
    total = np.zeros(SLOTS, np.uint64)
    for shard in range(len(snapshot.shards)):
        total += np.frombuffer(read_patiently(reader.slot_digests, shard, now_ms, keys_only), "<u8")
    return total.tobytes()


def wait_equal(*instances: RunningInstance, seconds: float = 60.0, keys_only: bool = False) -> None:
    """Wait until all hold the same; with `keys_only`, apart from the subkeys of large collections."""

    def are_equal() -> bool:
        with contextlib.suppress(Busy):
            return len({digests(instance, keys_only=keys_only) for instance in instances}) == 1
        return False

    try:
        wait_until(are_equal, seconds, "digests are equal")
    except AssertionError as error:
        found = np.array([np.frombuffer(digests(instance, keys_only=keys_only), np.uint64) for instance in instances])
        raise CheckFailed(f"{error}; differing slots: {np.flatnonzero((found != found[0]).any(axis=0))[:20]}") from None
    # The last entry arrives before the sync ends, and until then reads of several keys get LOADING.
    with contextlib.suppress(WaitTimeout):
        wait_until(lambda: not any(map(is_syncing, instances)), 10)


def is_syncing(instance: RunningInstance) -> bool:
    with contextlib.closing(FullSyncs(instance.name)) as syncs, contextlib.suppress(shmcache.ShmcacheError):
        syncs.poll()
        return syncs.is_running
    return False


def status(instance: RunningInstance) -> dict[str, Any]:
    found = relay_call(instance.name, "replicas")
    assert isinstance(found, dict)
    return found


def role(instance: RunningInstance) -> str:
    """primary or replica; empty while the relay does not answer."""
    try:
        return str(status(instance)["role"])
    except shmcache.ShmcacheError:
        return ""


def wait_caught_up(replica: RunningInstance, seconds: float = 60.0) -> None:
    """Wait until the replica follows and lacks nothing that it knows of."""

    def caught_up() -> bool:
        try:
            return all(link["caught_up"] for link in status(replica)["links"])
        except shmcache.ShmcacheError:
            return False

    wait_until(caught_up, seconds, "the replica catches up")


def relay_pid(instance: RunningInstance) -> int:
    return int(status(instance)["process"]["pid"])


def relay_pid_or_none(instance: RunningInstance) -> int | None:
    try:
        return relay_pid(instance)
    except shmcache.ShmcacheError:
        return None


@contextlib.contextmanager
def primary(**options: Any) -> Iterator[RunningInstance]:
    """One that replicas can follow."""
    with running_instance(**{"relay_listen": "tcp://127.0.0.1:0"} | options) as instance:
        yield instance


@contextlib.contextmanager
def replica(of: RunningInstance, **options: Any) -> Iterator[RunningInstance]:
    """A replica that has caught up."""
    with running_instance(**{"replica_of": of.tcp} | options) as instance:
        wait_caught_up(instance)
        yield instance


@contextlib.contextmanager
def pair(first: dict[str, Any] | None = None, second: dict[str, Any] | None = None) -> Iterator[tuple[RunningInstance, RunningInstance]]:
    """A primary and its replica."""
    with primary(**first or {}) as one, replica(one, **second or {}) as two:
        yield one, two
