"""The migration of regions from before 0.4.0, whose subkeys move into trees (docs/internals/tree.md).

A start runs it before it moves shards or starts other processes, so those only ever see trees.
"""

import shutil
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, Final

from ...._engine import PACKED_ELEMENT_BYTES_MAX, EngineError
from ....config import Config
from ....errors import NoSpace
from ....limits import CONVERSION_LEAF_BYTES, CONVERSION_SHARD_BYTES
from ....option_values import format_size
from ....protocol.attach import header_of
from ....protocol.shm.directory import SHARDS_MAX
from ....protocol.shm.names import region_name
from ..plan import Plan
from ..regions import SHM, Leftover
from .resharding import attach_once

_REPORT_S: Final = 0.2


def unconverted(found: Iterable[Leftover]) -> dict[int, Mapping[str, int]]:
    """The headers of the old regions, by shard. Those of an interrupted move have no log, and are copied."""
    infos = {item.shard: item.info for item in found if item.shard < SHARDS_MAX}
    return {shard: info for shard, info in sorted(infos.items()) if info and not info["has_trees"]}


def convert(
    config: Config, plan: Plan, found: list[Leftover], log: Any, progress: Callable[[int, int], object]
) -> None:
    """Raises NoSpace. The next start continues an interrupted conversion."""
    headers = unconverted(found)
    check_room(headers.values(), shutil.disk_usage(SHM).free)
    if subkeys := sum(header["parts"] for header in headers.values()):
        log.info("converting large collections", subkeys=subkeys)
    # The shards begin in ascending order, because a prepared part waits for the decision of a lower one.
    with ThreadPoolExecutor(plan.workers, "convert") as pool:
        attaches = [pool.submit(attach_once, config, plan, shard, log) for shard in headers]
        try:
            while wait(attaches, _REPORT_S).not_done:
                now = [header_of(region_name(plan.instance, shard, "data")) for shard in headers]
                left = sum(header["parts"] for header in now if header and not header["has_trees"])
                progress(max(0, subkeys - left), subkeys)
            for attach in attaches:
                attach.result()
        except EngineError as error:
            raise NoSpace(
                f"the data of an earlier release were not converted, and are kept: {error}"
            ) from None
        finally:
            pool.shutdown(cancel_futures=True)


def check_room(headers: Iterable[Mapping[str, int]], free_bytes: int) -> None:
    """Raises NoSpace. No header counts the large subkeys, so this assumes as many as its memory can hold."""
    needed = 0
    for header in headers:
        if leaves := header["parts"]:
            if not header["node"]:
                leaves = min(leaves, header["used_bytes"] // PACKED_ELEMENT_BYTES_MAX)
            needed += CONVERSION_SHARD_BYTES + leaves * CONVERSION_LEAF_BYTES
    if needed > free_bytes:
        raise NoSpace(
            f"converting the large collections of an earlier release needs up to {format_size(needed)} in "
            f"/dev/shm, where {format_size(free_bytes)} are free: enlarge it (mount -o remount,size=... "
            "/dev/shm), or start with --cold, which keeps only the data in --data-dir"
        )
