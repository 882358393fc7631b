"""The objects of instances in /dev/shm: what is there, whether it is in use, and how it is removed."""

import contextlib
import os
import struct
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ... import _engine
from ...errors import (
    ConfigError,
    InstanceExists,
    InstanceNotFound,
    LayoutMismatch,
    NoSpace,
    ShmcacheError,
)
from ...observation.demand import Demand
from ...option_values import format_size
from ...protocol.shm.directory import SHARDS_MAX, Directory, _retire
from ...protocol.shm.names import (
    REGION_KINDS,
    RegionKind,
    caches_name,
    directory_name,
    history_name,
    instance_of,
    region_name,
    users_name,
)
from ...protocol.shm.regions import is_locked, opened, remove_region, unlink_region
from ...protocol.shm.slot_table import SlotTable

SHM: Final = Path("/dev/shm")
_BEGINNING: Final = struct.Struct("<8sQ")
"""Magic and layout version of hints and log."""


@dataclass(frozen=True, slots=True)
class ShmObject:
    """One object of an instance in /dev/shm."""

    name: str
    """POSIX name, with the leading slash."""
    instance: str
    size_bytes: int
    """Address space."""
    allocated_bytes: int
    """Memory taken."""
    in_use: bool
    """Whether the process that owns it (supervisor or worker) holds its lock."""


def list_objects(instance: str | None = None) -> list[ShmObject]:
    """All objects of all instances, or of one, by name. Objects that vanish meanwhile, or are another user's, are left out."""
    found = []
    for path in sorted(SHM.glob("shmcache.*")):
        owner = instance_of(path.name)
        if owner is None or (instance is not None and owner != instance):
            continue
        with contextlib.suppress(FileNotFoundError, InstanceNotFound), opened("/" + path.name) as fd:
            status = os.fstat(fd)
            in_use = not path.name.endswith((".hints", ".log", ".replication", ".persistence", ".users", ".caches")) and is_locked(fd)
            found.append(ShmObject("/" + path.name, owner, status.st_size, status.st_blocks * 512, in_use))
    return found


def supervisor_alive(instance: str) -> bool:
    """Whether a supervisor holds the instance's directory."""
    try:
        with opened(directory_name(instance)) as fd:
            return is_locked(fd)
    except FileNotFoundError:
        return False


def remove_regions(instance: str, *, keep_history: bool = False, keep_marks: bool = False, progress: Callable[[int, int], object] = lambda *_: None) -> int:
    """Remove the regions of an instance, except those that its supervisor holds; returns the bytes of memory given back.

    `keep_marks`: the caches region stays if it has marks of dropped writes, which concern the data on disk too.
    `progress` gets the freed and the total bytes before and after each shard's data are removed.
    """
    kept = {directory_name(instance), users_name(instance), *([history_name(instance), caches_name(instance)] if keep_history else [])}
    if keep_marks:
        with contextlib.suppress(OSError), opened(caches_name(instance), writable=True) as fd:
            kept |= {caches_name(instance)} if _engine.has_marks(fd) else set()
    items = [item for item in list_objects(instance) if item.name not in kept]
    freed, total = 0, sum(item.allocated_bytes for item in items)
    for item in items:
        if is_large := item.name.endswith(".data"):
            progress(freed, total)
        with contextlib.suppress(FileNotFoundError):
            remove_region(item.name)
            freed += item.allocated_bytes
        if is_large:
            progress(freed, total)
    return freed


def remove_users_counter(instance: str) -> None:
    """A killed supervisor with a Redis port leaves it."""
    with contextlib.suppress(FileNotFoundError, PermissionError):
        unlink_region(users_name(instance))


def purge(instance: str) -> int:
    """Remove everything of a stopped instance; returns the bytes given back. Raises InstanceExists if it
    runs.
    """
    if supervisor_alive(instance):
        raise InstanceExists(f"instance {instance!r} is running: stop it first")
    freed = remove_regions(instance)
    remove_users_counter(instance)
    with contextlib.suppress(FileNotFoundError):
        with opened(directory_name(instance), writable=True) as fd:
            freed += os.fstat(fd).st_blocks * 512
            _retire(fd)
        unlink_region(directory_name(instance))
    return freed


@dataclass(frozen=True, slots=True)
class Leftover:
    """What an earlier run left of one shard."""

    shard: int
    kinds: frozenset[RegionKind]
    info: dict[str, Any] | None
    """`_engine.region_info`; None if the data region was never formatted."""


