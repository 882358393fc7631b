"""What all threads and event loops that use one cache share: settings, counters, the way to shared memory."""

import logging
import math
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from functools import partial
from typing import Any, Final

from .._engine import EngineError, Fetcher, Reader
from ..client.blocking import Client
from ..client.core import ClientCore
from ..client.routing.url import Address, parse
from ..errors import ConfigError, DataError, TooStale
from ..limits import CACHE_WARNING_EVERY_S, REFRESH_THREADS_MAX, RENEWAL_FORWARDED_S_MAX
from ..protocol import forks
from ..protocol.redaction import redacted
from ..protocol.shm.names import is_automatic
from ..protocol.wire.needs import Ack
from . import switch
from .arguments import LoadOptions, Rules, Seconds, Ttl, TtlOf, key_bytes, milliseconds, ttl_ms
from .background import Command, Pool
from .encoding import packing, pickle_keys
from .encoding.tables import table_in
from .encoding.values import Codec, Generations
from .fingerprints.functions import Resolved
from .loading.exits import wait_for_refreshes
from .loading.flights import Flights, Refreshes
from .loading.reports import Counts, Reports
from .loading.rows import row_name
from .near import NearCache, checked_size
from .outages.cache_client import CacheClient
from .outages.dropped import DroppedWrites, dropped_at
from .outages.outage import Outage, is_outage
from .replica_sets.acks import is_replicated, request_options, without_ack
from .replica_sets.set_renewals import SetRenewals
from .replica_sets.sets import are_local, key_of, owners_of


class _Marker(Enum):
    """Unlike a plain object, a member keeps its identity when cloudpickle copies a memoized function."""

    MISSING = 0
    UNSURE = 1


MISSING: Final[object] = _Marker.MISSING
"""There is no such key."""
UNSURE: Final[object] = _Marker.UNSURE
"""Shared memory alone does not tell: there is none, it is busy, or the value is not a fresh one."""

_COUNTED: Final = frozenset({"GET", "GETSTAMP", "GETRANGE", "EXISTS", "PTTL", "KEYSTAMP"})
"""The reads that a server would count as hits or misses."""

_Read = Callable[..., Any]
_log = logging.getLogger("shmcache")
_states: "set[weakref.ref[State]]" = set()
"""Not a WeakSet: its iteration fails if another thread adds to it."""


def system_ms() -> int:
    return time.time_ns() // 1_000_000


def uncounted(command: Command) -> Command:
    """The form in which a cache sends a command, since it counts its hits and misses by itself."""
    return ("UNCOUNTED", command[1], command[0], *command[2:]) if command[0] in _COUNTED else command


def pipeline_of(client: Any, commands: Sequence[Command], transaction: bool = False) -> Any:
    pipeline = client._unchecked_pipeline(transaction)
    for command in commands:
        pipeline._run(command)
    return pipeline


def _send(client: Client, outage: Outage, commands: Sequence[Command]) -> list[Any]:
    """The result or the error of each. A shard that is down must not delay the renewals of other shards."""
    is_partial = outage.down is not None and any(outage.is_partial(key_of(command)) for command in commands)
    errors = [outage.error_for(key_of(command)) if is_partial else None for command in commands]
    pipeline = pipeline_of(without_ack(client), [command for command, error in zip(commands, errors, strict=True) if error is None])
    is_forwarded = is_replicated(client) and not client.writes_by_line and are_local(client, map(key_of, commands))
    results = iter(pipeline.execute(raise_on_error=False, timeout=RENEWAL_FORWARDED_S_MAX if is_forwarded else None))
    return [error or next(results) for error in errors]


def _if_fresh(client: ClientCore, read: _Read, *arguments: Any) -> Any:
    """The driver knows what to answer while the node is further behind than `max_staleness`."""
    try:
        client._session.check_fresh()
    except TooStale:
        return UNSURE
    return read(*arguments)


def _guarded(dropped: DroppedWrites, prefix: bytes, read: _Read, key: Any, *rest: Any) -> Any:
    """The driver knows what to answer for a key whose write was dropped."""
    return UNSURE if dropped.has_tags or dropped.hides(key_bytes(key, prefix)) else read(key, *rest)


