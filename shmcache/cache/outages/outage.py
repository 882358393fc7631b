"""What a cache does while its server, a replica set or some shards cannot be reached (`when_down`)."""

import threading
import time
import weakref
from collections.abc import Iterable, Sequence, Set
from functools import partial
from inspect import isawaitable
from typing import Any, Final, NamedTuple

from ..._engine import is_interrupt
from ...client.blocking import Client
from ...client.core import ClientCore
from ...client.routing.routes import LocalRoute
from ...errors import (
    CacheTimeout,
    InstanceNotFound,
    NotAuthorized,
    ShmcacheError,
    StartFailed,
    TooStale,
    Unavailable,
)
from ...limits import (
    OUTAGE_PROBE_S,
    OUTAGE_PROBE_TIMEOUT_S,
    OUTAGE_QUIET_S,
    OUTAGE_REVISIT_S,
    OUTAGE_REVISIT_WAIT_S,
)
from ...protocol import forks
from ...protocol.commands import SlotMap, slot_of_key
from ...protocol.shm.presence import is_running
from ...protocol.threads import exclusive
from ...protocol.wire.slot_owners import SlotOwners
from ..background import Running, run, start_thread
from ..replica_sets.acks import without_ack
from ..replica_sets.sets import SetClient, SetName, owners_of, set_of

UNREACHED: Final = (Unavailable, CacheTimeout, InstanceNotFound, TooStale)
_LISTED_S: Final = 0.005
"""A stopped server's directory is slow to read, so the keys of a batch share one reading."""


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
    pipeline = client._unchecked_pipeline()
    for shard in shards:
        pipeline.execute_command("LEAVE", _probe_key(target, slots, shard), 0, "HOLDER", "probe")
    return pipeline.execute(raise_on_error=False, timeout=timeout)


async def _result(returned: Any) -> Any:
    return await returned if isawaitable(returned) else returned


def answering(shards: Sequence[int], results: Sequence[object]) -> set[int]:
    """The shards that have answered `probe`. An error reply is an answer."""
    return {shard for shard, result in zip(shards, results, strict=True) if not is_outage(result)}


class Down(NamedTuple):
    reason: str
    slots: SlotMap | None = None
    """None: the whole server or replica set is down."""
    shards: Set[int] = frozenset()
    workers: Set[object] = frozenset()
    """Of an instance on this host, when the outage was noticed."""

    def covers(self, key: bytes | None) -> bool:
        if self.slots is None or len(self.shards) == self.slots.shards:
            return True
        return key is not None and self.slots.shard_of[slot_of_key(key)] in self.shards

    def among(self, slots: SlotMap) -> Set[int]:
        """The shards that are down; all of them if the server has other shards now."""
        is_same = self.slots is not None and self.slots.slot_of == slots.slot_of
        return self.shards if is_same else set(range(slots.shards))


async def _find_down(target: SetClient, keys: Sequence[bytes | None], reason: str, *, is_only_set: bool) -> Down | None:
    """The silent shards of one set, after a call with these keys has failed."""
    if (slots := slots_of(target.client)) is None or (slots.shards == 1 and is_only_set):
        return Down(reason)
    # If several shards have failed, one of them may have used up the time of the others.
    failed = {None if key is None else slots.shard_of[slot_of_key(key)] for key in keys}
    asked = [shard for shard in range(slots.shards) if failed != {shard} or not is_only_set]
    try:
        results = await _result(probe(target, slots, asked, min(target.client.timeout, OUTAGE_PROBE_TIMEOUT_S)))
    except ShmcacheError:
        return Down(reason)
    silent = set(range(slots.shards)) - answering(asked, results)
    return Down(reason, slots, silent) if silent else None


