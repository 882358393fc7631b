"""Regions of earlier releases, whose workers move the subkeys into trees (docs/internals/tree.md)."""

from collections.abc import Iterable, Mapping

from ...._engine import PACKED_ELEMENT_BYTES_MAX
from ....errors import NoSpace
from ....limits import CONVERSION_LEAF_BYTES, CONVERSION_SHARD_BYTES
from ....option_values import format_size
from ....protocol.attach import header_of
from ..regions import list_objects


def unconverted(instance: str) -> list[Mapping[str, int]]:
    """The headers of the data regions that have subkeys outside of trees."""
    headers = [header_of(item.name) for item in list_objects(instance) if item.name.endswith(".data")]
    return [header for header in headers if header and header["parts"] and not header["has_trees"]]


def subkeys_left(instance: str) -> int:
    return sum(header["parts"] for header in unconverted(instance))


def check_room(headers: Iterable[Mapping[str, int]], free_bytes: int) -> None:
    """Raises NoSpace. No header counts the large subkeys, so this assumes as many as its memory can hold."""
    needed = 0
    for header in headers:
        leaves = header["parts"]
        if not header["node"]:
            leaves = min(leaves, header["used_bytes"] // PACKED_ELEMENT_BYTES_MAX)
        needed += CONVERSION_SHARD_BYTES + leaves * CONVERSION_LEAF_BYTES
    if needed > free_bytes:
        raise NoSpace(
            f"converting the large collections of an earlier release needs up to {format_size(needed)} in "
            f"/dev/shm, where {format_size(free_bytes)} are free: enlarge it (mount -o remount,size=... "
            "/dev/shm), or start with --cold, which keeps only the data in --data-dir"
        )
