"""The regions of one shard: made or opened, and owned. By its worker, and by a start that moves data before there are workers."""

import contextlib
import fcntl
import time
from typing import Any, Final

from ... import _engine
from ...errors import InstanceNotFound
from ...limits import HOLD_HEADROOM_DIVISOR, PREDECESSOR_WAIT_S, TRANSACTION_HELD_S_MAX, TRANSACTION_LOOK_MS
from ...protocol.attach import header_of
from ...protocol.shm.names import REGION_KINDS, region_name
from ...protocol.shm.regions import create_region, open_region, opened, remove_region
from .function_libraries import LibrariesFile
from .settings import WorkerSettings

_LOCK_PAUSE_S: Final = 0.005


def _lock(fd: int, name: str) -> None:
    """Become the only writer; a predecessor that is just dying gets a moment."""
    until = time.monotonic() + PREDECESSOR_WAIT_S
    while True:
        try:
            return fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() > until:
                raise _engine.EngineError(f"{name} is still owned by another process") from None
            time.sleep(_LOCK_PAUSE_S)


def open_regions(settings: WorkerSettings) -> list[int]:
    """Descriptors of the shard's regions, new and empty ones if it starts cold; the data region is locked."""
    names = [region_name(settings.instance, settings.shard, kind) for kind in REGION_KINDS]
    fds = []
    for name, kind in zip(names, REGION_KINDS, strict=True):
        if settings.create:
            with contextlib.suppress(FileNotFoundError):
                remove_region(name)
            # Clients write access marks and log positions; the data only its owner.
            fds.append(create_region(name, gid=settings.gid, group_mode=0o640 if kind == "data" else 0o660, is_new=True))
        else:
            fds.append(open_region(name, writable=True))
    _lock(fds[0], names[0])
    return fds


def own(settings: WorkerSettings, fds: list[int], log: Any) -> _engine.Owner:
    memory = settings.memory
    if settings.create:
        owner = _engine.Owner.create(
            *fds,
            memory_bytes=memory["memory_bytes"],
            shard=settings.shard,
            shards=settings.shards,
            is_spread=settings.is_spread,
            log_bytes=settings.log_bytes,
            policy=memory["policy"],
            capacity_bytes=max(settings.capacity_bytes, _engine.default_capacity_bytes(memory["memory_bytes"])),
        )
    else:
        owner = _engine.Owner.attach(fds[0], fds[1], fds[2], was_decided(settings, fds[0], log))
    if settings.apply_options:
        owner.configure(**memory)
    used, limit, share = owner.memory
    if not settings.moves_memory:
        owner.set_limit(share)
    elif settings.apply_options and used > limit:
        hold_data(owner)
    # The region does not keep these.
    owner.configure(**settings.compact)
    if settings.node:
        owner.configure(node=settings.node, tombstone_life_ms=settings.tombstone_life_ms)
    return owner


def hold_data(owner: _engine.Owner) -> None:
    """Raise the limit above the memory in use: nothing is evicted until the supervisor has divided the memory by use."""
    used, _, share = owner.memory
    owner.set_limit(used + share // HOLD_HEADROOM_DIVISOR)


def used_by_others(settings: WorkerSettings, *, with_tolerated: bool = False) -> int:
    """The bytes that the instance's other shards use. `with_tolerated`: also those that may exceed their limits."""
    used = 0
    for shard in set(range(settings.shards)) - {settings.shard}:
        # At a start, its worker may not have made it yet.
        if header := header_of(region_name(settings.instance, shard, "data")):
            used += header["used_bytes"] - (0 if with_tolerated else header["tolerated_bytes"])
    return used


def outcome_at(instance: str, decider: int, token: int, shard: int) -> bool | None:
    """What the decider's region says of a transaction; None: nothing yet."""
    # Opened each time: it is seldom looked for, and the region may be another one since.
    with contextlib.suppress(InstanceNotFound, OSError, _engine.EngineError), opened(region_name(instance, decider, "data")) as fd:
        return _engine.Decisions(fd).outcome(token, shard)
    return None


def overdue_outcome_at(instance: str, decider: int, token: int, shard: int, log: Any) -> bool | None:
    """The outcome by the log of a decider that has no worker. None while it has one: a stopped worker may still commit."""
    try:
        with opened(region_name(instance, decider, "data")) as data_fd:
            # Fails while a worker lives, and keeps a successor out during the look.
            fcntl.flock(data_fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
            with opened(region_name(instance, decider, "log"), writable=True) as log_fd:
                outcome = _engine.Decisions(data_fd).final_outcome(token, shard, log_fd)
    except (FileNotFoundError, InstanceNotFound, _engine.EngineError):
        # The decider's own part is lost with its regions.
        outcome = False
    except OSError:
        return None
    if not outcome:
        log.error("aborting this shard's part of a transaction: the coordinating shard has not committed it", decider=decider)
    return outcome


def outcome_of_part(settings: WorkerSettings, decider: int, token: int, until: float, log: Any) -> bool | None:
    """Whether to commit a prepared part; None: ask again. Before `until`, the decider may get a successor."""
    outcome = outcome_at(settings.instance, decider, token, settings.shard)
    if time.monotonic() < until:
        # The transaction may have changed the function libraries, which only shard 0 can publish.
        is_early = outcome and decider == 0 and LibrariesFile(settings.folder, settings.instance, settings.gid).is_changing()
        return None if is_early else outcome
    return overdue_outcome_at(settings.instance, decider, token, settings.shard, log) if outcome is None else outcome


def was_decided(settings: WorkerSettings, data_fd: int, log: Any) -> bool:
    """Whether what the former worker had prepared is to be committed."""
    try:
        token, decider = _engine.Decisions(data_fd).prepared
    except _engine.EngineError:
        # Whoever attaches will say so.
        return False
    if not token or decider == settings.shard:
        return False
    until = time.monotonic() + TRANSACTION_HELD_S_MAX
    while (outcome := outcome_of_part(settings, decider, token, until, log)) is None:
        time.sleep(TRANSACTION_LOOK_MS / 1000)
    return outcome
