"""Which writes of the primary are here: by it a client reads what it has written through this replica, and knows how old the data may be.

The log of a primary's shard tells that by itself, for its stamps only grow. That of a replica does not: it has the records of several shards, and goes on while its
own upstream is away. So who follows a replica asks it, again and again, what is there, and how far its logs had come then.
"""

from collections.abc import Iterable
from dataclasses import replace

from shmcache.errors import ResponseError
from shmcache.limits import ARRIVALS_ASK_MS, ARRIVALS_ASK_MS_MAX, ARRIVALS_PATIENCE_MS
from shmcache.protocol.shm.replication import IN_CLUSTER, ReplicationRegion, Word

from ..context import Context, Remote
from ..effects import Future
from ..messages import Arrived, GetArrivals, Welcome
from .positions import Positions


class Arrivals:
    """What the replication region says of it, for the workers, the router and the clients of this instance."""

    def __init__(self, region: ReplicationRegion, context: Context) -> None:
        self._region, self._context = region, context
        self._source: Positions | None = None
        self.is_chained = False
        """The upstream is a replica."""
        self._asked: Future[Arrived] | None = None
        self._asked_at = 0.0
        self._applied: list[int] = []
        """The positions at that time."""

    def forget(self) -> None:
        """Nothing is known of the upstream any more: the next one that answers there may be another, with an older clock."""
        self._region.clear_stamps()
        self._asked, self._asked_at = None, 0.0

    def leave(self) -> None:
        """For another upstream, before the router forwards anything to that."""
        self.forget()
        self._source = None
        self._region.store(Word.UPSTREAM_SHARDS, 0)
        if not self._region.word(Word.STANDBY_ROWS) & IN_CLUSTER:
            self._region.store(Word.CURRENT_AS_OF_MS, 0)

    def follow(self, welcome: Welcome, source: Positions) -> None:
        self.forget()
        self._source, self.is_chained = source, welcome.role == "replica"
        self._region.store(Word.UPSTREAM_COORDINATES, 1)
        self._region.store(Word.UPSTREAM_IS_SPREAD, int(welcome.is_spread))
        # Of the primary, for writes are split by its shards: a replica will say how many these are.
        self._region.store(Word.UPSTREAM_SHARDS, 0 if self.is_chained else welcome.shards)

    def advance(self, shards: Iterable[int]) -> None:
        """Something of these shards was applied."""
        if self._source is not None and not self.is_chained:
            for shard in shards:
                self._region.store_stamp(shard, self._source.shards[shard].applied_stamp)

    def note_age(self) -> None:
        if (source := self._source) is None or self.is_chained:
            return
        # After a failover the data are as current as before, until the new primary's first heartbeat.
        if (as_of_ms := source.current_as_of_ms) or source.is_copying or not self._region.word(Word.STANDBY_ROWS) & IN_CLUSTER:
            self._region.store(Word.CURRENT_AS_OF_MS, as_of_ms)

    def answer(self, own_ends: dict[int, int], history: int) -> Arrived:
        """To a replica of this one. Raises ResponseError if this instance is the primary itself."""
        region, table = self._region, self._region.upstream_table()
        if not region.word(Word.IS_REPLICA):
            raise ResponseError("ERR", "this instance is a primary: read its write logs instead")
        stamps = list(map(region.stamp, range(table.shards)))
        followed = None if self._source is None or self.is_chained else self._source.followed()
        return Arrived(stamps, region.word(Word.CURRENT_AS_OF_MS), own_ends, table.is_spread, followed, history)

    def tick(self, upstream: Remote, now: float) -> None:
        """Ask, if the upstream is a replica and it is time; take over what it said when that is here, too."""
        if (source := self._source) is None or not self.is_chained:
            return self.note_age()
        if self._asked is not None and self._asked.is_done:
            if isinstance(told := self._asked.result, Arrived) and told.history in (None, source.history):
                if not source.has_applied(told.ends):
                    return
                self._take_over(told)
                source.indirect = replace(told.followed, exact=False) if told.followed else source.indirect
            self._asked = None
        applied = [shard.applied for shard in source.shards]
        # An answer may get lost.
        pause_ms = ARRIVALS_PATIENCE_MS if self._asked else ARRIVALS_ASK_MS if applied != self._applied else ARRIVALS_ASK_MS_MAX
        if (now - self._asked_at) * 1000 >= pause_ms:
            self._asked, self._asked_at, self._applied = upstream.request(GetArrivals(), Arrived), now, applied

    def _take_over(self, told: Arrived) -> None:
        region = self._region
        if (len(told.stamps), told.is_spread) != region.upstream_table():
            # Nobody must take the stamp of one primary's shard for another's.
            region.store(Word.UPSTREAM_SHARDS, 0)
        for shard, stamp in enumerate(told.stamps):
            region.store_stamp(shard, stamp)
        region.store(Word.UPSTREAM_IS_SPREAD, int(told.is_spread))
        region.store(Word.UPSTREAM_SHARDS, len(told.stamps))
        region.store(Word.CURRENT_AS_OF_MS, min(told.current_as_of_ms, self._context.unix_ms))
