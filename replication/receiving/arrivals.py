"""Which writes of the primary are here: by it a client reads what it has written through this replica, and knows how old the data may be.

The log of a primary's shard tells that by itself, for its stamps only grow. That of a replica does not: it has the records of several shards, and goes on while its
own upstream is away. So who follows a replica asks it, again and again, what is there, and how far its logs had come then.
"""

import time
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Self

from shmcache.errors import ResponseError
from shmcache.limits import ARRIVALS_ASK_MS, ARRIVALS_ASK_MS_MAX, ARRIVALS_PATIENCE_MS
from shmcache.protocol.shm.directory import SHARDS_MAX
from shmcache.protocol.shm.replication import IN_CLUSTER, Followed, ReplicationRegion, Word

from ..greeting import on_wire
from .link import Link


class Told(NamedTuple):
    """What a replica says of itself: true of whoever has applied its logs up to these ends."""

    stamps: list[int]
    """By shard of the primary: up to which all of its writes are there."""
    current_as_of_ms: int
    ends: dict[int, int]
    followed: Followed | None = None
    """Its positions in the primary's logs, if it follows the primary directly."""
    coordinates: bool = False
    is_spread: bool = False

    @classmethod
    def read(cls, data: Any) -> Self | None:
        """None if it is no such answer."""
        try:
            ends = {int(shard): int(end) for shard, end in data["ends"].items()}
            found = data.get("followed")
            followed = Followed(int(found["history"]), {int(shard): int(at) for shard, at in found["positions"].items()}) if found else None
            told = cls([int(stamp) for stamp in data["stamps"]], int(data["current_as_of_ms"]), ends, followed, data.get("coordinates") is True, data.get("is_spread") is True)
        except (AttributeError, KeyError, OverflowError, TypeError, ValueError):
            return None
        numbers = (*told.stamps, told.current_as_of_ms, *told.ends, *told.ends.values())
        shards = max(len(told.stamps), len(followed.positions) if followed else 0)
        return told if shards <= SHARDS_MAX and all(0 <= number < 1 << 64 for number in numbers) else None


class Arrivals:
    """What the replication region says of it, for the workers, the router and the clients of this instance."""

    def __init__(self, region: ReplicationRegion, own_ends: Callable[[], dict[int, int]]) -> None:
        """`own_ends`: those of the own logs."""
        self._region, self._own_ends = region, own_ends
        self._told: Told | None = None
        """The latest answer, until all is applied that it speaks of."""
        self._asked_at = 0.0
        self._is_asked = False
        """The latest question is not answered yet."""
        self._applied: list[int] = []
        """What was when it was asked."""

    def forget(self) -> None:
        """Nothing is known of the upstream any more: the next one that answers there may be another, with an older clock."""
        self._region.clear_stamps()
        self._told, self._asked_at, self._is_asked = None, 0.0, False

    def follow(self, link: Link) -> None:
        """An upstream has been greeted."""
        self.forget()
        self._region.store(Word.UPSTREAM_COORDINATES, int(link.welcome is not None and link.welcome.coordinates))
        self._region.store(Word.UPSTREAM_IS_SPREAD, int(link.welcome is not None and link.welcome.is_spread))
        # Of the primary, for writes are split by its shards: a replica will say how many these are.
        self._region.store(Word.UPSTREAM_SHARDS, 0 if link.follows_replica else len(link.shards))

    def advance(self, link: Link, shards: Iterable[int]) -> None:
        """Something of these shards was applied."""
        if not link.follows_replica:
            for shard in shards:
                self._region.store_stamp(shard, link.shards[shard].applied_stamp)

    def note_age(self, link: Link) -> None:
        """To be called now and then, also if nothing comes."""
        # After a failover the data are as current as before, until the new primary's first heartbeat.
        is_unchanged = not link.current_as_of_ms and not link.is_copying and self._region.word(Word.STANDBY_ROWS) & IN_CLUSTER
        if not link.follows_replica and not is_unchanged:
            self._region.store(Word.CURRENT_AS_OF_MS, link.current_as_of_ms)

    def answer(self, source: Link | None = None) -> dict[str, Any]:
        """To a replica of this one. `source`: the link that the data came by. Raises ResponseError if this instance is the primary itself."""
        region = self._region
        if not region.word(Word.IS_REPLICA):
            raise ResponseError("ERR", "this instance is a primary: read its write logs instead")
        shards, current_as_of_ms = region.word(Word.UPSTREAM_SHARDS), region.word(Word.CURRENT_AS_OF_MS)
        # The logs' ends come last: what has arrived lies before them.
        stamps = [region.stamp(shard) for shard in range(shards)]
        answer = {"stamps": stamps, "current_as_of_ms": current_as_of_ms, "ends": {str(shard): end for shard, end in self._own_ends().items()}}
        answer["coordinates"] = bool(region.word(Word.UPSTREAM_COORDINATES))
        answer["is_spread"] = region.upstream_table().is_spread
        followed = None if source is None or source.follows_replica else source.followed()
        return answer if followed is None else answer | {"followed": on_wire(followed)}

    def tick(self, link: Link, now: float) -> None:
        """Ask, if the upstream is a replica and it is time; take over what it said when that is here, too."""
        if not link.follows_replica or link.state != "following":
            return
        if self._told is not None:
            if not link.has_applied(self._told.ends):
                return
            self._take_over(self._told)
            link.indirect = self._told.followed or link.indirect
            self._told = None
        applied = [shard.applied for shard in link.shards]
        if self._is_asked:
            # An answer may get lost.
            pause_ms = ARRIVALS_PATIENCE_MS
        else:
            pause_ms = ARRIVALS_ASK_MS if applied != self._applied else ARRIVALS_ASK_MS_MAX
        if (now - self._asked_at) * 1000 >= pause_ms:
            self._asked_at, self._is_asked, self._applied = now, True, applied
            link.ask_beside("arrivals", {}, self._hear)

    def _hear(self, result: Any) -> None:
        self._told, self._is_asked = Told.read(result), False

    def _take_over(self, told: Told) -> None:
        region = self._region
        if (len(told.stamps), told.is_spread) != region.upstream_table():
            # Nobody must take the stamp of one primary's shard for another's.
            region.store(Word.UPSTREAM_SHARDS, 0)
        for shard, stamp in enumerate(told.stamps):
            region.store_stamp(shard, stamp)
        region.store(Word.UPSTREAM_COORDINATES, int(told.coordinates))
        region.store(Word.UPSTREAM_IS_SPREAD, int(told.is_spread))
        region.store(Word.UPSTREAM_SHARDS, len(told.stamps))
        region.store(Word.CURRENT_AS_OF_MS, min(told.current_as_of_ms, time.time_ns() // 1_000_000))
