"""The near cache: copies of hot values in a process that reaches its server by tcp (docs/guides/near-cache.md).

A thread asks the hub again and again which copies have ended. An answer covers all writes before its question was
sent, so the table is trusted until NEAR_STALE_S_MAX after that moment, however late the answer or the thread is.
Each replica set has its own thread and hub, and the oldest of their answers counts.
"""

import math
import threading
import time
from collections.abc import Callable, Sequence
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from itertools import count
from operator import itemgetter
from typing import Any, Final, cast
from uuid import UUID

from .._engine import VALUE_MSGPACK, NearTable
from ..client.blocking import Client
from ..client.routing.exchange import calling
from ..errors import ConfigError, ProtocolError, ShmcacheError
from ..limits import (
    NEAR_CALL_S,
    NEAR_ENTRIES_MAX,
    NEAR_IDLE_S,
    NEAR_KEY_BYTES_MAX,
    NEAR_RETRY_S,
    NEAR_RETRY_S_MAX,
    NEAR_STALE_S_MAX,
    NEAR_VALUE_BYTES_MAX,
    NEAR_WAIT_MS_MAX,
)
from ..protocol import forks
from ..protocol.threads import exclusive
from ..protocol.wire.slot_owners import SlotOwners
from .background import Command, start_thread
from .encoding import packing
from .encoding.values import Codec, envelope_of
from .near_copies import Copies, Copy, now
from .replica_sets.sets import SetClient, SetName, set_of

_IMMUTABLE: Final = frozenset({str, bytes, int, float, complex, bool, type(None), Decimal, UUID, date, timedelta})
_KEEP_VALUES: Final = frozenset({"GET", "GETSTAMP", "SCAN", "LEASE", "LEAVE", "PERSIST", "GETRANGE", "PTTL", "KEYSTAMP", "CHECKSTAMP"})
_WAIT_MS_MIN: Final = 10

_running: set["NearCache"] = set()
"""The near caches of this process that may hold copies. A write by any `Cache` object reaches them all."""
forks.after_fork(_running.clear)


def checked_size(given: object) -> int:
    if type(given) is not int or not 0 <= given <= NEAR_ENTRIES_MAX:
        raise ConfigError(f"near must be a number of values from 0 to {NEAR_ENTRIES_MAX}, not {given!r:.40}")
    return given


def note_sent(commands: Sequence[Command]) -> None:
    """These commands have been answered, or have failed."""
    if _running and (writes := [command for command in commands if command[0] not in _KEEP_VALUES]):
        for cache in _running.copy():
            cache.note_writes(writes)


def catch_up() -> None:
    """Later reads of this process see all writes that anybody has made so far."""
    for cache in _running.copy():
        cache.distrust()


def _ask(client: Client, **arguments: Any) -> Any:
    return client._ask_hub(calling("near", **arguments), itemgetter(0), NEAR_CALL_S)


