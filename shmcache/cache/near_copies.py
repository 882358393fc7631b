"""The values that a near cache holds, bounded in number and bytes, and what the hub has yet to hear of them."""

import time
from collections import OrderedDict, defaultdict
from dataclasses import dataclass
from typing import Any

from .._engine import BOOT_CLOCK, NearTable
from ..limits import NEAR_BYTES_MAX, NEAR_CALL_KEYS_MAX, NEAR_SECOND_READ_S
from .background import Running
from .replica_sets.sets import SetName


def now() -> float:
    """The table's clock. Unlike `time.monotonic` it goes on while the host is suspended."""
    return time.clock_gettime(BOOT_CLOCK)


@dataclass(eq=False, repr=False, slots=True)
class Copy:
    name: bytes
    stamp: int
    value: Any
    is_factory: bool
    tags: tuple[bytes, ...]
    size: int
    until: float
    fingerprint: bytes | None
    set_name: SetName


class Copies:
    """A copy enters the table when the hub has confirmed it. The caller holds a lock.

    A signal can end `add` and `drop` after any call. Their order ensures that the hub still watches every copy that can enter the table.
    """

    def __init__(self, table: NearTable, prefix: bytes, entries_max: int) -> None:
        self._table, self._key_at, self._entries_max = table, len(prefix), entries_max
        self.by_name: OrderedDict[bytes, Copy] = OrderedDict()
        self.size = 0
        self._by_tag: dict[bytes, set[bytes]] = {}
        self._read_at: OrderedDict[int, float] = OrderedDict()
        self._unsent: defaultdict[SetName, set[bytes]] = defaultdict(set)
        self._dropped: defaultdict[SetName, set[bytes]] = defaultdict(set)
        self.followed: Running = {}
        """The replica sets that have a thread."""
        self._trusted_until: dict[SetName, float] = {}
        """Of the sets that have a session. The table is trusted until the earliest of these times."""
        table.clear()

    def is_second_read(self, name: bytes) -> bool:
        """Note a read. Keys that are read once, as by a scan, do not displace hot ones."""
        moment, earlier = now(), self._read_at.pop(hash(name), None)
        if earlier is not None and moment < earlier + NEAR_SECOND_READ_S:
            return True
        self._read_at[hash(name)] = moment
        if len(self._read_at) > 2 * self._entries_max:
            self._read_at.popitem(last=False)
        return False

    def add(self, copy: Copy) -> None:
        """It evicts by CLOCK: the oldest copy goes, unless it had a hit since its last turn."""
        spared = 0
        while len(self.by_name) >= self._entries_max or self.size + copy.size > NEAR_BYTES_MAX:
            oldest = next(iter(self.by_name))
            if spared < len(self.by_name) and self._table.take_used(oldest[self._key_at :]):
                self.by_name.move_to_end(oldest)
                spared += 1
            else:
                self.drop(oldest)
        self.by_name[copy.name] = copy
        self.size += copy.size
        for tag in copy.tags:
            self._by_tag.setdefault(tag, set()).add(copy.name)
        self._unsent[copy.set_name].add(copy.name)

    def drop(self, name: bytes, *, tells_hub: bool = True) -> None:
        if (copy := self.by_name.get(name)) is None:
            return
        self._table.remove(name[self._key_at :])
        is_watched = name not in self._unsent[copy.set_name]
        self._unsent[copy.set_name].discard(name)
        del self.by_name[name]
        self.size -= copy.size
        if tells_hub and is_watched:
            self._dropped[copy.set_name].add(name)
        for tag in copy.tags:
            if names := self._by_tag.get(tag):
                names.discard(name)
                if not names:
                    del self._by_tag[tag]

    def drop_tagged(self, tag: bytes) -> None:
        for name in list(self._by_tag.get(tag, ())):
            self.drop(name)
        self._by_tag.pop(tag, None)

    def trust(self, set_name: SetName, until: float) -> None:
        self._trusted_until[set_name] = until
        self._table.trust(min(self._trusted_until.values()))

    def distrust(self) -> None:
        self._trusted_until = dict.fromkeys(self._trusted_until, 0)
        self._table.trust(0)

    def end_session(self, set_name: SetName) -> None:
        """Drop the copies of one set. Those of the others no longer wait for its hub."""
        for name in [copy.name for copy in self.by_name.values() if copy.set_name == set_name]:
            self.drop(name)
        self._dropped[set_name].clear()
        self._trusted_until.pop(set_name, None)
        self.followed.pop(set_name, None)
        self._table.trust(min(self._trusted_until.values(), default=0))

    def take_news(self, set_name: SetName) -> tuple[list[Copy], list[bytes]]:
        """The new and the dropped copies for one call to the set's hub."""
        unsent, untold = self._unsent[set_name], self._dropped[set_name]
        added = [unsent.pop() for _ in range(min(len(unsent), NEAR_CALL_KEYS_MAX))]
        # A drop in a later call would end the hub's watch over the new copy.
        untold.difference_update(added)
        dropped = [untold.pop() for _ in range(min(len(untold), NEAR_CALL_KEYS_MAX))]
        return [self.by_name[name] for name in added], dropped

    def confirm(self, copy: Copy, asked_at: float, life_ms: int) -> None:
        """Take the hub's answer, unless this process has dropped the copy meanwhile."""
        if self.by_name.get(copy.name) is not copy:
            return
        if life_ms > 0:
            copy.until = min(copy.until, asked_at + life_ms / 1000)
            self._table.put(copy.name[self._key_at :], copy.value, copy.is_factory, copy.until, copy.fingerprint)
        else:
            self.drop(copy.name, tells_hub=False)
