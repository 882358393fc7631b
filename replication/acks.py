"""Who follows this instance, and how far each has come: kept by the relay, read by the workers and gateways through the replication region."""

from dataclasses import dataclass, field
from typing import Any

from shmcache.limits import LEAVING_S_MAX, LINK_SILENCE_MS_MAX, PAUSE_S_MAX, REPLICAS_MAX
from shmcache.protocol.connections.curve import is_loopback
from shmcache.protocol.shm.replication import (
    FSYNCS_AT,
    IN_CLUSTER,
    STANDBY_ABSENT,
    Pause,
    ReplicationRegion,
    Word,
)

from .frames import FSYNCED
from .timeline import Timeline


@dataclass(slots=True)
class Follower:
    """One replica or peer."""

    row: int
    replica_id: str
    name: str
    router: str
    route: list[bytes]
    positions: dict[int, int] = field(default_factory=dict)
    syncing: set[int] = field(default_factory=set)
    """Shards whose full sync it has begun. It acknowledges them only after its sweep."""
    heard_at: float = 0.0
    log: int = 1
    """The newest version of the write log whose records it knows."""
    is_read_replica: bool = False
    """Its acknowledgements only show its lag: the workers never see them."""
    may_be_replaced: bool = False
    """A new replica of its name has connected since its last acknowledgement. That may be the same one after a cold start."""
    host: str = ""
    """See `Hello.host`."""
    is_recalled: bool = False
    """It counts, although this relay has not had its handshake."""
    backlog_ends: dict[int, int] | None = field(default_factory=dict)
    """It is back from a planned restart once it has the logs up to there. None while it is absent."""

    def await_return(self, heads: dict[int, int]) -> None:
        self.backlog_ends = heads

    def resembles(self, name: str, router: str, host: str) -> bool:
        """Whether it would introduce itself like this after a cold start."""
        return name == self.name and (host == self.host != "" or (router == self.router and not is_loopback(router)))

    def has(self, ends: dict[int, int]) -> bool:
        """Whether it has acknowledged the logs up to these positions."""
        return all(self.positions.get(shard, 0) >= end for shard, end in ends.items())

    def is_connected(self, now: float, silence_ms_max: float = LINK_SILENCE_MS_MAX) -> bool:
        return not self.is_recalled and now - self.heard_at <= silence_ms_max / 1000


