"""What a cache does while its server, or some of its shards, cannot be reached (`when_down`)."""

import threading
import time
from collections.abc import Iterable, Sequence, Set
from typing import Any, Final, NamedTuple

from ..client.blocking import Client
from ..client.core import ClientCore
from ..errors import CacheTimeout, InstanceNotFound, NotAuthorized, StartFailed, TooStale, Unavailable
from ..limits import OUTAGE_PROBE_S, OUTAGE_PROBE_TIMEOUT_S, OUTAGE_QUIET_S
from ..protocol.commands import SINGLE_KEY, SlotMap, slot_of_key
from .acks import without_ack
from .background import Command, start_thread

UNREACHED: Final = (Unavailable, CacheTimeout, InstanceNotFound, TooStale)


def is_outage(error: object) -> bool:
    """Wrong keys and a failed start do not pass by themselves."""
    return isinstance(error, UNREACHED) and not isinstance(error, NotAuthorized | StartFailed)


def key_of(command: Command) -> bytes | None:
    return command[1] if command[0] in SINGLE_KEY else None


def slots_of(client: ClientCore) -> SlotMap | None:
    """The shards that take this client's writes; None if it has not reached the server yet."""
    return None if client._route.known is None else client._route.write_slots


def probe(client: Any, slots: SlotMap, shards: Iterable[int], timeout: float) -> Any:
    """Send each shard a write that changes nothing. Returns what `execute` of a pipeline returns."""
    pipeline, number = without_ack(client).pipeline(), 0
    for shard in shards:
        # A shard without slots has no key; the shard that stands in for it answers.
        owner = slots.shard_of[slots.slot_of[shard]]
        while slots.shard_of[slot_of_key(key := b"probe:%d" % number)] != owner:
            number += 1
        pipeline.execute_command("LEAVE", key, 0, "HOLDER", "probe")
    return pipeline.execute(raise_on_error=False, timeout=timeout)


def answering(shards: Sequence[int], results: Sequence[object]) -> set[int]:
    """The shards that have answered `probe`. An error reply is an answer."""
    return {shard for shard, result in zip(shards, results, strict=True) if not is_outage(result)}


class Down(NamedTuple):
    reason: str
    slots: SlotMap | None = None
    """None: the whole server is down."""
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
    """After a call has timed out, calls to that shard fail at once. A thread polls until it answers."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.down: Down | None = None
        self._lock = threading.RLock()
        self._is_watched = False
        self._asked_at = 0.0

    def error_for(self, key: bytes | None) -> Unavailable | None:
        """The error for a command whose shard is down. Without a key, all shards have to be down."""
        if (down := self.down) is None:
            return None
        if not down.covers(key):
            return None
        self._asked_at = time.monotonic()
        return Unavailable(down.reason)

    def check(self, key: bytes | None = None) -> None:
        """Raises the result of `error_for`."""
        if (error := self.error_for(key)) is not None:
            raise error

    def begin(self, down: Down) -> None:
        with self._lock:
            if self.down is not None and down.slots is not None:
                down = down._replace(shards=down.shards | self.down.among(down.slots))
            self.down, self._asked_at = down, time.monotonic()
            if not self._is_watched:
                self._is_watched = start_thread(self._watch, "outage")
            if not self._is_watched:
                self.end()

    def end(self) -> None:
        self.down = None

    def _watch(self) -> None:
        timeout = OUTAGE_PROBE_TIMEOUT_S / 2
        while True:
            with self._lock:
                if (down := self.down) is None or time.monotonic() > self._asked_at + OUTAGE_QUIET_S:
                    self.down, self._is_watched = None, False
                    return
            try:
                self._poll(down, timeout := min(2 * timeout, self._client.timeout))
            except Exception as error:
                if not is_outage(error):
                    # The next call meets this error, too, and raises it.
                    self.end()
            time.sleep(OUTAGE_PROBE_S)

    def _poll(self, down: Down, timeout: float) -> None:
        if (slots := slots_of(self._client.open())) is None:
            return
        asked = sorted(down.among(slots))
        answered = answering(asked, probe(self._client, slots, asked, timeout))
        with self._lock:
            if self.down is not None:
                shards = self.down.among(slots) - answered
                self.down = Down(self.down.reason, slots, shards) if shards else None
