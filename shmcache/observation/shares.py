"""The memory of a whole instance, from the figures of its shards."""

from collections.abc import Iterable, Mapping
from typing import Any


def total_memory_bytes(shards: Iterable[Mapping[str, Any]]) -> int:
    """The sum of the shares, which is exact also while memory moves.

    In a region's header, `memory_bytes` is the share.
    """
    return sum(shard["share_bytes" if "share_bytes" in shard else "memory_bytes"] for shard in shards)


def nominal_bytes(header: Mapping[str, Any]) -> int:
    """A shard's limit plus its part of the free memory, from its region's header."""
    return int(header["limit_bytes"] + header.get("pool_bytes", 0))