class Acknowledgements:
    """The table of followers."""

    def __init__(self, region: ReplicationRegion, shards: int, expected: int, lag_bytes_max: int, *, recalls: bool = False) -> None:
        """`shards`: of this instance. `expected`: replicas that count for `quorum` and `all` even while they are away; 0: those that came once.

        `recalls`: the replicas that the previous relay knew still count.
        """
        self._region, self._shards, self._expected, self._lag_bytes_max = region, shards, expected, lag_bytes_max
        self.silence_ms_max = LINK_SILENCE_MS_MAX
        """Of a replica that counts as good."""
        self.followers: dict[str, Follower] = {}
        self._standbys: list[str] | None = None
        """None outside of a cluster, and until its orders are read."""
        self._members = self._offline_rows = 0
        self._pause, self._is_closed = region.pause(), False
        self._standby_leaves_by = 0.0
        for row in range(REPLICAS_MAX):
            region.clear_row(row)
        self._replaced_at: dict[str, float] = {}
        """By id: the latest followers that were dropped for one that resembled them."""
        for row, (replica_id, name, router, host) in enumerate(region.known_replicas() if recalls else ()):
            self.followers[replica_id] = Follower(row, replica_id, name, router, [], host=host, is_recalled=True)
        self._store_known()
        self.review({}, 0.0)

    def hello(
        self, replica_id: str, name: str, router: str, route: list[bytes], now: float, log: int = 1, *, is_read_replica: bool = False, host: str = ""
    ) -> bool:
        """A replica has connected. False if there is no row for it."""
        follower = self.followers.get(replica_id)
        if follower is None:
            self._drop_predecessor(replica_id, name, router, host, now)
            if (free := self._free_row(now)) is None:
                return False
            for other in self.followers.values():
                if other.name == name:
                    other.may_be_replaced = True
                    for shard in other.positions if self._standbys is None else ():
                        self._region.store_ack(other.row, shard, 0)
            follower = self.followers[replica_id] = Follower(free, replica_id, name, router, route)
        # What it acknowledged before it went away is still true only if it says so again.
        self._region.clear_row(follower.row)
        follower.positions, follower.syncing = {}, set()
        follower.name, follower.router, follower.route = name, router, route
        follower.heard_at, follower.host, follower.is_recalled = now, host, False
        follower.log, follower.is_read_replica = log, is_read_replica
        self._store_known()
        self._publish_standbys()
        self._publish_offline(now)
        return True

    def expect(self, replica_id: str, name: str, router: str, now: float) -> None:
        """The former primary of a switchover counts before it has connected."""
        if replica_id and replica_id not in self.followers and (row := self._free_row(now)) is not None:
            self.followers[replica_id] = Follower(row, replica_id, name, router, [], heard_at=now, is_recalled=True)
            self._store_known()
            self._publish_known()

    def forget_absent(self, now: float) -> None:
        """At a promotion. The replicas of an earlier term have moved on, and one may be the failed primary."""
        for follower in list(self.followers.values()):
            if not follower.is_connected(now):
                self.forget(follower.replica_id)

    def leave(self, follower: Follower, now: float) -> bool:
        """Before its planned restart: pause the writes that need it. False if none can."""
        online = self._online(now)
        follower.backlog_ends = None
        if follower in online:
            self._begin_pause(len(online), now)
        return follower in online

    def close(self, now: float) -> list[Follower]:
        """Before this relay stops: pause the writes that need any replica. Returns the online replicas."""
        self._is_closed = True
        if online := self._online(now):
            self._begin_pause(len(online), now)
        return online

    def is_spare(self, follower: Follower) -> bool:
        """Whether it is a cluster's replica other than the standby."""
        return self._standbys is not None and follower.replica_id not in self._standbys

    def expect_no_standby(self, now: float) -> None:
        """After a takeover from a stopping primary. That node is now the standby, but is dropped before it can announce its absence."""
        self._standby_leaves_by = now + LEAVING_S_MAX
        self._begin_pause(1, now)

    def _begin_pause(self, online: int, now: float) -> None:
        self._pause = Pause(now + PAUSE_S_MAX, max(online, self._pause.expected))
        self._publish_pause({}, now)

    def _publish_pause(self, heads: dict[int, int], now: float) -> None:
        """It counts replicas and names none, because one may return with a new id."""
        known = max(len(self._counted()), self._members)
        # After a warm restart in another time namespace, the stored end means nothing.
        until, expected = min(self._pause.until, now + PAUSE_S_MAX), min(self._pause.expected, known)
        ready = {
            one.replica_id
            for one in (() if self._is_closed else self._online(now))
            if one.backlog_ends is not None and one.has(one.backlog_ends) and self.is_close(one, heads)
        }
        # In a cluster, no acknowledgement counts without the standby's.
        counts = self._standbys is None or (bool(self._standbys) and ready.issuperset(self._standbys))
        available = len(ready) if counts and (len(ready) > 1 or now >= self._standby_leaves_by) else 0
        self._pause = Pause(until, expected) if now < until and available < expected else Pause()
        self._region.store_pause(self._pause, available)

    def _drop_predecessor(self, replica_id: str, name: str, router: str, host: str, now: float) -> None:
        """A new id replaces one follower that it resembles, except in a cluster, which names its members.

        If that was a clone which still runs, it returns, and can only replace a follower that has been silent since.
        """
        since = self._replaced_at.pop(replica_id, now)
        found = [one for one in self.followers.values() if (one.is_recalled or one.heard_at < since) and one.resembles(name, router, host)]
        if found and self._standbys is None:
            former = min(found, key=lambda one: (one.router != router, one.heard_at)).replica_id
            self._region.clear_row(self.followers.pop(former).row)
            self._replaced_at = dict([*self._replaced_at.items(), (former, since)][-REPLICAS_MAX:])

    def _store_known(self) -> None:
        self._region.store_known_replicas([[one.replica_id, one.name, one.router, one.host] for one in self._counted()])

    def _free_row(self, now: float) -> int | None:
        """A replica is not always recognised after a cold start, so a full table drops the one that has been away longest."""
        if len(self.followers) == REPLICAS_MAX:
            oldest = min(self.followers.values(), key=lambda follower: follower.heard_at)
            if oldest.is_connected(now):
                return None
            self.forget(oldest.replica_id)
        return min(set(range(REPLICAS_MAX)) - {follower.row for follower in self.followers.values()})

    def require(self, standbys: list[str], members: int) -> None:
        """In a cluster: the replicas that must have a write before it counts as acknowledged, and how many the set has."""
        if standbys != self._standbys:
            self._standby_leaves_by = 0.0
        self._standbys, self._members = standbys, members
        self._publish_standbys()
        self._publish_known()

    def _publish_standbys(self) -> None:
        if self._standbys is not None:
            rows = IN_CLUSTER
            for replica_id in self._standbys:
                follower = self.followers.get(replica_id)
                rows |= STANDBY_ABSENT if follower is None else 1 << follower.row
            self._region.store(Word.STANDBY_ROWS, rows)

    def _publish_known(self) -> None:
        # "all" means no fewer than are online, and WAIT reports no more than this word.
        seen = REPLICAS_MAX - self._offline_rows.bit_count() if self._expected else len(self._counted())
        self._region.store(Word.REPLICAS_KNOWN, max(self._expected, self._members, seen))

    def _online(self, now: float) -> list[Follower]:
        return [one for one in self._counted() if one.is_connected(now) and not one.syncing and not one.may_be_replaced]

    def _publish_offline(self, now: float) -> None:
        self._offline_rows = (1 << REPLICAS_MAX) - 1 - sum(1 << follower.row for follower in self._online(now))
        self._region.store(Word.OFFLINE_ROWS, self._offline_rows)
        self._publish_known()

    def _counted(self) -> list[Follower]:
        return [follower for follower in self.followers.values() if not follower.is_read_replica]

    def ack(self, follower: Follower, positions: list[tuple[int, int]], now: float) -> list[int]:
        """A replica says how far it has come, by (shard, position); returns the shards in which that is news."""
        if follower.may_be_replaced:
            # It still runs, so its positions count again.
            earlier = [(shard, at) for shard, at in follower.positions.items() if shard not in follower.syncing]
            positions, follower.positions = earlier + positions, {}
        follower.heard_at, follower.may_be_replaced = now, False
        news = []
        for shard, position in positions:
            follower.syncing.discard(shard)
            if shard >= self._shards:
                if 0 <= shard - FSYNCED < self._shards <= FSYNCS_AT and not follower.is_read_replica:
                    self._region.store_ack(follower.row, FSYNCS_AT + shard - FSYNCED, position)
            elif position > follower.positions.get(shard, 0):
                follower.positions[shard] = position
                if not follower.is_read_replica:
                    self._region.store_ack(follower.row, shard, position)
                    news.append(shard)
        if self._offline_rows >> follower.row & 1 and not follower.is_read_replica:
            self._publish_offline(now)
        return news

    def forget(self, replica_id: str) -> bool:
        """It does not count any more (until it connects again)."""
        follower = self.followers.pop(replica_id, None)
        if follower is not None:
            self._region.clear_row(follower.row)
            self._store_known()
            self._publish_standbys()
            self._publish_known()
        return follower is not None

    def is_close(self, follower: Follower, heads: dict[int, int]) -> bool:
        return all(follower.positions.get(shard, 0) + self._lag_bytes_max >= head for shard, head in heads.items())

    def review(self, heads: dict[int, int], now: float) -> None:
        """Publish how many replicas are there and close enough."""
        for follower in self.followers.values():
            # The silence of a recalled one counts from the relay's first tick.
            follower.heard_at = follower.heard_at or now
        good = sum(follower.is_connected(now, self.silence_ms_max) and self.is_close(follower, heads) for follower in self._counted())
        self._region.store(Word.REPLICAS_GOOD, good)
        self._publish_offline(now)
        if now and self._pause.expected:
            self._publish_pause(heads, now)

    def table(self, heads: dict[int, int], now: float, timelines: list[Timeline]) -> list[dict[str, Any]]:
        """For people and metrics: one row per follower."""

        def lags(follower: Follower) -> dict[str, int]:
            found = [timelines[shard].behind(follower.positions.get(shard, 0), now) for shard in heads]
            return {"lag_records": sum(records for records, _ in found), "lag_ms": max((ms for _, ms in found), default=0)}

        return [
            lags(follower)
            | {
                "replica": follower.replica_id,
                "name": follower.name,
                "router": follower.router,
                "is_read_replica": follower.is_read_replica,
                "connected": follower.is_connected(now),
                "lag_bytes": sum(max(0, head - follower.positions.get(shard, 0)) for shard, head in heads.items()),
                "silent_ms": int((now - follower.heard_at) * 1000),
            }
            for follower in self.followers.values()
        ]