class Outage:
    """After a call has timed out, calls to that shard fail at once, until a probe gets an answer.

    A thread per set probes often. A process may be unable to start one, so callers probe too.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._local = client._route if isinstance(client._route, LocalRoute) else None
        self.begin_process()
        _outages.add(weakref.ref(self, _outages.discard))

    def begin_process(self) -> None:
        self.down: dict[SetName, Down] | None = None
        """Replaced whole. None while nothing is down."""
        self.owners: SlotOwners | None = None
        self._lock = threading.RLock()
        self._listed: tuple[float, Set[object]] = 0, frozenset()
        self._watched: Running = {}
        self._asked_at: dict[SetName, float] = {}
        self._revisit_at: dict[SetName, float] = {}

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
        if name not in self._watched:
            self._start_watch(name)
        # The thread that polls may take a moment to notice a new worker.
        is_new = name is None and not self._workers(_LISTED_S) <= down.workers
        return None if is_new else Unavailable(down.reason)

    def _workers(self, age_s_max: float = 0) -> Set[object]:
        """Those that the directory of a local instance lists."""
        if (route := self._local) is None or route.layout is not None:
            return frozenset()
        if time.monotonic() - self._listed[0] >= age_s_max:
            first, attachment = route.target(0), route.attachment
            self._listed = time.monotonic(), {first, *(attachment.targets if attachment else ())} - {None}
        return self._listed[1]

    def error_for_all(self) -> Unavailable | None:
        """The error for a command that needs every shard."""
        partial_downs = (down for name, down in (self.down or {}).items() if name or not down.covers(None))
        return self.error_for(None) or next((Unavailable(down.reason) for down in partial_downs), None)

    def is_partial(self, key: bytes | None) -> bool:
        """Whether some, but not all, shards of the key's set are down."""
        down = self._down_at(key)[1]
        return down is not None and not down.covers(None)

    def check(self, key: bytes | None = None) -> None:
        """Raises the result of `error_for`."""
        if (error := self.error_for(key)) is not None:
            raise error

    async def revisit(self, keys: Sequence[bytes | None], client: ClientCore | None = None) -> None:
        """Before a call with these keys is refused: once a second, probe with a short timeout.

        An event loop passes its own `client`.
        """
        for name, down in (self.down or {}).items():
            if (now := time.monotonic()) < self._revisit_at.get(name, 0):
                continue
            if any(key is None or (self._down_at(key)[0] == name and down.covers(key)) for key in keys):
                self._revisit_at[name] = now + OUTAGE_REVISIT_S
                if (route := self._local) is None or route.may_start(route.instance) or is_running(route.instance):
                    await self._probe(client or self._client, name, down, OUTAGE_REVISIT_WAIT_S)

    async def note(self, client: ClientCore, error: Exception, began: float, keys: Iterable[bytes | None]) -> None:
        """A call with these keys has failed. If it has waited long, further calls to the silent shards do not wait."""
        if not is_outage(error) or time.monotonic() - began <= client.timeout / 2:
            return
        owners = owners_of(client)
        by_set: dict[SetName, list[bytes | None]] = {None: []} if owners is None else {}
        for key in keys:
            by_set.setdefault(set_of(owners, key), []).append(key)
        for name, own in by_set.items():
            is_known = self.down is not None and all(map(self.error_for, own or [None]))
            # The failure of a command for all sets does not tell which of them is down.
            if is_known or (owners is not None and name is None):
                continue
            target = SetClient.of(client, name)
            if down := await _find_down(target, own, str(error), is_only_set=len(by_set) == 1):
                self.begin(target, down._replace(workers=self._workers()))

    @exclusive
    def begin(self, target: SetClient, down: Down) -> None:
        name = target.name
        if (known := (self.down or {}).get(name)) is not None and down.slots is not None:
            down = down._replace(shards=down.shards | known.among(down.slots))
        self.owners, self._asked_at[name] = target.owners or self.owners, time.monotonic()
        self._revisit_at[name] = time.monotonic() + OUTAGE_REVISIT_S
        self._put(name, down)
        self._start_watch(name)

    def _start_watch(self, name: SetName) -> None:
        start_thread(partial(self._watch, name), "outage", self._watched, name)

    @exclusive
    def end(self) -> None:
        self.down = None

    @exclusive
    def _put(self, name: SetName, down: Down | None) -> None:
        downs = {**(self.down or {}), name: down}
        self.down = {one: found for one, found in downs.items() if found is not None} or None

    def _watch(self, name: SetName) -> None:
        timeout = OUTAGE_PROBE_TIMEOUT_S / 2
        while True:
            with self._lock:
                down = (self.down or {}).get(name)
                if down is None or time.monotonic() > self._asked_at[name] + OUTAGE_QUIET_S:
                    # That a local server is still down can be seen without a request.
                    if self._local is None or is_running(self._local.instance):
                        self._put(name, None)
                    self._watched.pop(name, None)
                    return
            run(self._probe(self._client, name, down, timeout := min(2 * timeout, self._client.timeout)))
            time.sleep(OUTAGE_PROBE_S)

    async def _probe(self, client: ClientCore, name: SetName, down: Down, timeout: float) -> None:
        try:
            await self._poll(client, name, down, timeout)
        except Exception as error:
            if is_interrupt(error):
                raise
            if not is_outage(error):
                # The next call meets this error, too, and raises it.
                self._put(name, None)

    async def _poll(self, client: ClientCore, name: SetName, down: Down, timeout: float) -> None:
        if (sets := client._sets) is None or sets.layout.is_outdated:
            await _result(client._drive(client._open_steps(timeout)))
        target = SetClient.of(client, name)
        if target.name != name or target.client._sets is not None:
            # The address has turned out to have other sets. Later calls find out which of them are down.
            return self._put(name, None)
        await _result(target.client._drive(target.client._open_steps(timeout)))
        if (slots := slots_of(target.client)) is None:
            return
        asked = sorted(down.among(slots))
        self._note_answers(name, slots, answering(asked, await _result(probe(target, slots, asked, timeout))))

    @exclusive
    def _note_answers(self, name: SetName, slots: SlotMap, answered: Set[int]) -> None:
        if (known := (self.down or {}).get(name)) is not None:
            shards = known.among(slots) - answered
            self._put(name, known._replace(slots=slots, shards=shards) if shards else None)


_outages: set[weakref.ref[Outage]] = set()


def _after_fork() -> None:
    for reference in _outages.copy():
        if outage := reference():
            outage.begin_process()


forks.after_fork(_after_fork)
