"""What a router knows of its instance's replication: the role, and how far the logs have come."""

import contextlib
import time
from collections.abc import Sequence

from ..._engine import EngineError, Pages
from ...errors import ShmcacheError
from ...limits import REPLICATION_LOOK_S
from ...protocol.shm.directory import DirectorySnapshot, Trait, traits_of
from ...protocol.shm.regions import opened
from ...protocol.shm.replication import ReplicationRegion, Word
from ...protocol.shm.slot_table import SlotTable
from .cluster_view import ClusterView
from .forwarder import Primary


class ReplicationView:
    def __init__(self, snapshot: DirectorySnapshot, cluster: ClusterView | None = None) -> None:
        self._snapshot, self._cluster = snapshot, cluster
        self._region: ReplicationRegion | None = None
        self._open_at = 0.0
        self._body = self._orders = -1
        self._upstream = ""
        self._logs: list[Pages] = []

    def follow(self, snapshot: DirectorySnapshot) -> None:
        """The directory has changed: a relay may have started, or other logs have the same names."""
        self._snapshot, self._open_at, self._logs = snapshot, 0.0, []

    @property
    def has_changed(self) -> bool:
        """Whether `primary` may give another answer than before."""
        if self._region is None:
            return False
        if self._region.word(Word.BODY) != self._body:
            return True
        return self._cluster is not None and self._cluster.orders_serial != self._orders

    def open(self) -> None:
        """Look for the replication region now and then, until there is one."""
        if self._region is None and (now := time.monotonic()) >= self._open_at:
            self._open_at = now + REPLICATION_LOOK_S
            try:
                self._region = ReplicationRegion.open(self._snapshot.instance)
            except ShmcacheError:
                return

    def primary(self) -> Primary | None:
        """Where writes are forwarded to; None if the own workers get them."""
        region = self._region
        if region is None:
            return None
        body = region.word(Word.BODY)
        if body != self._body and (identity := region.identity()) is not None:
            forwards = identity.role == "replica" and region.word(Word.FORWARD_WRITES)
            self._body, self._upstream = body, identity.upstream if forwards else ""
        if self._cluster is None:
            return Primary(self._upstream) if self._upstream else None
        self._orders = self._cluster.orders_serial
        return self._cluster.primary(self._upstream) if self._upstream else None

    @property
    def is_replicated(self) -> bool:
        """Whether the instance has had a relay, or waits for replicas."""
        return self._region is not None or Trait.ACKS in traits_of(self._snapshot.instance)

    @property
    def is_replica(self) -> bool:
        return self._word(Word.IS_REPLICA) != 0

    @property
    def is_syncing(self) -> bool:
        """Or about to be, because it has had no handshake yet."""
        return self._word(Word.FULL_SYNCS) % 2 == 1 or not self.primary_table.shards

    @property
    def epoch_fields(self) -> dict[str, int]:
        """For the reply to `clock`."""
        self.open()
        return {"epoch": max(1, self._word(Word.EPOCH)), "epoch_us": self._word(Word.EPOCH_BEGAN_US)}

    @property
    def primary_table(self) -> SlotTable:
        """Without shards until the relay's handshake."""
        return SlotTable(0) if self._region is None else self._region.upstream_table()

    def _word(self, word: Word) -> int:
        return 0 if self._region is None else self._region.word(word)

    def has_applied(self, stamps: Sequence[int]) -> bool:
        """Whether each log of the primary is applied here up to its stamp."""
        region = self._region
        if region is None or region.word(Word.UPSTREAM_SHARDS) != len(stamps):
            return False
        return all(region.stamp(shard) >= stamp for shard, stamp in enumerate(stamps))

    def guards(self) -> list[tuple[Pages, int, int]]:
        return [] if self._region is None else self._region.guards(Word.BODY, Word.IS_REPLICA)

    def logs(self) -> list[Pages]:
        """Of a primary. Empty while they cannot be mapped."""
        if self.is_replica:
            return []
        with contextlib.suppress(OSError, EngineError, ShmcacheError):
            self._logs = self._logs or [_mapped(record.log_name) for record in self._snapshot.shards]
        return self._logs


def _mapped(name: str) -> Pages:
    with opened(name) as fd:
        return Pages(fd)
