"""How fast the target of a slot move may import."""

from collections import deque

from shmcache.limits import MOVE_LAG_BYTES_MAX
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.membership import replica_id_of

from ..node import Node

Ends = dict[int, int]
"""A position in each of this node's logs."""


def standbys_of(memory: Memory) -> set[str]:
    """A candidate counts, because its put may succeed after the move's."""
    return {*memory.orders.standbys, *([memory.state.standby] * memory.state.has_standby)}


class Throttle:
    """Keeps an import from outrunning the standby or the ring."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.bytes_max = min(MOVE_LAG_BYTES_MAX, node.publisher.ring_bytes // 4)
        self._imported: deque[tuple[int, Ends]] = deque()
        """Sizes of what the standby may lack. Positions do not show the size of a large value."""
        self._imported_bytes = 0

    def note_imported(self, size: int) -> None:
        self._imported.append((size, self._node.heads()))
        self._imported_bytes += size

    def has_room(self, memory: Memory) -> bool:
        node = self._node
        while self._imported and not self._lag_bytes(memory, self._imported[0][1]):
            self._imported_bytes -= self._imported.popleft()[0]
        lags = self._imported_bytes, self._lag_bytes(memory, node.heads()), node.publisher.lag_bytes
        return node.applier.bytes_in_flight + max(lags) < self.bytes_max

    def _lag_bytes(self, memory: Memory, ends: Ends) -> int:
        """Of the slowest standby."""
        lags = [0]
        for node_id in standbys_of(memory):
            follower = self._node.acks.followers.get(replica_id_of(node_id))
            positions = follower.positions if follower else {}
            lags.append(sum(max(0, end - positions.get(shard, 0)) for shard, end in ends.items()))
        return max(lags)