class NearCache:
    def __init__(
        self,
        entries_max: int,
        prefix: bytes,
        unsure: object,
        connect: Callable[[], Client],
        warn: Callable[[str, object, float], None],
    ) -> None:
        self.table = NearTable(unsure)
        self._new_copies = partial(Copies, self.table, prefix, entries_max)
        self._connect, self._warn = connect, warn
        self._distrusted_at = 0.0
        self._retry_at: dict[SetName, float] = {}
        self._retry_s: dict[SetName, float] = {}
        self.begin_process()

    def begin_process(self) -> None:
        """A forked child begins empty: the session stays with its parent."""
        self._lock = threading.RLock()
        self.close()

    @exclusive
    def close(self) -> None:
        """Drop all copies. A thread ends when it finds its `Copies` replaced."""
        self._copies = self._new_copies()
        _running.discard(self)

    def stats(self) -> dict[str, int]:
        copies = self._copies
        return {"near_hits": self.table.hits, "near_entries": len(copies.by_name), "near_bytes": copies.size}

    @exclusive
    def note_read(self, name: bytes, found: tuple[bytes, int] | None, value: Any, codec: Codec, owners: SlotOwners | None) -> None:
        """The server has sent these data and stamp, which decode to `value`. None: the key has no fresh value."""
        copies, moment = self._copies, now()
        if (held := copies.by_name.get(name)) is not None:
            if found and held.stamp == found[1] and moment < held.until:
                return
            copies.drop(name)
        if not found or len(found[0]) > NEAR_VALUE_BYTES_MAX or len(name) > NEAR_KEY_BYTES_MAX:
            return
        set_name = set_of(owners, name)
        if moment < self._retry_at.get(set_name, 0) or not (held or copies.is_second_read(name)):
            return
        data, stamp = found
        envelope, at = envelope_of(data)
        tags = tuple(tag for tag, _ in envelope.tags)
        if any(set_of(owners, tag) != set_name for tag in tags):
            # A hub sees only the writes of its own set.
            return
        if set_name not in copies.followed:
            _running.add(self)
            if not start_thread(partial(self._work, copies, set_name), "near cache", copies.followed, set_name):
                return
        if is_factory := type(value) not in _IMMUTABLE:
            is_packed = envelope.kind == VALUE_MSGPACK
            value = partial(packing.unpack, data, at) if is_packed else partial(codec.decode, name, data)
        fresh_s = envelope.fresh_until_ms / 1000 - time.time() if envelope.fresh_until_ms else math.inf
        size = len(name) + len(data)
        copies.add(Copy(name, stamp, value, is_factory, tags, size, moment + fresh_s, envelope.fingerprint, set_name))

    @exclusive
    def note_writes(self, commands: Sequence[Command]) -> None:
        """An older value that is noted after this does no harm: the hub refuses its stamp."""
        for word, *arguments in commands:
            if not arguments:
                self.distrust()
                continue
            self._copies.drop(arguments[0])
            if word == "DEL":
                self._copies.drop_tagged(arguments[0])

    @exclusive
    def distrust(self) -> None:
        """Serve no copy until the hub has answered a question that is sent after now."""
        self._distrusted_at = now()
        self._copies.distrust()

    # --- the thread, in which no signal handler runs ------------------------------------------------
    def _work(self, copies: Copies, set_name: SetName) -> None:
        try:
            with self._connect() as client:
                target = SetClient.of(client if set_name is None else client.open(), set_name)
                self._follow(cast(Client, target.client), copies, set_name)
        except (ShmcacheError, OSError) as error:
            if self._copies is copies:
                retry_s = self._retry_s.get(set_name, NEAR_RETRY_S)
                self._retry_at[set_name], self._retry_s[set_name] = now() + retry_s, min(2 * retry_s, NEAR_RETRY_S_MAX)
                self._warn("the hub does not serve the near cache; reads go to the server", error, math.inf)
        finally:
            with self._lock:
                if self._copies is copies and copies.followed.keys() == {set_name}:
                    self.close()
                elif self._copies is copies:
                    copies.end_session(set_name)

    def _follow(self, client: Client, copies: Copies, set_name: SetName) -> None:
        """One session: until the hub ends it, the cache is closed, or nobody reads."""
        session, wait_ms, hits, used_at = _ask(client), 0, self.table.hits, now()
        for seq in count(1):
            with self._lock:
                if self._copies is not copies:
                    return
                if seq == 1:
                    # The answers of other hubs must not vouch for this one's first copies.
                    copies.trust(set_name, 0)
                asked_at, (added, dropped) = now(), copies.take_news(set_name)
            if added or hits != self.table.hits:
                hits, used_at = self.table.hits, asked_at
            elif asked_at > used_at + NEAR_IDLE_S:
                return
            add, stamps = [copy.name for copy in added], [copy.stamp for copy in added]
            answer = _ask(client, session=session, seq=seq, wait_ms=wait_ms, add=add, stamps=stamps, drop=dropped)
            with self._lock:
                if self._copies is not copies or answer is None:
                    return
                match answer:
                    case [list(kept), list(gone)] if len(kept) == len(added):
                        for copy, life_ms in zip(added, kept, strict=True):
                            copies.confirm(copy, asked_at, life_ms)
                        for name in gone:
                            copies.drop(name, tells_hub=False)
                    case _:
                        raise ProtocolError("malformed near cache reply from the hub")
                self._retry_s.pop(set_name, None)
                if asked_at <= self._distrusted_at:
                    wait_ms = 0
                    continue
                copies.trust(set_name, asked_at + NEAR_STALE_S_MAX)
            # New copies wait for the next call, and are likely soon after a change.
            wait_ms = _WAIT_MS_MIN if added or dropped or gone else min(2 * wait_ms + _WAIT_MS_MIN, NEAR_WAIT_MS_MAX)