def leftovers(instance: str) -> list[Leftover]:
    """The shards of which something is left. Raises LayoutMismatch naming the first region that is of
    another release.
    """
    kinds: dict[int, set[RegionKind]] = {}
    for item in list_objects(instance):
        _, _, *rest = item.name.split(".")
        if len(rest) == 2:
            kinds.setdefault(int(rest[0]), set()).add(rest[1])  # type: ignore[arg-type]
    found = []
    for shard, present in sorted(kinds.items()):
        info = None
        for kind in sorted(present):
            name = region_name(instance, shard, kind)
            with opened(name) as fd:
                try:
                    info = _look_at(fd, kind) or info
                except _engine.EngineError as error:
                    raise LayoutMismatch(
                        f"the region {name} from an earlier run cannot be used ({error}): start with "
                        "--cold to remove it and begin empty"
                    ) from None
        found.append(Leftover(shard, frozenset(present), info))
    return found


def _look_at(fd: int, kind: RegionKind) -> dict[str, Any] | None:
    """What a data region says of itself; None of others, and of one that a crash left before it was anyone's. Raises EngineError."""
    magic, layout = _BEGINNING.unpack(os.pread(fd, _BEGINNING.size, 0).ljust(_BEGINNING.size, b"\0"))
    # The engine writes its magic last.
    if not magic.strip(b"\0"):
        return None
    if kind == "data":
        return dict(_engine.region_info(fd))
    newest = _engine.LOG_VERSION if kind == "log" else _engine.TREE_LAYOUT_VERSION
    if not _engine.LAYOUT_VERSION <= layout <= newest:
        raise _engine.LayoutMismatch(f"layout version {layout}, this release needs {newest}")
    return None


def adoptable(found: list[Leftover]) -> frozenset[int]:
    """Shards that have data. Raises ConfigError when one is not whole."""
    formatted = [item for item in found if item.info is not None]
    for item in formatted:
        # Those that are moving (startup_data/resharding.py) have no log any more.
        if item.kinds != frozenset(REGION_KINDS) and item.shard < SHARDS_MAX:
            missing = ", ".join(sorted(set(REGION_KINDS) - item.kinds))
            raise ConfigError(f"shard {item.shard} has lost its region(s) {missing}").with_remedy("start with --cold to begin empty")
    return frozenset(item.shard for item in formatted)


def fits(item: Leftover, table: SlotTable, capacity_bytes: int) -> bool:
    """Whether a worker can take this region as it is."""
    info = item.info
    if info is None:
        return True
    return item.shard < SHARDS_MAX and (info["shards"], info["is_spread"]) == table and capacity_bytes <= info["capacity_bytes"]


def check_space(needed_bytes: int, total_bytes: int, free_bytes: int) -> str | None:
    """A warning if the configured memory does not fit at present. Raises NoSpace if it never can."""
    if needed_bytes > total_bytes:
        raise NoSpace(
            f"memory: {format_size(needed_bytes)} (with write logs) do not fit into /dev/shm, whose size "
            f"is {format_size(total_bytes)}: lower --memory, or enlarge it (mount -o remount,size=... "
            "/dev/shm; docker run --shm-size=...)"
        )
    if needed_bytes > free_bytes:
        return (
            f"only {format_size(free_bytes)} of /dev/shm are free, {format_size(needed_bytes)} are configured"
        )
    return None


def check_limit(demand: Demand, limit_bytes: int) -> str:
    """What is wrong if a full instance takes more than its control group may have; else empty."""
    if demand.total_bytes <= limit_bytes:
        return ""
    fitting = demand.fitting_mib(limit_bytes)
    return (
        f"memory: {format_size(demand.memory_bytes)} take up to {format_size(demand.total_bytes)} with logs and processes, and do not fit into the "
        f"{format_size(limit_bytes)} that this container or unit may use. The kernel kills or throttles processes that take more: "
        f"{f'lower --memory to {fitting}MB' if fitting > 0 else 'lower --workers'}, or raise the limit (docker run --memory, MemoryMax=, MemoryHigh=)"
    )


def bound_cores(instance: str) -> frozenset[int]:
    """To which the workers of other instances are bound."""
    found: set[int] = set()
    for name in {item.instance for item in list_objects() if item.in_use} - {instance}:
        with contextlib.suppress(ShmcacheError):
            records = Directory.open(name).snapshot().shards
            for record in records:
                with contextlib.suppress(OSError):
                    cores = os.sched_getaffinity(record.owner_pid) if record.owner_pid else set()
                    found |= cores if len(cores) == 1 else set()
    return frozenset(found)


def needed_bytes(memory_bytes: int, log_bytes: int, workers: int) -> int:
    """What the regions of an instance take when they are full."""
    return memory_bytes + workers * log_bytes
