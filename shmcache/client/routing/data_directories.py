"""The instance for a client that has no address and may start a server (docs/guides/auto-start.md)."""

import contextlib
import fcntl
import functools
import logging
import os

from ...errors import InstanceNotFound, LayoutMismatch, Unavailable
from ...protocol.shm.directory import Directory, DirectorySnapshot
from ...protocol.shm.names import caches_name, persistence_name, project_name, region_name
from ...protocol.shm.presence import is_running
from ...protocol.shm.regions import create_region, is_locked, owner_of
from ...protocol.shm.search import DATA_DIR_VARIABLE, DEFAULT_INSTANCE, find_or_own, instance_for
from .ignored_options import ignored_by


def find_for(variables: dict[str, str]) -> str:
    """As `find_or_own`, but no auto-started instance with another data directory than the variables'."""
    if not (data_dir := variables.get(DATA_DIR_VARIABLE, os.environ.get(DATA_DIR_VARIABLE))):
        return find_or_own()
    named = instance_for(data_dir)
    if is_running(named) or _has_data(named):
        return named
    usual = find_or_own()
    if usual == DEFAULT_INSTANCE or not _has_data(usual) or _claims(usual, data_dir):
        return usual
    if is_running(DEFAULT_INSTANCE) and _saves_to(DEFAULT_INSTANCE, data_dir):
        return DEFAULT_INSTANCE
    _announce(usual, data_dir, named)
    return named


@functools.cache
def _announce(usual: str, data_dir: str, named: str) -> None:
    logging.getLogger("shmcache").warning(
        f"shmcache: instance {usual!r} belongs to another data directory, so {data_dir} gets an instance of "
        f"its own. Its address is shm://{named}, and `shmcache stop {named}` stops it"
    )


def _has_data(instance: str) -> bool:
    """A killed server leaves its regions, and a stopped one its marks of dropped writes."""
    return os.geteuid() in map(owner_of, (region_name(instance, 0, "data"), caches_name(instance)))


def _snapshot_of(instance: str) -> DirectorySnapshot | None:
    """None unless the instance runs."""
    with contextlib.suppress(InstanceNotFound, Unavailable):
        return Directory.open(instance).snapshot() if is_running(instance) else None
    return None


def _saves_to(instance: str, data_dir: str) -> bool:
    """Raises LayoutMismatch."""
    snapshot = _snapshot_of(instance)
    # The supervisor names itself in the file that it locks (persistence/locking.py).
    holder = f"instance {instance} (pid " + (f"{snapshot.supervisor_pid})" if snapshot else "")
    with contextlib.suppress(OSError), open(os.path.join(data_dir, "lock"), "rb") as file:
        # A copy of the directory has the same text, but no lock.
        if file.read().startswith(holder.encode()) and (snapshot is None or is_locked(file.fileno())):
            return True
    # A server still saves to a directory that the user has removed.
    return snapshot is not None and ignored_by(snapshot, {DATA_DIR_VARIABLE: data_dir}) == []


def _claims(instance: str, data_dir: str) -> bool:
    """Whether the instance has this data directory, or has none and no other one has claimed it first.

    True also while it starts: a client checks again before it attaches.
    """
    try:
        snapshot = _snapshot_of(instance)
        if snapshot is not None and snapshot.state in ("starting", "retired"):
            return True
        is_own = _saves_to(instance, data_dir)
    except LayoutMismatch:
        # The launcher replaces such a server, or reports it.
        return True
    if snapshot is None:
        has_none = (
            owner_of(persistence_name(instance)) is None
            and owner_of(region_name(instance, 0, "data")) is not None
        )
    else:
        has_none = not is_own and ignored_by(snapshot, {DATA_DIR_VARIABLE: ""}) == []
    if not is_own and not has_none:
        return False
    claim = instance_for(data_dir).encode()
    with open(create_region(project_name(instance)), "r+b", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if is_own or not file.read():
            file.truncate(os.pwrite(file.fileno(), claim, 0))
        return os.pread(file.fileno(), len(claim) + 1, 0) == claim
