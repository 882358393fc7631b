"""The role of an instance and the state of its data. Its stored `Identity` is derived from them."""

from dataclasses import dataclass, field, replace

from shmcache.protocol.shm.replication import (
    INDIRECT,
    Completeness,
    Fork,
    Identity,
    ReplicationRegion,
    Word,
    new_identity,
)

from .effects import Caller, Future
from .greeting import followed_directly
from .receiving.positions import Positions
from .succession.ancestry import Ancestry, Term, Terms, unpack


@dataclass(frozen=True, slots=True)
class Primary:
    """It takes writes, unless it is paused."""


@dataclass(frozen=True, slots=True)
class Replica:
    upstream: str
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
    term: Term | None = None
    """The one that a switchover has granted."""
    detach: list[Future[object]] = field(default_factory=list)
    """The replies to `Detach`."""


class State:
    def __init__(self, region: ReplicationRegion, *, has_peers: bool) -> None:
        stored = region.identity()
        assert stored is not None, "the region was taken"
        self.role: Primary | Replica | Promotion = (
            Primary() if stored.role == "primary" else Replica(stored.upstream)
        )
        self.replica_id, self.epoch, self.configured = stored.replica_id, stored.epoch, stored.configured
        self.endpoints = stored.relay_endpoint, stored.log_endpoint
        self._has_peers, self.ancestry = has_peers, unpack(Ancestry, region.ancestry()) or Ancestry()
        self.upstream_history = region.upstream_history() if stored.role == "replica" else 0
        self.contained_history = region.word(Word.CONTAINED_HISTORY)
        self.completeness, self.history, self.fork = region.completeness(), stored.history, stored.fork
        self.followed = stored.followed
        self.before_sync: object = None
        """In a cluster: `Node.version` of the complete data on which the present sync began."""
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
            "",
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
    def terms(self) -> Terms:
        return self.ancestry.terms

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
            self.before_sync = None
            self.note_positions()

    def take_over(self, epoch: int, heads: dict[int, int]) -> None:
        """`heads`: the ends of the own logs."""
        self.note_positions()
        if (followed := followed_directly(self.identity())) is not None:
            self.fork = Fork(followed.history, epoch, followed.positions, heads, followed.exact)
        self.epoch = epoch
        self.become_primary()

    def become_primary(self) -> None:
        self.role, self.upstream_history = Primary(), 0
        self.ancestry = replace(self.ancestry, source=0, is_forced=False, is_tentative=False)
        self.forget_positions()
        if self.is_syncing:
            self.completeness = Completeness.MIXED

    def become_replica(self, role: Replica) -> None:
        self.role = role
        if self.completeness is Completeness.MIXED:
            self.completeness = Completeness.SYNCING
