"""The state of an instance as its regions show it. No process is asked, so a hung one delays nothing."""

import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

from .. import _engine
from ..errors import InstanceNotFound
from ..protocol.shm import persistence, replication
from ..protocol.shm.names import region_name
from ..protocol.shm.regions import opened
from .cluster_status import Status, read_status
from .history import Row

_OPTIONS: Final = ("policy", "samples", "lfu_log_factor", "lfu_decay_ms")


class Vitals(NamedTuple):
    time: float
    monotonic: float
    shards: list[dict[str, Any]]
    """`_engine.region_info`, with `local_hits` and `local_misses`."""
    is_replica: bool = False
    epoch: int = 0
    behind_s: float | None = None
    """Age of a replica's data; None until its link has caught up once."""
    replicas_good: int = 0
    replicas_needed: int = 0
    aof: str = "off"
    aof_refuses: bool = False
    snapshots_failed: int = 0
    snapshot_error: str = ""
    aof_error: str = ""
    cluster: Status | None = None

    def total(self, name: str) -> int:
        return sum(shard[name] for shard in self.shards)

    def growth(self, before: "Vitals", name: str) -> list[int]:
        """Of a counter, by shard. Clients write some counters, and may lower them."""
        return [max(0, now[name] - then[name]) for now, then in zip(self.shards, before.shards, strict=True)]

    @property
    def options(self) -> dict[str, object]:
        memory = f"{self.total('memory_bytes') / 2**20:.1f} MB"
        of_workers = {name: self.shards[0][name] for name in _OPTIONS}
        return {"memory": memory, "min_replicas_to_write": self.replicas_needed} | of_workers


def _shard(instance: str, shard: int) -> dict[str, Any]:
    with opened(region_name(instance, shard, "data")) as data, opened(region_name(instance, shard, "hints")) as hints:
        hits, misses = _engine.local_lookups(hints)
        return _engine.region_info(data) | {"local_hits": hits, "local_misses": misses}


def read_vitals(instance: str, shards: int, pause: Callable[[], None] = lambda: None) -> Vitals:
    """`pause` is called after each shard. Raises OSError, EngineError, ShmcacheError."""
    found = Vitals(time.time(), time.monotonic(), [])
    for shard in range(shards):
        found.shards.append(_shard(instance, shard))
        pause()
    with suppress(InstanceNotFound), closing(replication.ReplicationRegion.open(instance)) as relay:
        is_replica = bool(relay.word(replication.Word.IS_REPLICA))
        current_ms = relay.word(replication.Word.CURRENT_AS_OF_MS)
        found = found._replace(
            is_replica=is_replica,
            epoch=relay.word(replication.Word.EPOCH),
            behind_s=max(0.0, found.time - current_ms / 1000) if is_replica and current_ms else None,
            replicas_good=relay.word(replication.Word.REPLICAS_GOOD),
            replicas_needed=(relay.replicas_needed() or (0, 0))[0],
            cluster=read_status(instance),
        )
    with suppress(InstanceNotFound), closing(persistence.PersistenceRegion.open(instance)) as keeper:
        found = found._replace(
            aof=keeper.state.name.lower(),
            aof_refuses=bool(keeper.word(persistence.Word.REFUSES)),
            snapshots_failed=keeper.word(persistence.Word.SNAPSHOTS_FAILED),
            snapshot_error=keeper.text(persistence.Text.SNAPSHOT_ERROR),
            aof_error=keeper.text(persistence.Text.AOF_ERROR),
        )
    return found


def row_between(before: Vitals, after: Vitals) -> Row:
    seconds = after.monotonic - before.monotonic

    def rate(*names: str) -> float:
        return sum(sum(after.growth(before, name)) for name in names) / seconds

    busy_ns = after.growth(before, "busy_ns")
    return Row(
        time=after.time,
        seconds=seconds,
        ops_per_s=rate("commands", "local_hits", "local_misses"),
        hits_per_s=rate("hits", "local_hits"),
        misses_per_s=rate("misses", "local_misses"),
        evicted_per_s=rate("evicted"),
        expired_per_s=rate("expired"),
        errors_per_s=rate("errors"),
        slow_per_s=rate("slow"),
        busy=min(1.0, max(busy_ns) / 1e9 / seconds),
        behind_s=after.behind_s or 0.0,
        busiest_shard=busy_ns.index(max(busy_ns)),
        replicas_good=after.replicas_good,
        keys=after.total("keys"),
        used_bytes=after.total("used_bytes"),
        memory_bytes=after.total("memory_bytes"),
    )
