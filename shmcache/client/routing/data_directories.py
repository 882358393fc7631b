"""The instance for a client that has no address and may start a server (docs/guides/auto-start.md)."""

import contextlib
import functools
import logging
import os

from ...errors import LayoutMismatch, ShmcacheError
from ...protocol.shm.directory import Directory
from ...protocol.shm.names import caches_name, persistence_name, region_name
from ...protocol.shm.presence import is_running
from ...protocol.shm.regions import is_locked, owner_of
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
    if usual == DEFAULT_INSTANCE or not _has_data(usual) or _may_belong_to(usual, data_dir):
        return usual
    _announce(usual, data_dir, named)
    return named


@functools.cache
def _announce(usual: str, data_dir: str, named: str) -> None:
    logging.getLogger("shmcache").warning(
        f"shmcache: instance {usual!r} has another data directory, so {data_dir} gets an instance of "
        f"its own. Its address is shm://{named}, and `shmcache stop {named}` stops it"
    )


def _has_data(instance: str) -> bool:
    """A killed server leaves its regions, and a stopped one its marks of dropped writes."""
    return os.geteuid() in map(owner_of, (region_name(instance, 0, "data"), caches_name(instance)))


def _may_belong_to(instance: str, data_dir: str) -> bool:
    """Whether the instance has this data directory or none.

    True also while it starts: a client checks again before it attaches.
    """
    try:
        snapshot = Directory.open(instance).snapshot()
    except LayoutMismatch:
        # The launcher replaces such a server, or reports it.
        return True
    except ShmcacheError:
        snapshot = None
    state = snapshot.state if snapshot and is_running(instance) else None
    if state in ("starting", "retired"):
        return True
    # The supervisor names itself in the file that it locks (persistence/locking.py).
    holder = f"instance {instance} (pid " + (f"{snapshot.supervisor_pid})" if snapshot else "")
    with contextlib.suppress(OSError), open(os.path.join(data_dir, "lock"), "rb") as file:
        # A copy of the directory has the same text, but no lock.
        if file.read().startswith(holder.encode()) and (state != "serving" or is_locked(file.fileno())):
            return True
    if snapshot is None or state is None:
        return snapshot is not None and owner_of(persistence_name(instance)) is None
    # A server still saves to a directory that the user has removed.
    return any(ignored_by(snapshot, {DATA_DIR_VARIABLE: given}) == [] for given in (data_dir, ""))
