"""Data that an earlier run left in /dev/shm move into regions for another number of workers, or into larger ones, before any worker starts.

What does not fit is set aside: its shards get numbers from SHARDS_MAX on, which no worker has. New regions are made, and the entries of each old one are
copied part by part; a part's memory is given back when it is copied. Entries keep their stamps, so that one that is copied twice is there once: killed at
any moment, the next start goes on with whatever is there.
"""

import contextlib
import itertools
import os
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from .... import _engine
from ....config import Config
from ....errors import NoSpace
from ....protocol.shm.directory import SHARDS_MAX
from ....protocol.shm.names import REGION_KINDS, persistence_name, region_name
from ....protocol.shm.regions import unlink_region
from ....protocol.shm.replication import ReplicationRegion
from ...common.settings import WorkerSettings
from ...common.shard_regions import open_regions, own, was_decided
from ..plan import Plan, worker_settings
from ..regions import SHM, Leftover, fits
from .shard_mover import ShardMover


def reshard(config: Config, plan: Plan, found: list[Leftover], log: Any, *, moves_all: bool = False, progress: Callable[[int], None] = lambda _: None) -> None:
    """Move what was `found` and does not fit, or all of it. `progress` is told the permille. Raises NoSpace, EngineError, OSError."""
    began = time.monotonic()
    settings = [replace(worker_settings(config, plan, shard), create=False, data_dir="") for shard in range(plan.workers)]
    unfit = [item for item in found if item.info is not None and (moves_all or not fits(item, plan.table, plan.capacity_bytes_min))]
    # The new regions count as a replica's during a move, so only the oldest one tells the role.
    is_replica = _info(min(unfit, key=lambda item: (item.shard < SHARDS_MAX, item.shard)))["is_replica"]
    log.info("moving the data of an earlier run to the new shards", shards=len(unfit), workers=plan.workers, keys=sum(_info(item)["keys"] for item in unfit))
    repair(config, plan, unfit, log, finishes_sweeps=True)
    _forget_positions(plan)
    _set_aside(plan.instance, [item.shard for item in unfit if item.shard < SHARDS_MAX])
    there = {item.shard for item in found if item not in unfit and item.info is not None}
    old, targets = sorted(_numbers(plan.instance)), []
    try:
        for each in settings:
            targets.append(_target(replace(each, create=each.shard not in there), log))
        # What is above the limit is the workers' to say, or to evict.
        for owner, _ in targets:
            owner.configure(replica=True)
        mover = ShardMover(plan, [owner for owner, _ in targets], progress)
        mover.move(old)
        for owner, _ in targets:
            owner.configure(replica=is_replica)
        # Last: while it exists, the next start repeats the move and restores the role.
        mover.remove(old[0])
    except _engine.EngineError as error:
        raise NoSpace(f"the data of an earlier run could not all be moved to {plan.workers} worker(s), and are kept: {error}") from None
    finally:
        for owner, fd in targets:
            owner.close()
            os.close(fd)
    log.info("data moved", seconds=round(time.monotonic() - began, 1))


def _info(item: Leftover) -> dict[str, Any]:
    assert item.info is not None
    return item.info


def repair(config: Config, plan: Plan, found: list[Leftover], log: Any, *, finishes_sweeps: bool = False) -> None:
    """What a worker does first after a crash: nothing else reads the region's journal. `finishes_sweeps`: no worker will get these regions."""
    for item in found:
        if item.shard < SHARDS_MAX and not _info(item)["clean"]:
            attach_once(config, plan, item.shard, log, finishes_sweeps=finishes_sweeps)


def attach_once(config: Config, plan: Plan, shard: int, log: Any, *, finishes_sweeps: bool = False) -> None:
    """Attach to a shard's regions, which repairs and converts them, and close them. Raises EngineError."""
    settings = replace(worker_settings(config, plan, 0), shard=shard, create=False, data_dir="")
    fds = open_regions(settings)
    try:
        owner = _engine.Owner.attach(fds[0], fds[1], fds[2], was_decided(settings, fds[0], log))
        if finishes_sweeps:
            owner.finish_sweep()
        owner.close()
    finally:
        for fd in fds:
            os.close(fd)


def _target(settings: WorkerSettings, log: Any) -> tuple[_engine.Owner, int]:
    """A new shard, or one that an interrupted move has begun; and the descriptor that holds its lock."""
    fds = open_regions(settings)
    owner = own(settings, fds, log)
    for fd in fds[1:]:
        os.close(fd)
    return owner, fds[0]


def _numbers(instance: str) -> set[int]:
    """Of the shards that are set aside."""
    found = (int(path.name.split(".")[2]) for path in SHM.glob(f"shmcache.{instance}.*.data"))
    return {number for number in found if number >= SHARDS_MAX}


def _set_aside(instance: str, shards: Iterable[int]) -> None:
    taken = _numbers(instance)
    free = (number for number in itertools.count(SHARDS_MAX) if number not in taken)
    for shard in shards:
        number = next(free)
        # The data last: with them the others are looked for.
        for kind in reversed(REGION_KINDS):
            with contextlib.suppress(FileNotFoundError):
                (SHM / region_name(instance, shard, kind)[1:]).rename(SHM / region_name(instance, number, kind)[1:])


def undo_half_set_aside(instance: str) -> None:
    """A start that was killed between the renames of one shard has left its data in place without their log: the others come back to them."""
    found: dict[int, set[str]] = {}
    for path in SHM.glob(f"shmcache.{instance}.*.*"):
        number, kind = path.name.split(".")[2:]
        found.setdefault(int(number), set()).add(kind)
    aside = [number for number, kinds in found.items() if number >= SHARDS_MAX and "data" not in kinds]
    lacking = [shard for shard, kinds in found.items() if shard < SHARDS_MAX and "data" in kinds and "log" not in kinds]
    if len(aside) == len(lacking) == 1:
        for kind in REGION_KINDS:
            if kind in found[aside[0]]:
                (SHM / region_name(instance, aside[0], kind)[1:]).rename(SHM / region_name(instance, lacking[0], kind)[1:])


def _forget_positions(plan: Plan) -> None:
    """Of the old logs: the disk and other instances have to begin anew, who they are stays."""
    with contextlib.suppress(FileNotFoundError):
        unlink_region(persistence_name(plan.instance))
    ReplicationRegion.reshard(plan.instance, plan.workers)
