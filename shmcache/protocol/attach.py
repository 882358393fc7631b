"""Mapping an instance's regions by the names in its directory."""

import contextlib
import os
import threading
import weakref
from collections.abc import Generator
from typing import Any, Literal

from .._engine import SERVED_SERIAL_AT, EngineError, LogTailer, Overtaken, Reader, WatchedLog, region_info
from .._engine import LayoutMismatch as EngineLayoutMismatch
from ..errors import InstanceNotFound, LayoutMismatch, ShmcacheError, Unavailable
from . import forks
from .shm.directory import DirectorySnapshot
from .shm.names import caches_name, cluster_name
from .shm.presence import join
from .shm.regions import opened, status_of
from .threads import locked

_shared: "dict[tuple[object, ...], weakref.ref[Reader]]" = {}
"""The readers of this process's clients, by the identity of their regions."""
_sharing = threading.RLock()
"""Reentrant, because a signal handler or a finalizer may call a client while its thread attaches."""


def _after_fork() -> None:
    """A child that attaches counts as a client of its own."""
    global _sharing
    _sharing = threading.RLock()
    _shared.clear()


forks.after_fork(_after_fork)


def open_reader(snapshot: DirectorySnapshot, decode: bool = False, *, as_client: bool = False, replaces: Reader | None = None) -> Reader:
    """Map all shards. Raises InstanceNotFound (not created yet, or gone), LayoutMismatch, Unavailable.

    The clients of a process share one reader of the same regions. `replaces`: a reader that is not to be returned again.
    """
    try:
        return locked(_sharing, _shared_reader, snapshot, decode, replaces) if as_client else _new_reader(snapshot, decode, as_client=False)
    except FileNotFoundError:
        raise InstanceNotFound(f"instance {snapshot.instance!r} has no regions (yet)") from None
    except EngineLayoutMismatch as error:
        raise LayoutMismatch(str(error)) from error
    except EngineError as error:
        raise Unavailable(f"instance {snapshot.instance!r}: {error}") from error


def header_of(data_name: str) -> dict[str, Any]:
    """`region_info` of a data region; empty if it is missing or unreadable, as while a worker replaces it."""
    with contextlib.suppress(OSError, ShmcacheError, EngineError), opened(data_name) as fd:
        return region_info(fd)
    return {}


def has_served_slots(instance: str) -> bool:
    """Whether a cluster node is sharded, which its directory says a moment later. Raises OSError."""
    with opened(cluster_name(instance)) as fd:
        return any(os.pread(fd, 8, SERVED_SERIAL_AT))


def _shared_reader(snapshot: DirectorySnapshot, decode: bool, replaces: Reader | None) -> Reader:
    # An inode number is not used again while its object is mapped.
    inodes = [status_of(name).st_ino for record in snapshot.shards for name in (record.data_name, record.hints_name)]
    key = (snapshot.instance, bytes(snapshot.slots), decode, *inodes, _cluster_inode(snapshot))
    reader = _shared[key]() if key in _shared else None
    if reader is None or reader is replaces:
        reader = _new_reader(snapshot, decode, as_client=True)
        for unmapped in [known for known, reference in list(_shared.items()) if reference() is None]:
            _shared.pop(unmapped, None)
        _shared[key] = weakref.ref(reader)
    return reader


def _new_reader(snapshot: DirectorySnapshot, decode: bool, *, as_client: bool) -> Reader:
    with contextlib.ExitStack() as held:
        # The node of a single replica set can become sharded while the reader is in use.
        is_node = snapshot.is_sharded or _cluster_inode(snapshot)
        cluster = held.enter_context(opened(cluster_name(snapshot.instance))) if is_node else None
        shards = held.enter_context(contextlib.closing(_descriptors(snapshot, as_client)))
        caches = None
        # The workers may have failed to create this region.
        with contextlib.suppress(FileNotFoundError):
            caches = held.enter_context(opened(caches_name(snapshot.instance), writable=True)) if as_client else None
        return Reader(shards, snapshot.slots, decode, cluster, caches)


def _cluster_inode(snapshot: DirectorySnapshot) -> int:
    """0 if the instance is in no cluster."""
    try:
        return status_of(cluster_name(snapshot.instance)).st_ino
    except FileNotFoundError:
        return 0


def _descriptors(snapshot: DirectorySnapshot, as_client: bool) -> Generator[tuple[int, int]]:
    """Opens one shard at a time, so attaching needs the same few descriptors for any number of shards."""
    for shard, record in enumerate(snapshot.shards):
        with opened(record.data_name) as data, opened(record.hints_name, writable=True) as hints:
            yield data, hints
            if as_client and shard == 0 and not join(data, hints):
                raise Unavailable(f"instance {snapshot.instance!r} is stopping")


def watch_log(log_name: str) -> WatchedLog:
    """Raises InstanceNotFound."""
    with opened(log_name, f"the log {log_name} no longer exists", writable=True) as fd:
        return WatchedLog(fd)


def open_tailer(log_name: str, name: str, position: int | Literal["oldest"] | None) -> LogTailer:
    """Register as a reader of a write log: from its end (None), its oldest record or a position.

    Raises InstanceNotFound; Overtaken if the position is gone; EngineError.
    """
    if isinstance(position, int) and position % 8:
        raise Overtaken(f"no record of {log_name} begins at {position}: positions are multiples of 8")
    with opened(log_name, f"the log {log_name} no longer exists", writable=True) as fd:
        # To the engine, 0 is the oldest record that there is.
        tailer = LogTailer(fd, name, 0 if position == "oldest" else position)
    if position == 0 and tailer.position:
        tailer.close()
        raise Overtaken(f"position 0 of {log_name} has been overwritten")
    return tailer
