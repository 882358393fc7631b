"""Arithmetic of the figures: ratios, and totals over shards. No I/O."""

from typing import Any

from shmcache.observation.shares import total_memory_bytes

_FIRST_SLABS_BYTES = 7 << 20
"""A slab of 64 KB for each of the heap's 105 size classes, rounded up."""
SUMMED = (
    "keys", "expires", "used_bytes", "heap_used_bytes", "heap_committed_bytes", "heap_free_page_bytes",
    "index_bytes", "hints_bytes", "hits", "misses", "local_hits", "local_misses", "expired", "evicted", "commands", "errors",
    "viewed_bytes", "set_aside_bytes", "refaults", "taken_bytes", "released_bytes",
)  # fmt: skip


def fragmentation(shard: dict[str, Any]) -> float:
    """Committed heap over used heap: 1.0 is perfect. 1.0 for an empty one; pages that any class may take do not count."""
    used = shard["heap_used_bytes"]
    taken = shard["heap_committed_bytes"] - shard["heap_free_page_bytes"]
    return round(taken / used, 3) if used else 1.0


def is_nearly_empty(figures: dict[str, Any], shards: int) -> bool:
    """Whether the fragmentation only reflects that each size of entry starts with a whole slab."""
    taken = figures["heap_committed_bytes"] - figures["heap_free_page_bytes"]
    return bool(2 * figures["heap_used_bytes"] < taken <= shards * _FIRST_SLABS_BYTES)


def hit_ratio(figures: dict[str, Any]) -> float | None:
    """Hits over lookups, None before the first."""
    lookups = figures["hits"] + figures["misses"]
    return round(figures["hits"] / lookups, 4) if lookups else None


def total(shards: list[dict[str, Any]]) -> dict[str, Any]:
    """One column for all shards. A percentile of several shards is the worst of them: percentiles cannot be added.
    A client maps every shard, so that the number of clients is the largest one."""
    summed: dict[str, Any] = {name: sum(shard[name] for shard in shards) for name in SUMMED}
    summed["ops_per_s"] = round(sum(shard["ops_per_s"] for shard in shards), 1)
    summed["memory_bytes"] = total_memory_bytes(shards)
    summed["clients"] = max((shard.get("clients", 0) for shard in shards), default=0)
    families: dict[str, dict[str, int]] = {}
    for shard in shards:
        for family, numbers in shard["latencies"].items():
            merged = families.setdefault(family, dict.fromkeys(numbers, 0))
            for name, value in numbers.items():
                merged[name] = merged[name] + value if name == "count" else max(merged[name], value)
    summed["latencies"] = families
    summed["fragmentation"] = fragmentation(summed)
    summed["hit_ratio"] = hit_ratio(summed)
    return summed
