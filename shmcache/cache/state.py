"""What all threads and event loops that use one cache share: settings, counters, the way to shared memory."""

import logging
import os
import time
import weakref
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from typing import Any, Final

from .._engine import Fetcher, Reader
from ..client.blocking import Client
from ..client.core import ClientCore
from ..client.url import parse
from ..errors import ConfigError, DataError
from ..limits import CACHE_WARNING_EVERY_S, REFRESH_THREADS_MAX
from . import packing, pickles
from .arguments import LoadOptions, Rules, Seconds, Ttl, key_bytes, milliseconds, ttl_ms
from .background import Command, Pool, Renewals
from .flights import Flights, Refreshes
from .near import NearCache, checked_size
from .outage import Outage, is_outage
from .values import Codec, table_in


class _Marker(Enum):
    """Unlike a plain object, a member keeps its identity when cloudpickle copies a memoized function."""

    MISSING = 0
    UNSURE = 1


MISSING: Final[object] = _Marker.MISSING
"""There is no such key."""
UNSURE: Final[object] = _Marker.UNSURE
"""Shared memory alone does not tell: there is none, it is busy, or the value is not a fresh one."""

_log = logging.getLogger("shmcache")
_states: "weakref.WeakSet[State]" = weakref.WeakSet()


def pipeline_of(client: Any, commands: Sequence[Command], transaction: bool = False) -> Any:
    pipeline = client.pipeline(transaction)
    for command in commands:
        pipeline.execute_command(*command)
    return pipeline


def _send(client: Client, commands: Sequence[Command]) -> None:
    pipeline_of(client, commands).execute(raise_on_error=False)


class State:
    """It opens nothing by itself. Arguments as `Cache` has them."""

    def __init__(
        self,
        url: str | None,
        prefix: str | bytes,
        ttl: Seconds | None,
        when_down: str,
        pickle: pickles.Keys,
        timeout: float,
        options: dict[str, Any],
        near: int = 0,
    ) -> None:
        if when_down not in ("load", "raise"):
            raise ConfigError(f'when_down is "load" or "raise", not {when_down!r:.40}')
        if not isinstance(prefix, str | bytes):
            raise ConfigError(f"prefix is str or bytes, not {type(prefix).__name__}")
        try:
            self.prefix = key_bytes(prefix)
            self.ttl_ms = ttl_ms(ttl, None)
            self.timeout = milliseconds(timeout, "timeout", 0.001) / 1000
        except DataError as error:
            raise ConfigError(str(error)) from None
        self.url = url
        self.client_options: dict[str, Any] = {"timeout": self.timeout, **options}
        self.client = Client(url, **self.client_options)
        self.raises_when_down = when_down == "raise"
        self._secrets = pickles.secret_keys(pickle)
        self._detached = Fetcher(self.prefix, packing.unpack, MISSING, UNSURE)
        self.counts = dict.fromkeys(("hits", "misses", "loads", "waits", "stale", "refused"), 0)
        self._warned_at: dict[str, float] = {}
        self.near: NearCache | None = None
        if checked_size(near) and parse(url).endpoint:
            self.near = NearCache(near, self.prefix, UNSURE, partial(Client, url, **self.client_options), self.warn)
        self._detach()
        self.begin_process()
        _states.add(self)

    def begin_process(self) -> None:
        """Threads, and the loads that they run, stay with the parent of a fork."""
        self.flights = Flights()
        self.refreshes = Refreshes()
        self.pool = Pool(REFRESH_THREADS_MAX, "refresh")
        self.renewals = Renewals(partial(_send, self.client))
        self.outage = Outage(self.client.ping)
        if self.near:
            self.near.begin_process()

    def _detach(self) -> None:
        self._reader: Reader | None = None
        self.codec = Codec(self._secrets)
        source = self.near.table if self.near else self._detached
        self.fetch: Callable[[Any], Any] = source.fetch
        """A key's fresh value, MISSING or UNSURE."""
        self.fetch_matching: Callable[[Any, bytes], Any] = source.fetch_matching
        """As `fetch`; UNSURE if the value has another fingerprint."""
        self.view: Callable[[Any], Any] = self._detached.view

    def follow(self, client: ClientCore) -> None:
        """Read from the instance that this client has just reached."""
        attachment = client.attachment
        if attachment is not None and attachment.reader is not self._reader:
            self.codec = codec = Codec(self._secrets, attachment.is_private)
            hints_paths = [f"/dev/shm{shard.hints_name}" for shard in attachment.snapshot.shards]
            fetcher = self._detached.attached(attachment.reader, codec.decode, table_in, hints_paths)
            self.fetch, self.fetch_matching, self.view = fetcher.fetch, fetcher.fetch_matching, fetcher.view
            self._reader = attachment.reader

    def close(self) -> None:
        self.outage.end()
        if self.near:
            self.near.close()
        self._detach()
        self.client.close()

    def name(self, key: object) -> bytes:
        return key_bytes(key, self.prefix)

    def fetcher(self, fingerprint: bytes | None) -> Callable[[Any], Any]:
        """`fetch`, or `fetch_matching` with this fingerprint."""
        return self.fetch if fingerprint is None else lambda key: self.fetch_matching(key, fingerprint)

    def rules(self, ttl: Ttl, options: LoadOptions) -> Rules:
        return Rules.of(ttl_ms(ttl, self.ttl_ms), options, self.prefix)

    def stats(self) -> dict[str, int]:
        near = self.near.stats() if self.near else {}
        return self.counts | near | {"hits": self.counts["hits"] + self._detached.hits + near.get("near_hits", 0)}

    def warn(self, text: str, reason: object, every_s: float = CACHE_WARNING_EVERY_S) -> None:
        """Log a warning, unless one with this text was logged lately."""
        now = time.monotonic()
        if text not in self._warned_at or now >= self._warned_at[text] + every_s:
            self._warned_at[text] = now
            _log.warning("shmcache: %s: %.500r", text, reason)

    def note_unreached(self, error: Exception, began: float) -> None:
        """A call has failed. If it has waited long, further calls do not wait."""
        if not self.raises_when_down and is_outage(error) and time.monotonic() - began > self.timeout / 2:
            self.outage.begin(error)

    def tolerate(self, error: Exception) -> None:
        """Raise the error, unless the server is down and the caller is to go on without it."""
        if self.raises_when_down or not is_outage(error):
            raise error
        self.warn("the cache cannot be reached; reads miss, and nothing is stored", error)


def _after_fork() -> None:
    for state in list(_states):
        state.begin_process()


os.register_at_fork(after_in_child=_after_fork)
