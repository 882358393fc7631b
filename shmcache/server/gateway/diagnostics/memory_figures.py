"""The memory of an instance in the terms of Redis: of INFO memory and MEMORY STATS. No I/O.

What Redis calls its allocator's is the regions' here: *allocated* is what entries and index take, *active* the pages that hold them, *resident* all memory
that was taken from /dev/shm for both. The write logs are the replication backlog; they and the access marks do not count against the limit.
"""

from typing import Any, Final

from ....observation.shares import total_memory_bytes
from ..connection import State, Totals

_CONNECTION_BYTES: Final = 6_000
"""Of a connection that holds nothing. Measured."""


def held_bytes(state: State) -> int:
    """What a connection holds in all."""
    return _CONNECTION_BYTES + state.queued_bytes + state.input_bytes + state.output_bytes


class MemoryFigures:
    """Of all shards together."""

    def __init__(self, shards: list[dict[str, Any]], clients: Totals) -> None:
        """`shards`: from `Gateway.shard_stats`."""

        def total(name: str) -> int:
            return sum(shard.get(name, 0) for shard in shards)

        def most(name: str) -> int:
            return max((shard.get("scripts", {}).get(name, 0) for shard in shards), default=0)

        self.clients = clients.clients * _CONNECTION_BYTES + clients.buffer_bytes
        self.keys, self.used, self.limit = total("keys"), total("used_bytes"), total_memory_bytes(shards)
        self.peak = max(self.used, total("peak_bytes"))
        self.dataset, self.index, self.backlog = total("heap_used_bytes"), total("index_bytes"), total("log_bytes")
        self.overhead = max(0, self.used - self.dataset)
        self.allocated = self.dataset + self.index
        self.active = total("heap_committed_bytes") - total("heap_free_page_bytes") + self.index
        self.resident = total("heap_committed_bytes") + self.index
        self.beside = total("hints_bytes") + self.backlog
        # Each worker has all scripts and libraries that its clients used.
        self.scripts, self.script_bytes = most("scripts"), most("script_bytes")
        self.functions, self.libraries, self.lua = most("functions"), most("libraries"), most("lua_bytes")

    @staticmethod
    def ratio(part: int, whole: int) -> float:
        """1.0 for nothing."""
        return part / whole if whole > 0 else 1.0

    def info(self) -> dict[str, Any]:
        """The fields of INFO memory that are numbers of bytes, or made of them."""
        return {
            "used_memory": self.used,
            "used_memory_rss": self.resident,
            "used_memory_peak": self.peak,
            "used_memory_peak_perc": f"{100 * self.ratio(self.used, self.peak):.2f}%",
            "used_memory_overhead": self.overhead,
            "used_memory_startup": 0,
            "used_memory_dataset": self.dataset,
            "used_memory_dataset_perc": f"{100 * self.dataset / max(1, self.used):.2f}%",
            "allocator_allocated": self.allocated,
            "allocator_active": self.active,
            "allocator_resident": self.resident,
            "allocator_muzzy": 0,
            "used_memory_lua": self.lua,
            "used_memory_vm_eval": self.lua,
            "used_memory_scripts_eval": self.script_bytes,
            "number_of_cached_scripts": self.scripts,
            "number_of_functions": self.functions,
            "number_of_libraries": self.libraries,
            "used_memory_vm_functions": 0,
            "used_memory_vm_total": self.lua,
            "used_memory_functions": 0,
            "used_memory_scripts": self.script_bytes,
            "maxmemory": self.limit,
            "allocator_frag_ratio": f"{self.ratio(self.active, self.allocated):.2f}",
            "allocator_frag_bytes": self.active - self.allocated,
            "allocator_rss_ratio": f"{self.ratio(self.resident, self.active):.2f}",
            "allocator_rss_bytes": self.resident - self.active,
            "rss_overhead_ratio": "1.00",
            "rss_overhead_bytes": 0,
            "mem_fragmentation_ratio": f"{self.ratio(self.resident, self.used):.2f}",
            "mem_fragmentation_bytes": self.resident - self.used,
            "mem_not_counted_for_evict": self.beside,
            "mem_replication_backlog": self.backlog,
            "mem_total_replication_buffers": self.backlog,
            "mem_clients_slaves": 0,
            "mem_clients_normal": self.clients,
            "mem_cluster_links": 0,
            "mem_aof_buffer": 0,
        }

    def stats(self) -> dict[bytes, Any]:
        """As MEMORY STATS has them."""
        return {
            b"peak.allocated": self.peak,
            b"total.allocated": self.used,
            b"startup.allocated": 0,
            b"replication.backlog": self.backlog,
            b"clients.slaves": 0,
            b"clients.normal": self.clients,
            b"cluster.links": 0,
            b"aof.buffer": 0,
            b"lua.caches": self.script_bytes,
            b"functions.caches": 0,
            **({b"db.0": {b"overhead.hashtable.main": self.index, b"overhead.hashtable.expires": 0, b"overhead.hashtable.slot-to-keys": 0}} if self.keys else {}),
            b"overhead.total": self.overhead,
            b"keys.count": self.keys,
            b"keys.bytes-per-key": self.used // self.keys if self.keys else 0,
            b"dataset.bytes": self.dataset,
            b"dataset.percentage": 100 * self.dataset / max(1, self.used),
            b"peak.percentage": 100 * self.ratio(self.used, self.peak),
            b"allocator.allocated": self.allocated,
            b"allocator.active": self.active,
            b"allocator.resident": self.resident,
            b"allocator-fragmentation.ratio": self.ratio(self.active, self.allocated),
            b"allocator-fragmentation.bytes": self.active - self.allocated,
            b"allocator-rss.ratio": self.ratio(self.resident, self.active),
            b"allocator-rss.bytes": self.resident - self.active,
            b"rss-overhead.ratio": 1.0,
            b"rss-overhead.bytes": 0,
            b"fragmentation": self.ratio(self.resident, self.used),
            b"fragmentation.bytes": self.resident - self.used,
        }
