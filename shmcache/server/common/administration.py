"""CONFIG, SAVE and SLOWLOG, as far as they concern the whole instance.

The gateway runs these coroutines in its event loop, for Redis clients. A worker runs them in a thread, for
the clients of this package. Each supplies the abstract methods, which reach the other processes.
"""

import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Mapping, Sequence
from itertools import count
from typing import Any, Final

from ..._engine import glob_matches
from ...errors import CacheTimeout, CommandFailed, ConfigError, OutcomeUnknown, ProtocolError, ShmcacheError
from ...limits import ADMINISTRATION_S, PROGRESS_TIMEOUT_S
from ...protocol.numbers import integer
from ...protocol.shm.progress import read_progress
from . import live_options

_START_POLL_S: Final = 0.01
_SLOWLOG_DEFAULT_ENTRIES: Final = 10


class Administration(ABC):
    """Every coroutine may raise ShmcacheError."""

    def __init__(self, instance: str, memory_bytes: int, timeout_s: float) -> None:
        """`memory_bytes`: the instance's limit at its start. `timeout_s`: for a quick call to the keeper."""
        self._instance, self._memory_bytes, self._timeout_s = instance, memory_bytes, timeout_s
        self._started_s = int(time.time())
        self._requested = {live_options.SYNC: "everysec"}
        """The options of the append-only file while there is none."""

    @abstractmethod
    async def call_workers(
        self, call: str, per_shard: list[dict[str, Any]] | None, /, **same: Any
    ) -> list[Any]:
        """The results of all workers, which get the `same` arguments unless there are some `per_shard`."""

    @abstractmethod
    async def call_hub(self, call: str, **arguments: Any) -> Any: ...
    @abstractmethod
    async def call_keeper(self, call: str, timeout_s: float, **arguments: Any) -> Any: ...
    @abstractmethod
    async def call_supervisor(self, call: str, **arguments: Any) -> dict[str, Any]: ...
    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...
    @abstractmethod
    def has_keeper(self) -> bool: ...

    async def start(self, role: str, **settings: Any) -> None:
        """Start a process unless it runs, and wait until it is ready. Its successors get `settings` too."""
        until = time.monotonic() + ADMINISTRATION_S
        while not (await self.call_supervisor("start", role=role, settings=settings))["ready"]:
            if time.monotonic() > until:
                raise CommandFailed("ERR", f"the {role} does not start: see the server's log")
            await self.sleep(_START_POLL_S)

    async def keeper_status(self) -> dict[str, Any]:
        """Empty if there is no keeper."""
        return await self.call_keeper("status", self._timeout_s) if self.has_keeper() else {}

    async def save(self, *, wait: bool) -> None:
        """Start a snapshot. With `wait`, return when it is on disk, however long it makes progress."""
        await self.start("keeper")
        for attempt in count():
            began = time.monotonic()
            try:
                # A repeated call waits for the running snapshot.
                await self.call_keeper(
                    "save",
                    PROGRESS_TIMEOUT_S if wait else ADMINISTRATION_S,
                    wait=wait,
                    is_repeated=attempt > 0,
                )
                return
            except CacheTimeout, OutcomeUnknown:
                progress = read_progress(self._instance)
                if not wait or progress is None:
                    raise
                if progress.idle_s + 1 >= time.monotonic() - began:
                    text = f"the snapshot has made no progress for {progress.idle_s} s: check the disk"
                    raise CommandFailed("ERR", text) from None

    def last_save_s(self, keeper_status: Mapping[str, Any]) -> int:
        last = keeper_status.get("last_snapshot")
        return int(last["ended_ms"] // 1000) if last else self._started_s

    def start_bytes(self, shards: int) -> int:
        """The memory limit that `maxmemory 0` stands for."""
        return self._memory_bytes // shards * shards

    async def options(self, keeper_status: Mapping[str, Any]) -> dict[str, str]:
        """The options of the workers, the keeper and the hub, as CONFIG GET shows them."""
        return {
            **live_options.shown_by_workers(await self.call_workers("configure", None)),
            **live_options.shown_by_keeper(keeper_status, self._requested),
            live_options.NOTIFY: live_options.shown_by_hub(await self._notified_events()),
        }

    async def set_options(self, wanted: Mapping[str, Any]) -> None:
        """Set those options in `wanted` that `options` shows. If `maxmemory` is refused, nothing changes."""
        if of_workers := {name: value for name, value in wanted.items() if name in live_options.OF_WORKERS}:
            shards = len(await self.call_workers("configure", None))
            per_shard = live_options.for_workers(of_workers, shards, self.start_bytes(shards))
            try:
                await self.call_workers("configure", per_shard)
            except ProtocolError as error:
                raise set_failed("maxmemory", str(error)) from None
        if of_keeper := {
            name: str(value) for name, value in wanted.items() if name in live_options.OF_KEEPER
        }:
            before = live_options.shown_by_keeper(await self.keeper_status(), self._requested)
            self._requested[live_options.SYNC] = before[live_options.SYNC]
            self._requested |= {
                name: text
                for name, text in of_keeper.items()
                if name not in (live_options.APPEND, live_options.POINTS)
            }
            for settings, call, arguments in live_options.for_keeper(before, of_keeper, self._requested):
                await self.start("keeper", **settings)
                await self.call_keeper(call, self._timeout_s, **arguments)
        if live_options.NOTIFY in wanted:
            letters = live_options.for_hub(await self._notified_events(), wanted[live_options.NOTIFY])
            await self.start("hub", notify=letters)
            await self.call_hub("notify", letters=letters)

    async def _notified_events(self) -> str:
        """The hub's letters of `notify-keyspace-events`; none without a hub."""
        with contextlib.suppress(ShmcacheError):
            return str((await self.call_hub("notify"))["letters"])
        return ""

    async def slow_entries(self, *, clear: bool = False) -> list[list[Any]]:
        """Of all workers: [unix microseconds, duration, request id, index in the request, words]."""
        return [entry for shard in await self.call_workers("slow_log", None, clear=clear) for entry in shard]


def set_failed(name: str, reason: str) -> CommandFailed:
    return CommandFailed("ERR", f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")


def parse_options(
    words: Sequence[str], checks: Mapping[str, live_options.Check], other: Callable[[str, str], None]
) -> dict[str, Any]:
    """The values of CONFIG SET by lower-case name. `other` ignores or refuses an option without a check."""
    wanted: dict[str, Any] = {}
    for name, text in zip(words[::2], words[1::2], strict=True):
        if (lower := name.lower()) in wanted:
            raise set_failed(name, "duplicate parameter")
        if lower not in checks:
            other(name, text)
            continue
        try:
            wanted[lower] = checks[lower](text)
        except ConfigError as error:
            raise set_failed(name, str(error)) from None
    return wanted


def matching(
    options: Mapping[str, str], patterns: list[bytes], hidden: Container[str] = ()
) -> dict[str, str]:
    """The options that CONFIG GET returns. Only its exact name matches a `hidden` one."""
    found = {}
    for pattern in map(bytes.lower, patterns):
        for name, value in options.items():
            if glob_matches(pattern, name.encode()) and (name.encode() == pattern or name not in hidden):
                found[name] = value
    return found


def slowlog_count(words: Sequence[str] | Sequence[bytes]) -> int:
    """The optional argument of SLOWLOG GET; -1 stands for all entries. Raises CommandFailed."""
    count = integer(words[0]) if words else _SLOWLOG_DEFAULT_ENTRIES
    if count is None or count < -1:
        raise CommandFailed("ERR", "count should be greater than or equal to -1")
    return count


def newest(entries: list[list[Any]], count: int, length_max: int) -> list[list[Any]]:
    """The slow log entries that SLOWLOG GET returns, the newest first."""
    return sorted(entries, key=lambda entry: -entry[0])[: length_max if count < 0 else min(count, length_max)]