def _unsure(*_: Any) -> object:
    return UNSURE


def _missing(*_: Any) -> object:
    return MISSING


class State:
    """It opens nothing by itself. Arguments as `Cache` has them."""

    fetch: _Read
    """A key's fresh value, MISSING or UNSURE. See `Fetcher.fetch`."""
    fetch_matching: _Read
    """As `fetch`; UNSURE if the value has another fingerprint."""
    matcher: Fetcher | _Read
    """For `CallSite.fetch`: the fetcher of `fetch_matching`, unless that has a guard."""
    peek: Callable[[Any, bytes | None], Any]
    """As either of them, but it counts as neither a hit nor a miss."""
    fetch_data: Callable[[Any, bool], Any]
    """See `Fetcher.fetch_data`."""
    view: Callable[[Any], Any]
    pin: _Read
    """See `Fetcher.pin`."""
    receipt: _Read
    """See `Fetcher.receipt`."""
    credit: Callable[[Any, int], object]
    """Counts hits for a loader's row in the table of functions."""
    _report: Callable[[bytes, int, int], object]
    _report_function: Callable[[bytes, Counts], object]
    is_disabled: bool
    """Whether reads miss and values are not stored (`switch`)."""

    def __init__(
        self,
        url: str | None,
        prefix: str | bytes,
        ttl: Seconds | None,
        when_down: str,
        pickle: pickle_keys.Keys,
        timeout: float,
        options: dict[str, Any],
        near: int = 0,
        checks_pickles: bool = True,
        ack: Ack | None = None,
        max_staleness: Seconds | None = None,
        release: str = "",
    ) -> None:
        if when_down not in ("load", "raise"):
            raise ConfigError(f'when_down must be "load" or "raise", not {when_down!r:.40}')
        if not isinstance(prefix, str | bytes):
            raise ConfigError(f"prefix must be str or bytes, not {type(prefix).__name__}")
        try:
            self.prefix = key_bytes(prefix)
            self.ttl_ms = ttl_ms(ttl, None)
            self.timeout = milliseconds(timeout, "timeout", 0.001) / 1000
        except DataError as error:
            raise ConfigError(str(error)) from None
        self.url, self.release = url, release
        self._has_variable = switch.is_set_in_environment()
        self.is_shared_by_projects = is_automatic(str(url).removeprefix("shm://")) or bool(options.get("start"))
        """Several projects may use one data directory, or start one named instance."""
        if near and max_staleness is not None:
            raise ConfigError("near cannot be combined with max_staleness: a near cache has its own staleness bound")
        self._checks_age = max_staleness is not None
        self.client_options: dict[str, Any] = {"timeout": self.timeout, "options": request_options(ack, max_staleness, self.timeout), **options}
        self.client = CacheClient(url, **self.client_options)
        self.late_writes = self.client._route.late_writes
        """All clients of the cache share them."""
        self.outage = self.client._outage = Outage(self.client)
        self.raises_when_down = when_down == "raise"
        self._new_codec = partial(Codec, pickle_keys.secret_keys(pickle), checks_pickles=checks_pickles)
        self._detached = Fetcher(self.prefix, packing.unpack, MISSING, UNSURE)
        self.counts = dict.fromkeys(("hits", "misses", "loads", "waits", "stale", "refused", "dropped"), 0)
        self._warned_at: dict[str, float] = {}
        self.memory = memory = self.client._route.memory
        self.now_ms = system_ms if memory is None else memory.now_ms
        """The Unix time by which values become stale."""
        address = parse(url) if memory is None else Address(url)
        self.is_local = not address.endpoint
        self.dropped = dropped_at(f"{address.instance} {sorted(address.routers)}")
        self._reports = None if self.is_local else Reports(self.client, self.outage, self.prefix)
        self.closings = 0
        self.on_detach: set[weakref.WeakMethod[Callable[[], None]]] = set()
        self.near: NearCache | None = None
        if checked_size(near) and address.endpoint:
            self.near = NearCache(near, self.prefix, UNSURE, partial(Client, url, **self.client_options), self.warn)
        self._detach()
        self.dropped.listen(self._expose_readers)
        self.begin_process()
        _states.add(weakref.ref(self, _states.discard))
        if memory is not None:
            memory.listen(self._leave_memory)

    def _leave_memory(self, is_emptied: bool) -> None:
        if is_emptied:
            self._detached = Fetcher(self.prefix, packing.unpack, MISSING, UNSURE)
            self.counts.update(dict.fromkeys(self.counts, 0))
            self.flights = Flights()
        self.refreshes = Refreshes(rests=not self.client._route.has_own_clock)
        self._detach()

    def begin_process(self) -> None:
        """Threads, and the loads that they run, stay with the parent of a fork."""
        self.flights = Flights()
        self.refreshes = Refreshes(rests=not self.client._route.has_own_clock)
        self.pool = Pool(REFRESH_THREADS_MAX, "refresh")
        self.renewals = SetRenewals(partial(_send, self.client, self.outage))
        self._owners_version = -1
        if self._reports:
            self._reports.begin_process()
        if self.near:
            self.near.begin_process()

    def _detach(self) -> None:
        self._reader: Reader | None = None
        reports = self._reports
        self.credit, self._report, self._report_function = (reports.credit, reports.count, reports.count_function) if reports else (_missing,) * 3
        self.codec = self._new_codec(awaits_attachment=self.is_local)
        source = self.near.table if self.near else self._detached
        fetcher = self._detached
        self._readers: tuple[_Read, ...] = source.fetch, source.fetch_matching, fetcher.peek, fetcher.fetch_data, fetcher.view, fetcher.pin, fetcher.receipt
        self._expose_readers()
        for listener in self.on_detach.copy():
            if (method := listener()) is not None:
                method()

    def _expose_readers(self) -> None:
        """While writes are dropped or late, each reader has a guard. Otherwise a hit pays nothing for them."""
        exposed, late = None, self.late_writes
        # Another thread may change any of these meanwhile.
        while exposed != (wanted := (self._readers, self.dropped.is_pending, late.is_pending, self._has_variable or bool(switch.blocks))):
            readers, is_guarded, is_late, self.is_disabled = exposed = wanted
            if self.is_disabled or is_late:
                readers, is_guarded = (_missing if self.is_disabled else _unsure,) * len(readers), False
            guarded = [partial(_guarded, self.dropped, self.prefix, read) for read in readers]
            self.fetch, self.fetch_matching, self.peek, self.fetch_data, self.view, self.pin, self.receipt = guarded if is_guarded else readers
            owner = getattr(self.fetch_matching, "__self__", None)
            self.matcher = owner if isinstance(owner, Fetcher) else self.fetch_matching
            self._is_late = is_late

    @property
    def is_degraded(self) -> bool:
        """Whether a shard is down, or the old values of dropped writes are not deleted yet."""
        return self.outage.down is not None or self.dropped.is_pending

    def follow(self, client: ClientCore) -> None:
        """Read from the instance that this client has just reached."""
        if client._route.layout is not None and (owners := owners_of(client)) and owners.version > self._owners_version:
            self._owners_version, self.outage.owners = owners.version, owners
            self.renewals.follow(owners)
        if self.late_writes.is_pending != self._is_late:
            self._expose_readers()
        attachment = client.attachment
        if attachment is not None and attachment.reader is not self._reader:
            self.codec = codec = self._new_codec(attachment.is_private)
            fetcher = self._detached.attached(attachment.reader, codec, table_in, partial(row_name, self.prefix), list(attachment.region_paths))
            readers: tuple[_Read, ...] = fetcher.fetch, fetcher.fetch_matching, fetcher.peek, fetcher.fetch_data, fetcher.view, fetcher.pin, fetcher.receipt
            is_checked = self._checks_age or self.client._route.has_own_clock
            self._readers = tuple(partial(_if_fresh, client, read) for read in readers) if is_checked else readers
            self._expose_readers()
            self.credit, self._report, self._report_function = fetcher.credit, attachment.reader.count, attachment.reader.count_function
            self._reader = attachment.reader

    def close(self) -> None:
        wait_for_refreshes(self)
        self.renewals.end_idle_threads()
        if self._reports:
            self._reports.flush()
        self.closings += 1
        self.outage.end()
        if self.near:
            self.near.close()
        self._detach()
        self.client.close()

    def name(self, key: object) -> bytes:
        return key_bytes(key, self.prefix)

    def local_stamp(self, name: bytes) -> int | None:
        """A key's stamp; None if shared memory cannot be read."""
        try:
            return None if (reader := self._reader) is None else int(reader.command("UNCOUNTED", name, "KEYSTAMP"))
        except EngineError:
            return None

    def hides(self, name: bytes, stamp: int | None = None, tags: Generations = ()) -> bool:
        """See `Reader.hides`. The caller reads the generations of the tags afterwards."""
        return (reader := self._reader) is not None and reader.hides(name, stamp, [tag for tag, _ in tags])

    def was_dropped(self, names: Iterable[bytes], stamp: int) -> bool:
        """Whether a write of one of these keys was dropped on this host since then, and is not repaired."""
        return (reader := self._reader) is not None and any(reader.is_marked(name, stamp) for name in names)

    def count(self, name: bytes, hits: int = 0, misses: int = 0) -> None:
        """Add what the native readers have not counted, for `stats` and for the server."""
        counts = self.counts
        counts["hits"] += hits
        counts["misses"] += misses
        self._report(name, hits, misses)

    def count_function(self, load: object, counts: Counts) -> None:
        self._report_function(row_name(self.prefix, load), counts)

    def rules(self, ttl: Ttl | TtlOf[Any], options: LoadOptions) -> Rules:
        if callable(ttl):
            return Rules.by_result(ttl, self.ttl_ms, options, self.prefix)
        return Rules.of(ttl_ms(ttl, self.ttl_ms), options, self.prefix)

    def stats(self) -> dict[str, int]:
        near = self.near.stats() if self.near else {}
        return self.counts | near | {"hits": self.counts["hits"] + self._detached.hits + near.get("near_hits", 0)}

    def warn(self, text: str, reason: object, every_s: float = CACHE_WARNING_EVERY_S) -> None:
        """Log a warning, unless one with this text was logged lately. Only DEBUG shows the keys and texts in `reason`."""
        now = time.monotonic()
        if text not in self._warned_at or now >= self._warned_at[text] + every_s:
            self._warned_at[text] = now
            _log.warning("shmcache: %s: %.500s", text, redacted(reason))
            error = reason[-1] if isinstance(reason, tuple) else reason
            _log.debug("shmcache: details of that warning: %.500r", reason, exc_info=error if isinstance(error, Exception) else None)

    def warn_if_private(self, function: str, resolved: Resolved, remedy: str) -> None:
        if resolved.reading and (variable := resolved.reading.findings.private_variable):
            text = (
                f"the results of {function} stay in this process, because the contents of {variable} cannot be read. "
                f"If that variable does not affect them, {remedy}"
            )
            self.warn(text, function, math.inf)

    def note_unstored(self, count: int, reason: object) -> None:
        """So many results of a load are returned to their callers, but not stored."""
        self.counts["dropped"] += count
        self.warn("a loaded value is not stored", reason)

    def tolerate(self, error: Exception) -> None:
        """Raise the error, unless the server is down and the caller is to go on without it."""
        if self.raises_when_down or not is_outage(error):
            raise error
        self.warn("the cache cannot be reached; nothing is stored, and reads may miss", error)


def _all_states() -> list[State]:
    return [state for reference in _states.copy() if (state := reference()) is not None]


def expose_all_readers() -> None:
    """After `switch.blocks` has changed."""
    for state in _all_states():
        state._expose_readers()


def _after_fork() -> None:
    for state in _all_states():
        state.begin_process()


forks.after_fork(_after_fork)
