"""This instance, as the roles, the links and the slot moves share it."""

import secrets

from shmcache.errors import InstanceNotFound
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.shm.persistence import PersistenceRegion
from shmcache.protocol.shm.replication import ReplicationRegion, Word

from .acks import Acknowledgements
from .backlog import Backlog
from .context import Context
from .copying import CopyPool
from .libraries import Libraries, Store
from .receiving.applying import Applier
from .receiving.arrivals import Arrivals
from .receiving.jobs import Batch
from .settings import RelayOptions
from .shipping import OwnLogs, Publisher
from .state import Promotion, State
from .succession.ancestry import Ancestry, Kind, Stored, Term, unpack, usable
from .succession.findings import Conflicts, Splits
from .succession.peers import Peers
from .succession.role_file import RoleFile
from .succession.rules import Copy
from .succession.unknown import ancestry_of


class Node:
    def __init__(
        self, context: Context, settings: RelayOptions, region: ReplicationRegion, logs: OwnLogs, store: Store
    ) -> None:
        self.context, self.settings, self.region, self.logs = context, settings, region, logs
        self.name = logs.snapshot.instance
        self.state = State(region, has_peers=bool(settings.peers))
        self.publisher = Publisher(logs, context, compress=settings.compress)
        self.applier = Applier(
            logs.snapshot, context, settings.node, logs.watch(), holds_drops=settings.in_cluster
        )
        recalls = self.state.is_primary and not settings.in_cluster
        self.acks = Acknowledgements(
            region, logs.shards, settings.replicas, settings.lag_bytes_max, recalls=recalls
        )
        self.libraries = Libraries(store, self.applier)
        self.arrivals = Arrivals(region, context)
        self.splits, self.conflicts = Splits(context, self.state), Conflicts(context)
        at_start = unpack(Stored, settings.ancestry.encode())
        self.state.ancestry = self._first_ancestry(at_start)
        self.role_file = RoleFile(context, self.state, at_start)
        self.peers = Peers(self)
        self.pool = CopyPool(context, compress=settings.compress, libraries=store.paths)
        self.backlog = Backlog() if settings.in_cluster else None
        self.memory = logs.cluster.memory() if logs.cluster else Memory()
        """In a cluster: the agent's, with its orders."""
        self.needs_sync = False
        """The link refuses a full sync, because this node is the standby."""
        self.is_paused = self.state.ancestry.grant is not None
        """Writes are refused because of a switchover, or by the agent's orders."""
        self.outdated_term = 0
        """The id of the last own term, if a primary has announced a promotion that these data lack."""
        self.stamp_floor = 0
        self.told = Batch()
        """Done when all workers have the current role."""

    def _first_ancestry(self, at_start: Stored | None) -> Ancestry:
        state, identity = self.state, self.region.identity()
        if self.settings.in_cluster:
            return Ancestry()
        if state.terms or not state.is_primary:
            return state.ancestry
        assert identity is not None
        # Only a relay stores this word.
        is_first = not self.region.word(Word.EPOCH)
        if is_first and self.settings.replica_of:
            return Ancestry()
        if is_first and at_start and at_start.ancestry.terms:
            return at_start.ancestry
        found = ancestry_of(identity, self.region.word(Word.OFFERED_EPOCH), self.name, self.created_ms)
        return found.with_last(kind="start") if is_first and state.epoch == 1 else found

    @property
    def created_ms(self) -> int:
        return min(self.logs.figures("created_ms"))

    def new_term(self, kind: Kind, epoch: int) -> Term:
        address, stamp = usable(self.settings.announce), max(self.logs.figures("last_stamp"))
        return Term(secrets.randbits(63), kind, epoch, self.name, address, self.context.unix_ms, stamp)

    def copy(self) -> Copy:
        """The own data, for the guard."""
        state, has_files = self.state, bool(self.settings.ancestry)
        stamp = None if state.is_syncing else max(self.logs.figures("last_stamp"))
        is_empty = not (state.is_syncing or any(self.logs.keys()))
        return Copy(state.terms, stamp, is_empty, state.ancestry.is_forced, has_files)

    def heads(self) -> dict[int, int]:
        """The ends of the own logs."""
        return self.publisher.log_ends()

    def version(self) -> tuple[dict[int, int], list[int]]:
        """It changes with every record that the workers apply."""
        return self.heads(), self.logs.figures("last_stamp")

    @property
    def has_never_synced(self) -> bool:
        """Whether this is an empty replica that has not reached its primary since it started empty."""
        return not (self.state.is_primary or self.state.upstream_history or any(self.logs.keys()))

    @property
    def is_blank(self) -> bool:
        """Whether this is a replica that has no ancestry, except an assumed one."""
        return not (self.settings.in_cluster or any(term.name for term in self.state.terms))

    @property
    def is_heir(self) -> bool:
        """Whether this replica is a primary by its options, and may lead if its primary forgets the role."""
        state = self.state
        if state.configured or not state.terms or (state.is_syncing and self.settings.ancestry):
            return False
        last = state.terms[-1]
        return state.ancestry.is_tentative or (
            last.address == state.upstream and last.id != self.outdated_term
        )

    def persistence(self) -> PersistenceRegion | None:
        """None without a data directory. A client's command can add one at any time."""
        try:
            return PersistenceRegion.open(self.name)
        except InstanceNotFound:
            return None

    def tell_workers(self) -> Batch:
        state = self.state
        # During a promotion they pause, so a write that overtakes it is retried instead of refused.
        self.told = self.applier.everywhere(
            "role",
            replica=not state.is_primary,
            primary=state.upstream,
            epoch=state.epoch,
            paused=self.is_paused or isinstance(state.role, Promotion),
            stamp=self.stamp_floor,
        )
        return self.told
