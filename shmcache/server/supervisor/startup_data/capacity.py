"""Whether a larger `--memory` moves the data to new regions, because a region's capacity is fixed.

A move takes minutes on a large node, and costs its replicas a full sync. So it happens only if the start
raises the memory, one shard could then hold notably more, and the host has room for the move.
"""

import contextlib
import shutil
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import psutil

from .... import _engine
from ....config import Config, format_size
from ....errors import LayoutMismatch, ShmcacheError
from ....limits import RESHARD_ENTRY_BYTES, RESHARD_SPARE_DIVISOR
from ....protocol.shm.names import region_name
from ....protocol.shm.regions import opened
from ....protocol.shm.streams import stream_threads
from ..plan import Plan
from ..regions import SHM, leftovers, list_objects
from ..sizing import choose_capacity


def wanted_capacity(memory_bytes: int, workers: int) -> int:
    """What a shard could use in a new region, less the part that a cache with room leaves free anyway."""
    new = max(choose_capacity(memory_bytes, workers), _engine.default_capacity_bytes(memory_bytes // workers))
    usable = min(new, memory_bytes)
    return usable - usable // _engine.ROOM_DIVISOR


def is_outgrown(header: Mapping[str, int], memory_bytes: int, workers: int) -> bool:
    """An unchanged share keeps its region, even one that an earlier release made or left too small."""
    is_raised = header["memory_bytes"] < memory_bytes // workers
    return is_raised and header["capacity_bytes"] < wanted_capacity(memory_bytes, workers)


def with_capacity(config: Config, plan: Plan, limit_bytes: int | None, log: Any) -> Plan:
    """`limit_bytes`: of the control group."""
    memory, headers = config.memory.memory, []
    if not config.instance.cold and not config.memory.fixed_shares:
        with contextlib.suppress(LayoutMismatch):
            headers = [item.info for item in leftovers(plan.instance) if item.info]
    # The others move in any case.
    usable = [one for one in headers if one["shards"] == plan.workers]
    usable = [one for one in usable if one["capacity_bytes"] >= plan.shard_memory_bytes]
    if not any(is_outgrown(one, memory, plan.workers) for one in usable):
        return plan
    taken = sum(item.allocated_bytes for item in list_objects(plan.instance))
    entries = sum(one["keys"] + one["parts"] + one["tombstones"] for one in usable)
    needed = taken // RESHARD_SPARE_DIVISOR + entries * RESHARD_ENTRY_BYTES + plan.workers * plan.log_bytes
    kept = sorted((_kept_bytes(plan.instance, one) for one in usable), reverse=True)
    needed += sum(kept[: max(1, stream_threads(len(kept)))])
    if needed <= (free := _free_bytes(taken, limit_bytes)):
        return replace(plan, wanted_capacity_bytes=wanted_capacity(memory, plan.workers))
    log.warning(
        "too little free memory to move the data to larger regions: one shard cannot use all of --memory",
        needed=format_size(needed),
        free=format_size(free),
        shard_capacity=format_size(usable[0]["capacity_bytes"]),
    )
    return plan


def _kept_bytes(instance: str, header: Mapping[str, int]) -> int:
    """An old shard keeps the heads and branches of its large collections until all of it is copied."""
    if not header["parts"]:
        return 0
    data, hints = (region_name(instance, header["shard"], kind) for kind in ("data", "hints"))
    with (
        contextlib.suppress(ShmcacheError, _engine.EngineError, OSError),
        opened(data) as data_fd,
        opened(hints, writable=True) as hints_fd,
    ):
        return _engine.kept_bytes(data_fd, hints_fd)
    return header["used_bytes"]


def _free_bytes(taken_bytes: int, limit_bytes: int | None) -> int:
    # /dev/shm may be larger than the memory that the host has left.
    free: int = min(shutil.disk_usage(SHM).free, psutil.virtual_memory().available)
    return free if limit_bytes is None else min(free, limit_bytes - taken_bytes)
