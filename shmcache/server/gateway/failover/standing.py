"""What the cluster region means for Redis clients at one moment. No I/O or clock."""

import hashlib
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from ....cluster.timing import Timing
from ....limits import RESP_FAILOVER_HOLD_MS
from ....protocol.shm.cluster import Memory
from ....protocol.wire.membership import NodeRecord, name_of
from ....protocol.wire.slot_owners import ALL_SLOTS, Served

UNSHARDED: Final = Served(0, ALL_SLOTS)
Address = tuple[str, int]


class Phase(Enum):
    LEADING = auto()
    """The primary, with a lease."""
    PAUSED = auto()
    """The same during a planned failover: writes are held."""
    FENCED = auto()
    """A primary without a lease, or a node without a role: reads and writes are held."""
    DRAINING = auto()
    """A replica that clients may still take for the primary: it closes each connection after a command.

    redis-py asks Sentinel only between commands, and retries a failed one at the same address. So after a
    planned failover these last commands are forwarded to the new primary.
    """
    FOLLOWING = auto()
    """A replica."""
    SUCCEEDING = auto()
    """A standby that clients are sent to, because its primary is silent."""


@dataclass(frozen=True, slots=True)
class Standing:
    """Times are microseconds of CLOCK_BOOTTIME."""

    memory: Memory
    timing: Timing
    now_us: int
    lease_until_us: int
    contact_us: int
    """When the primary last renewed its lease with this node."""
    promise_until_us: int
    served: Served = UNSHARDED

    @property
    def hold_us(self) -> int:
        """How long commands are held. It always covers the time until a standby may write."""
        return max(RESP_FAILOVER_HOLD_MS * 1000, 2 * self.timing.promise)

    @property
    def is_primary(self) -> bool:
        return self.memory.orders.role == "primary"

    @property
    def silent_us(self) -> int:
        """Since the primary's latest renewal. The promise also starts again with a new epoch."""
        if self.is_primary:
            return 0
        return max(0, self.now_us - max(self.contact_us, self.promise_until_us - self.timing.promise))

    @property
    def phase(self) -> Phase:
        """Never DRAINING, which depends on what came before."""
        orders = self.memory.orders
        if not orders.role or (self.is_primary and self.now_us >= self.lease_until_us):
            return Phase.FENCED
        if self.is_primary:
            return Phase.PAUSED if orders.is_paused else Phase.LEADING
        is_expected = orders.is_standby and self._expects_standby(self._margin_us)
        return Phase.SUCCEEDING if is_expected else Phase.FOLLOWING

    @property
    def succeeding_us(self) -> int:
        """For how long a standby has been SUCCEEDING."""
        return self.silent_us - self.timing.silence + self._margin_us

    @property
    def _margin_us(self) -> int:
        """Other nodes may have received the last renewal a little earlier or later."""
        return self.timing.renew // 2

    def _expects_standby(self, margin_us: int = 0) -> bool:
        is_due = -margin_us <= self.silent_us - self.timing.silence < self.hold_us + margin_us
        return is_due and self.memory.state.has_standby and not self.memory.is_superseded

    @property
    def master_id(self) -> str:
        """The node that Sentinel and Redis Cluster clients are sent to."""
        state = self.memory.state
        return state.standby if self._expects_standby() else state.primary

    @property
    def master(self) -> NodeRecord | None:
        return self.record_of(self.master_id)

    @property
    def is_master_down(self) -> bool:
        """Whether clients should ask another node."""
        if self.is_primary:
            return self.now_us >= self.lease_until_us
        master = self.master
        if master is None or master.id != self.master_id or self.memory.is_superseded:
            return True
        return self.silent_us >= self.timing.silence and not self._expects_standby()

    def record_of(self, node_id: str) -> NodeRecord | None:
        """The record under that node's name, which may be of a later start."""
        name, own = name_of(node_id), self.memory.node
        return own if name == own.name and not self.memory.is_superseded else self.memory.nodes.get(name)


def digest(text: str) -> str:
    """Redis' ids have 40 hexadecimal digits."""
    return hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


def redis_id(standing: Standing, node: NodeRecord) -> str:
    """A node's id as a Sentinel or in Redis Cluster. It survives the loss of the node's data."""
    return digest(f"{standing.memory.cluster_id}{node.name}")


def address_of(node: NodeRecord | None, has_tls: bool = False) -> Address | None:
    """A node's Redis port for a client with or without TLS. If it has only one, that one."""
    return parse_address(((has_tls and node.resp_tls) or node.resp) if node else "")


def parse_address(text: str) -> Address | None:
    """A field of a node's record; None unless it is `HOST:PORT`."""
    host, _, port = text.rpartition(":")
    is_valid = host.isprintable() and " " not in host and port.isascii() and port.isdecimal()
    return (host.strip("[]"), int(port)) if host and is_valid else None
