"""This instance, as the roles, the links and the slot moves share it."""

from shmcache.errors import InstanceNotFound
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.shm.persistence import PersistenceRegion
from shmcache.protocol.shm.replication import ReplicationRegion

from .acks import Acknowledgements
from .backlog import Backlog
from .context import Context
from .copying import CopyPool
from .libraries import Libraries, Store
from .receiving.applying import Applier, Batch
from .receiving.arrivals import Arrivals
from .settings import RelayOptions
from .shipping import OwnLogs, Publisher
from .state import Promotion, Splits, State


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
        self.acks = Acknowledgements(region, logs.shards, settings.replicas, settings.lag_bytes_max)
        self.libraries = Libraries(store, self.state.replica_id, context.log)
        self.arrivals = Arrivals(region, context)
        self.splits = Splits(context)
        self.pool = CopyPool(context, compress=settings.compress)
        self.backlog = Backlog() if settings.in_cluster else None
        self.memory = logs.cluster.memory() if logs.cluster else Memory()
        """In a cluster: the agent's, with its orders."""
        self.needs_sync = False
        """The link refuses a full sync, because this node is the standby."""
        self.is_paused = self.state.may_be_replaced
        """Writes are refused because of a switchover, or by the agent's orders."""
        self.stamp_floor = 0
        self.told = Batch()
        """Done when all workers have the current role."""

    def heads(self) -> dict[int, int]:
        """The ends of the own logs."""
        return self.publisher.log_ends()

    @property
    def has_never_synced(self) -> bool:
        """Whether this is an empty replica that has not reached its primary since it started empty."""
        return not (self.state.is_primary or self.state.upstream_history or any(self.logs.keys()))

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
