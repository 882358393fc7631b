"""The worker count and the sizes of regions and write logs, where the configuration leaves them open."""

import contextlib
import os
import struct
from typing import Final, NamedTuple

from ... import _engine
from ...config import Config
from ...errors import ShmcacheError
from ...limits import (
    DEFAULT_LOG_BYTES_MIN,
    DEFAULT_LOG_SHARE_MAX,
    DEFAULT_SHARD_BYTES_MIN,
    PAGE_BYTES,
    SHARDS_CAPACITY_BYTES_MAX,
)
from ...protocol.shm.directory import SHARDS_MAX
from ...protocol.shm.names import region_name
from ...protocol.shm.regions import opened
from .regions import leftovers

_LOG_HEADER: Final = struct.Struct("<16xQ")
"""Magic, layout version, size of the ring (docs/internals/log-and-files.md)."""


class Sizes(NamedTuple):
    workers: int
    log_bytes: int
    """Of each shard; 0: unknown."""


def existing_sizes(instance: str) -> Sizes | None:
    """Of the regions that an earlier run left. None if there are none, or the start will reject them."""
    try:
        # After an interrupted resharding the new regions come first.
        first = next((item for item in leftovers(instance) if item.info is not None), None)
    except OSError, ShmcacheError:
        return None
    if first is None or first.info is None:
        return None
    log_bytes = 0
    with contextlib.suppress(OSError, ShmcacheError, struct.error):
        with opened(region_name(instance, first.shard, "log")) as fd:
            (log_bytes,) = _LOG_HEADER.unpack(os.pread(fd, _LOG_HEADER.size, 0))
    return Sizes(first.info["shards"], log_bytes)


def choose_capacity(memory_bytes: int, workers: int) -> int:
    """The largest limit that a new shard needs in order to borrow."""
    return min(memory_bytes, SHARDS_CAPACITY_BYTES_MAX // workers)


def choose_sizes(config: Config, cores: int, existing: Sizes | None) -> Sizes:
    """Options come first, then the existing regions, then defaults that follow the memory.

    Each worker takes memory of its own and each log its whole size at once, so a small cache on a large host
    gets fewer workers than cores.
    """
    memory, workers = config.memory.memory, config.instance.workers
    if not workers and existing is not None and memory // existing.workers >= _engine.MIN_MEMORY_BYTES:
        workers = existing.workers
    workers = workers or max(1, min(cores, memory // DEFAULT_SHARD_BYTES_MIN, SHARDS_MAX))
    if "log_size" in config.memory.model_fields_set:
        log_bytes = config.memory.log_size
    elif existing is not None and existing.workers == workers and existing.log_bytes:
        log_bytes = existing.log_bytes
    else:
        share = int(memory / workers * DEFAULT_LOG_SHARE_MAX)
        log_bytes = min(config.memory.log_size, max(DEFAULT_LOG_BYTES_MIN, share))
    return Sizes(workers, -(-log_bytes // PAGE_BYTES) * PAGE_BYTES)
