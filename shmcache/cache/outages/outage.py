"""What a cache does while its server, a replica set or some shards cannot be reached (`when_down`)."""

import threading
import time
from collections.abc import Iterable, Sequence, Set
from functools import partial
from typing import Any, Final, NamedTuple

from ...client.blocking import Client
from ...client.core import ClientCore
from ...errors import CacheTimeout, InstanceNotFound, NotAuthorized, StartFailed, TooStale, Unavailable
from ...limits import OUTAGE_PROBE_S, OUTAGE_PROBE_TIMEOUT_S, OUTAGE_QUIET_S
from ...protocol.commands import SlotMap, slot_of_key
from ...protocol.wire.slot_owners import SlotOwners
from ..background import start_thread
from ..replica_sets.acks import without_ack
from ..replica_sets.sets import SetClient, SetName, set_of

UNREACHED: Final = (Unavailable, CacheTimeout, InstanceNotFound, TooStale)


def is_outage(error: object) -> bool:
    """Wrong keys and a failed start do not pass by themselves."""
    return isinstance(error, UNREACHED) and not isinstance(error, NotAuthorized | StartFailed)


def slots_of(client: ClientCore) -> SlotMap | None:
    """The shards that take this client's writes; None if it has not reached the server yet."""
    return None if client._route.known is None else client._route.write_slots


def _probe_key(target: SetClient, slots: SlotMap, shard: int) -> bytes:
    """A key of the shard and the set. If there is none, the key of a shard that stands in for it."""
    shard_of, owners = slots.shard_of, target.owners
    shard, number = shard_of[slots.slot_of[shard]], 0
    if owners is not None:
        own = [range(first, last + 1) for first, last, name in owners.runs if name == target.name]
        if not any(shard_of[slot] == shard for run in own for slot in run):
            shard = shard_of[own[0][0]]
    while shard_of[slot_of_key(key := b"probe:%d" % number)] != shard or set_of(owners, key) != target.name:
        number += 1
    return key


def probe(target: SetClient, slots: SlotMap, shards: Iterable[int], timeout: float) -> Any:
    """Send each shard a write that changes nothing. Returns what `execute` of a pipeline returns."""
    client: Any = without_ack(target.client)
    pipeline = client.pipeline()
    for shard in shards:
        pipeline.execute_command("LEAVE", _probe_key(target, slots, shard), 0, "HOLDER", "probe")
    return pipeline.execute(raise_on_error=False, timeout=timeout)


def answering(shards: Sequence[int], results: Sequence[object]) -> set[int]:
    """The shards that have answered `probe`. An error reply is an answer."""
    return {shard for shard, result in zip(shards, results, strict=True) if not is_outage(result)}


class Down(NamedTuple):
    reason: str
    slots: SlotMap | None = None
    """None: the whole server or replica set is down."""
    shards: Set[int] = frozenset()

    def covers(self, key: bytes | None) -> bool:
        if self.slots is None or len(self.shards) == self.slots.shards:
            return True
        return key is not None and self.slots.shard_of[slot_of_key(key)] in self.shards

    def among(self, slots: SlotMap) -> Set[int]:
        """The shards that are down; all of them if the server has other shards now."""
        is_same = self.slots is not None and self.slots.slot_of == slots.slot_of
        return self.shards if is_same else set(range(slots.shards))


class Outage:
    """After a call has timed out, calls to that shard fail at once. A thread per set polls until it answers."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.down: dict[SetName, Down] | None = None
        """Replaced whole. None while nothing is down."""
        self.owners: SlotOwners | None = None
        self._lock = threading.RLock()
        self._watched: set[SetName] = set()
        self._asked_at: dict[SetName, float] = {}

    def _down_at(self, key: bytes | None) -> tuple[SetName, Down | None]:
        downs = self.down or {}
        name = None if None in downs else set_of(self.owners, key)
        return name, downs.get(name)

    def error_for(self, key: bytes | None) -> Unavailable | None:
        """The error for a command whose shard is down. Without a key, all shards of the only set have to be down."""
        if self.down is None:
            return None
        name, down = self._down_at(key)
        if down is None or not down.covers(key):
            return None
        self._asked_at[name] = time.monotonic()
        return Unavailable(down.reason)

    def is_partial(self, key: bytes | None) -> bool:
        """Whether some, but not all, shards of the key's set are down."""
        down = self._down_at(key)[1]
        return down is not None and not down.covers(None)

    def check(self, key: bytes | None = None) -> None:
        """Raises the result of `error_for`."""
        if (error := self.error_for(key)) is not None:
            raise error

    def begin(self, target: SetClient, down: Down) -> None:
        name = target.name
        with self._lock:
            if (known := (self.down or {}).get(name)) is not None and down.slots is not None:
                down = down._replace(shards=down.shards | known.among(down.slots))
            self.owners, self._asked_at[name] = target.owners or self.owners, time.monotonic()
            self._put(name, down)
            if name in self._watched or start_thread(partial(self._watch, name), "outage"):
                self._watched.add(name)
            else:
                self._put(name, None)

    def end(self) -> None:
        with self._lock:
            self.down = None

    def _put(self, name: SetName, down: Down | None) -> None:
        with self._lock:
            downs = {**(self.down or {}), name: down}
            self.down = {one: found for one, found in downs.items() if found is not None} or None

    def _watch(self, name: SetName) -> None:
        timeout = OUTAGE_PROBE_TIMEOUT_S / 2
        while True:
            with self._lock:
                down = (self.down or {}).get(name)
                if down is None or time.monotonic() > self._asked_at[name] + OUTAGE_QUIET_S:
                    self._put(name, None)
                    self._watched.discard(name)
                    return
            try:
                self._poll(name, down, timeout := min(2 * timeout, self._client.timeout))
            except Exception as error:
                if not is_outage(error):
                    # The next call meets this error, too, and raises it.
                    self._put(name, None)
            time.sleep(OUTAGE_PROBE_S)

    def _poll(self, name: SetName, down: Down, timeout: float) -> None:
        if (sets := self._client._sets) is None or sets.layout.is_outdated:
            self._client.open()
        target = SetClient.of(self._client, name)
        if target.name != name or target.client._sets is not None:
            # The address has turned out to have other sets. Later calls find out which of them are down.
            return self._put(name, None)
        if (slots := slots_of(target.client.open())) is None:  # type: ignore[attr-defined]
            return
        asked = sorted(down.among(slots))
        answered = answering(asked, probe(target, slots, asked, timeout))
        with self._lock:
            if (known := (self.down or {}).get(name)) is not None:
                shards = known.among(slots) - answered
                self._put(name, Down(known.reason, slots, shards) if shards else None)
