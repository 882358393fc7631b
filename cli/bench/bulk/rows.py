"""Turns the results for one data set into rows."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from ..common.dataset import GB, Dataset
from ..common.results import Row, number
from .measuring import OPERATIONS, Measured
from .projection import NODE_GB, NODE_WORKERS, bounds, serial_share

_SHARE_TARGET: Final = "<= 0.6 of the peer's"
_STREAM_PROCESSES: Final = {"snapshot": ("keeper",), "sync": ("primary's relay", "replica's relay")}


@dataclass(frozen=True, slots=True)
class Comparison:
    data: Dataset
    ours: Measured
    peers: list[Measured]
    tenth: Measured | None
    """shmcache with a tenth of the keys."""

    @property
    def gb(self) -> float:
        return self.data.size_bytes / GB

    def rows(self, work: Collection[str]) -> Iterator[Row]:
        memory = self._against("memory of the data", "GB", "", lambda one: one.memory_bytes / GB or None)
        yield _with_note(memory, f"{self.data.keys:,} keys; workers: {self.ours.workers}")
        for name in OPERATIONS:
            if name in work:
                yield from self._operation(name)
        if "latency" in work:
            yield from self._latency()
        if "shards" in work:
            one, two = self.ours.snapshot_s[1], self.ours.snapshot_s[2]
            note = f"{number(one)} s and {number(two)} s; implies {serial_share(one / two):.0%} serial work"
            yield Row("snapshot, speed of two shards / one", one / two, "ratio", ">= 1.6", note=note)

    def _against(self, work: str, unit: str, target: str, result: Callable[[Measured], float | None]) -> Row:
        """Against the peer with the smallest result. The note has the other peers."""
        value, results = result(self.ours), {peer.title: result(peer) for peer in self.peers}
        present = {title: found for title, found in results.items() if found is not None}
        best = min(present, key=present.__getitem__, default="")
        notes = [f"{value / present[best]:.2f} of the peer's"] if best and value else []
        notes += [f"{title}: {number(found)}" for title, found in present.items() if title != best]
        notes += [f"{one.title}: {one.absence}" for one in (self.ours, *self.peers) if result(one) is None]
        ratio = present[best] / value if best and value else None
        return Row(work, value, unit, target, best, present.get(best), ratio, note="; ".join(notes))

    def _operation(self, name: str) -> Iterator[Row]:
        def cpu(one: Measured) -> float | None:
            return one.costs[name].cpu_s / self.gb if name in one.costs else None

        def seconds(one: Measured) -> float | None:
            return one.costs[name].seconds if name in one.costs else None

        title, cost = OPERATIONS[name], self.ours.costs.get(name)
        yield self._against(f"{title}, CPU time", "s per GB", _SHARE_TARGET, cpu)
        wall = self._against(f"{title}, time", "s", _SHARE_TARGET * (name in ("restore", "sync")), seconds)
        yield _with_note(wall, f"without {cost.start_s:.2f} s of start-up") if cost and cost.start_s else wall
        if cost is None:
            return
        if self.tenth is not None and (small := self.tenth.costs.get(name)):
            note = f"{number(small.seconds)} s and {number(cost.seconds)} s"
            note += f"; CPU time {number(cost.cpu_s / small.cpu_s)}x"
            growth = cost.seconds / small.seconds
            yield Row(f"{title}, time / that for a tenth", growth, "ratio", "<= 12", note=note)
        if name in _STREAM_PROCESSES:
            extra = dict(zip(_STREAM_PROCESSES[name], cost.extra_bytes, strict=True))
            note = "; ".join(f"{process}: {size / 2**20:.0f} MB" for process, size in extra.items())
            target = "<= 64 per shard in flight"
            yield Row(f"{title}, extra memory", max(extra.values()) / 2**20, "MB", target, note=note)
        share = sum(end.serial for end in cost.ends) / cost.cpu_s
        note = " + ".join(number(end.serial / self.gb) for end in cost.ends) + " s per GB in main threads"
        yield Row(f"{title}, serial share", 100 * share, "%", "< 10" * (name == "snapshot"), note=note)
        needs = bounds(cost, self.gb, is_sync=name == "sync")
        (bound, most), (other, least) = sorted(needs.items(), key=lambda item: -item[1])
        note = f"projected; bound by {bound}; {other}: {number(least / 60)} minutes"
        note += (
            f"; {cost.moved_bytes / GB / self.gb:.2f} GB {'sent' if name == 'sync' else 'of files'} per GB"
        )
        work = f"{title}, {NODE_GB} GB with {NODE_WORKERS} workers"
        yield Row(work, most / 60, "minutes", "< 10, or not bound by CPU", note=note)

    def _latency(self) -> Iterator[Row]:
        def during(one: Measured, field: str) -> float | None:
            return getattr(one.sets[1], field) if one.sets else None

        def slowdown(one: Measured) -> float | None:
            return one.sets[1].p99_us / one.sets[0].p99_us if one.sets else None

        yield self._against("SET p99 during a full sync / before", "ratio", "<= 2", slowdown)
        for work, field in (("SET p99", "p99_us"), ("slowest SET", "max_us")):
            row = self._against(f"{work} during a full sync", "us", "", partial(during, field=field))
            sets = self.ours.sets
            yield _with_note(row, f"before: {number(getattr(sets[0], field))} us") if sets else row


def _with_note(row: Row, note: str) -> Row:
    return replace(row, note="; ".join(filter(None, (row.note, note))))
