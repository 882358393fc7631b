"""What each command has done so far: INFO commandstats and latencystats, LATENCY HISTOGRAM.

A command is counted where it is carried out: by a worker, by the engine in this process (reads out of shared memory), or, by `note`, by this process
itself. One that is split over several shards counts once for each.
"""

from collections.abc import Mapping
from typing import Any, Final

from ...common.calls import Calls, CallsByName
from .. import asking
from ..rows import ROWS

COUNTERS: Final = ("hits", "misses", "expired", "expired_subkeys", "evicted", "script_calls")
"""The counters of the shards that CONFIG RESETSTAT resets too."""
Told = Mapping[str, Any]
"""By a worker: its shard and generation, and what it has carried out."""


def _is_own(name: str) -> bool:
    row = ROWS.get(name)
    return row is not None and not row.is_of_workers and not row.local


class CallStats:
    """Those of one gateway process, and how to ask for the workers'."""

    def __init__(self) -> None:
        self._own = CallsByName()
        self.note = self._own.note
        """This process has carried out a command: its name (`CONFIG|GET`), the time, whether it failed."""
        self.reject = self._own.reject
        """The same if it has refused one, of any process."""
        self.is_shown = True
        """`latency-tracking`: whether times are told. They are counted in any case."""
        self.percentiles = (50.0, 99.0, 99.9)
        """`latency-tracking-info-percentiles`."""
        self._base: dict[Any, dict[str, Calls]] = {}
        """At the last CONFIG RESETSTAT, by who counted."""
        self._latest: dict[int, tuple[int, dict[str, Calls]]] = {}
        """What each shard has told last, and the generation of its worker."""
        self._ended: dict[str, Calls] = {}
        """What workers had counted, since then, that there are no more."""

    def add(self, called: Mapping[str, tuple[Any, ...]]) -> None:
        """What the port has answered itself."""
        for name, numbers in called.items():
            self._own.setdefault(name, Calls()).add(Calls(*numbers))

    async def totals(self, gateway: Any) -> dict[str, Calls]:
        """By name, since CONFIG RESETSTAT. Raises ShmcacheError."""
        totals: dict[str, Calls] = {}
        for source, counted in (await self._counted(gateway)).items():
            self._add(totals, source, counted)
        for name, calls in self._ended.items():
            totals.setdefault(name, Calls()).add(calls)
        return {name: calls for name, calls in sorted(totals.items()) if calls.calls or calls.rejected}

    async def times(self, gateway: Any) -> dict[str, Calls]:
        """The same for who wants to know how long they took: nothing if that is not to be told."""
        return {name: calls for name, calls in (await self.totals(gateway)).items() if calls.calls} if self.is_shown else {}

    async def reset(self, gateway: Any) -> None:
        """Count from here on. Raises ShmcacheError."""
        self._base = await self._counted(gateway)
        self._ended = {}

    def _add(self, totals: dict[str, Calls], source: Any, counted: dict[str, Calls]) -> None:
        """What one of them has counted since the last reset."""
        base = self._base.get(source, {})
        for name, calls in counted.items():
            totals.setdefault(name, Calls()).add(calls.less(base[name]) if name in base else calls)

    def _notice(self, shard: int, generation: int, counted: dict[str, Calls]) -> None:
        """A worker that took the place of another begins anew: what that one had told stays, so that no sum falls."""
        before, told = self._latest.get(shard, (generation, {}))
        if before > generation:
            # An answer that was overtaken.
            return
        if before < generation:
            self._add(self._ended, (shard, before), told)
            self._base.pop((shard, before), None)
        self._latest[shard] = generation, counted

    async def _counted(self, gateway: Any) -> dict[Any, dict[str, Calls]]:
        """By who counted: this process, each worker (one that was restarted has begun anew, and is another)."""
        told: list[Told] = await asking.call_workers(gateway, "command_calls")
        gateway.count()
        found: dict[Any, dict[str, Any]] = {(shard["shard"], shard["generation"]): shard["calls"] for shard in told}
        # What the gateway asks a worker for, to answer itself, is counted here, by subcommand.
        found = {source: {name: numbers for name, numbers in calls.items() if not _is_own(name)} for source, calls in found.items()}
        found["own"] = self._own.told()
        counted = {source: {name: Calls(*numbers) for name, numbers in calls.items()} for source, calls in found.items()}
        for shard in told:
            self._notice(shard["shard"], shard["generation"], counted[shard["shard"], shard["generation"]])
        return counted
