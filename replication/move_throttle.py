"""What the target of a slot move must know about its own set: who has the imported records yet."""

import contextlib
from collections import deque

from shmcache.errors import InstanceNotFound, LayoutMismatch
from shmcache.limits import MOVE_LAG_BYTES_MAX
from shmcache.protocol.cluster import Memory
from shmcache.protocol.membership import replica_id_of
from shmcache.protocol.persistence import PersistenceRegion, Row, Word

from .relay import Relay

Ends = dict[int, int]
"""A position in each of this node's logs."""


class Throttle:
    """Keeps an import from outrunning the standby or the ring."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        self._bytes_max = min(MOVE_LAG_BYTES_MAX, relay.publisher.ring_bytes // 4)
        self._imported: deque[tuple[int, Ends]] = deque()
        """Sizes of what the standby may lack. Positions do not show the size of a large value."""
        self._imported_bytes = 0
        self._disk: PersistenceRegion | None = None
        with contextlib.suppress(InstanceNotFound, LayoutMismatch):
            self._disk = PersistenceRegion.open(relay.snapshot.instance)

    def note_imported(self, size: int) -> None:
        self._imported.append((size, self._relay.heads()))
        self._imported_bytes += size

    def has_room(self, memory: Memory) -> bool:
        relay = self._relay
        while self._imported and not self._lag_bytes(memory, self._imported[0][1]):
            self._imported_bytes -= self._imported.popleft()[0]
        lags = self._imported_bytes, self._lag_bytes(memory, relay.heads()), relay.publisher.lag_bytes
        return relay.applier.bytes_in_flight + max(lags) < self._bytes_max

    def is_safe(self, memory: Memory, ends: Ends) -> bool:
        """Whether the logs up to there survive what an acknowledged write survives."""
        if self._lag_bytes(memory, ends):
            return False
        if self._disk is None or not self._disk.word(Word.ALWAYS):
            return True
        return all(self._disk.row(shard, Row.DURABLE) >= end for shard, end in ends.items())

    def _lag_bytes(self, memory: Memory, ends: Ends) -> int:
        """Of the slowest standby. A candidate counts, because its put may succeed after the move's."""
        lags = [0]
        for node_id in {*memory.orders.standbys, *([memory.state.standby] * memory.state.has_standby)}:
            follower = self._relay.acks.followers.get(replica_id_of(node_id))
            positions = follower.positions if follower else {}
            lags.append(sum(max(0, end - positions.get(shard, 0)) for shard, end in ends.items()))
        return max(lags)

    def close(self) -> None:
        if self._disk is not None:
            self._disk.close()
            self._disk = None
