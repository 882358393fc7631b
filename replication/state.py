"""The role of an instance and the state of its data. Its stored `Identity` is derived from them."""

from dataclasses import dataclass, field
from typing import NamedTuple

from shmcache.errors import CacheTimeout
from shmcache.limits import FENCES_MAX, REPLICAS_MAX
from shmcache.protocol.shm.replication import (
    INDIRECT,
    Completeness,
    Fork,
    Identity,
    ReplicationRegion,
    Word,
    new_identity,
)

from .context import Context
from .effects import Caller, Future
from .greeting import followed_directly
from .receiving.positions import Positions
from .receiving.walks import Walk


@dataclass(frozen=True, slots=True)
class Primary:
    """It takes writes, unless it is paused."""


@dataclass(frozen=True, slots=True)
class Replica:
    upstream: str
    is_tentative: bool = False
    """It was the primary, and is that again if the upstream turns out to follow it."""
    has_handed_over: bool = False
    """It has just given its role to the upstream, in a switchover."""


@dataclass(slots=True)
class Promotion:
    """The links are closed, and the paused workers apply what they were given."""

    former: Primary | Replica
    epoch: int
    until: float
    callers: list[Caller | str] = field(default_factory=list)
    """Operators, or the address of the primary in a switchover."""
    emptying: Walk | None = None
    """In a cluster: deletes the data of an unfinished sync."""
    detach: Future[object] | None = None
    """The upstream's reply to `Detach`."""

    @property
    def is_split(self) -> bool:
        """Whether the upstream keeps its role. A tentative replica has none of its data to take over with."""
        if self.detach is None:
            return False
        is_tentative = isinstance(self.former, Replica) and self.former.is_tentative
        return is_tentative or not isinstance(self.detach.result, CacheTimeout)


class Split(NamedTuple):
    instance: str
    """The other side's address, or its name if it announces none."""
    was: str
    """What it was to this instance: "primary" or "replica"."""
    time_ms: int


class Splits:
    """The instances that REPLICAOF NO ONE has separated from this one, until the relay restarts."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.latest: list[Split] = []

    def add(self, instance: str, was: str) -> None:
        self._context.log.warning(
            f"REPLICAOF NO ONE has split this instance from its {was}: their data are independent now",
            other=instance,
        )
        self.remove(instance)
        self.latest = [*self.latest, Split(instance, was, self._context.unix_ms)][-REPLICAS_MAX:]

    def remove(self, *instances: str) -> None:
        """One side replicates from the other again."""
        self.latest = [split for split in self.latest if split.instance not in instances]


class State:
    def __init__(self, region: ReplicationRegion, *, has_peers: bool) -> None:
        stored = region.identity()
        assert stored is not None, "the region was taken"
        self.role: Primary | Replica | Promotion = (
            Primary() if stored.role == "primary" else Replica(stored.upstream)
        )
        self.replica_id, self.epoch, self.configured = stored.replica_id, stored.epoch, stored.configured
        self.endpoints = stored.relay_endpoint, stored.log_endpoint
        self._has_peers, self.offered_epoch = has_peers, region.word(Word.OFFERED_EPOCH)
        self.successor = region.word(Word.SUCCESSOR)
        self.upstream_history = region.upstream_history() if stored.role == "replica" else 0
        self.fences = stored.fence.splitlines()
        self.completeness, self.history, self.fork = region.completeness(), stored.history, stored.fork
        self.followed = stored.followed
        self._sources: dict[str, Positions] = {}
        """By address: where the data came from. They outlive their links."""

    def identity(self) -> Identity:
        role = self.settled_role
        return Identity(
            self.replica_id,
            self.history,
            "primary" if isinstance(role, Primary) else "replica",
            self.epoch,
            self.upstream,
            self.followed,
            self.is_syncing,
            self.fork,
            "\n".join(self.fences),
            self.configured,
            *self.endpoints,
        )

    @property
    def settled_role(self) -> Primary | Replica:
        return self.role.former if isinstance(self.role, Promotion) else self.role

    @property
    def is_primary(self) -> bool:
        return isinstance(self.settled_role, Primary)

    @property
    def merges(self) -> bool:
        """Whether its links are to active-active peers. Their syncs add to its data, which stay complete."""
        return self._has_peers and self.is_primary

    @property
    def may_be_replaced(self) -> bool:
        """A switchover has asked a replica to take the role, and the outcome is unknown."""
        return self.offered_epoch > self.epoch

    @property
    def upstream(self) -> str:
        return role.upstream if isinstance(role := self.settled_role, Replica) else ""

    @property
    def is_syncing(self) -> bool:
        return self.completeness is Completeness.SYNCING

    def receive_from(self, address: str, positions: Positions) -> None:
        self._sources = (self._sources if self.merges else {}) | {address: positions}
        self.note_positions()

    def note_positions(self) -> None:
        for address, source in self._sources.items():
            if (followed := source.followed()) is not None:
                indirect = {INDIRECT: source.indirect} if source.indirect else {}
                self.followed = (self.followed if self.merges else {}) | {address: followed} | indirect

    def forget_positions(self) -> None:
        """An instance that takes writes cannot resume from them."""
        self._sources, self.followed = {}, {}

    def begin_history(self, completeness: Completeness) -> None:
        """At both ends of a sync: the own logs no longer lead to the data, so replicas start again."""
        if not self.merges:
            self.completeness, self.history = completeness, new_identity().history
            self.followed, self.fork = {}, None
        if completeness is Completeness.COMPLETE:
            self.note_positions()

    def take_over(self, epoch: int, heads: dict[int, int], fence: str) -> None:
        """`heads`: the ends of the own logs."""
        self.note_positions()
        if (followed := followed_directly(self.identity())) is not None:
            self.fork = Fork(followed.history, epoch, followed.positions, heads, followed.exact)
        self.epoch = epoch
        self.add_fence(fence)
        self.become_primary()

    def add_fence(self, address: str) -> None:
        if address and address not in self.fences:
            self.fences = [*self.fences, address][-FENCES_MAX:]

    def become_primary(self) -> None:
        self.role, self.upstream_history = Primary(), 0
        self.forget_positions()
        if self.is_syncing:
            self.completeness = Completeness.MIXED

    def become_replica(self, role: Replica) -> None:
        self.role = role
        if self.completeness is Completeness.MIXED:
            self.completeness = Completeness.SYNCING
