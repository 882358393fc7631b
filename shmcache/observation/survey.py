"""Memory by pattern of key: the engine counts a sample of each shard, and this module estimates the whole from it."""

import heapq
import math
import random
import time
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from operator import itemgetter
from typing import Any, Final

from .._engine import SURVEY_STRETCHES, Busy, Retired, Survey, split_database
from ..errors import ConfigError, ShmcacheError, Unavailable
from ..limits import SURVEY_GLOBS_MAX, SURVEY_IDS_MAX, SURVEY_PATTERNS_MAX, SURVEY_SAMPLE_ENTRIES
from ..protocol.attach import open_reader
from ..protocol.shm.directory import Directory, ShardRecord
from ..protocol.wire.control import Call, Caller

SPANS: Final = ("under_1m", "under_1h", "under_1d", "longer")
_STUDENT_T: Final = 2.0
"""For 95 % and 63 degrees of freedom."""
_TICKS_S: Final = 0.05
"""The eviction clock turns during a walk, so its times are asked for again after this long."""
_BYTES: Final = itemgetter("bytes")

Tally = list[list[int]]
"""Keys by stretch, bytes by stretch, bytes by TTL, bytes by idle time."""


def survey(
    instance: str,
    *,
    globs: Sequence[bytes] = (),
    sample: int | None = SURVEY_SAMPLE_ENTRIES,
    patterns: int = SURVEY_PATTERNS_MAX,
    largest: int = 10,
    timeout: float = 2.0,
    seed: int | None = None,
) -> dict[str, Any]:
    """Look at about `sample` entries (None: all). docs/reference/metrics.md describes the result.

    Raises InstanceNotFound, LayoutMismatch, Unavailable, ConfigError.
    """
    if len(globs) > SURVEY_GLOBS_MAX:
        raise ConfigError(f"a survey takes at most {SURVEY_GLOBS_MAX} patterns, not {len(globs)}")
    began, chance = time.monotonic(), random.Random(seed)
    snapshot = Directory.open(instance).snapshot()
    reader = open_reader(snapshot)
    headers = [reader.shard_info(record.shard) for record in snapshot.shards]
    entries = sum(header["keys"] + header["parts"] + header["tombstones"] for header in headers)
    step = max(1, round(entries / sample)) if sample else 1
    counter, shards, ranked = Survey(reader, list(globs), largest), [], []
    with closing(Caller()) as caller:
        for record in snapshot.shards:
            shards.append(shard := _Shard(counter, record, caller, timeout))
            counter.begin_shard(record.shard, step)
            for number in range(SURVEY_STRETCHES):
                shard.count(number, *_stretch(number * step + chance.randrange(step), step))
            ranked += shard.largest(largest, step)
            caller.disconnect(shard.endpoint)
    found = counter.finish()
    groups = found["shapes"] + [(database, globs[number], tally) for database, number, tally in found["matched"]]
    # A pattern that was asked for keeps its row, however small it is.
    groups.sort(key=lambda group: (group[1] not in globs, -sum(group[2][1]), group[:2]))
    listed = max(patterns, len(found["matched"]))
    rows, measured = [], {split_database(row[0]) for row in found["largest"]}
    for database, name, tally in groups[:listed]:
        # A pattern without a wildcard is one key, whatever its chance to be in the sample was.
        is_key = b"*" not in name and (name not in globs or set(name).isdisjoint(b"?["))
        figures = _figures([tally], 1 if is_key and (database, name) in measured else step)
        rows.append({"pattern": name, "database": database} | figures | ({"keys": 1, "keys_margin": 0} if is_key else {}))
    tallies = [tally for _, _, tally in groups] + [found["others"], found["unnamed"]]
    return {
        "instance": instance,
        **{name: sum(header[name] for header in headers) for name in ("keys", "used_bytes", "memory_bytes")},
        "looked_at": found["entries"],
        "sampled": 1 / step,
        "idle_since": "access" if all(shard.ticks_ms for shard in shards) else "write",
        "patterns": sorted(rows, key=_BYTES, reverse=True),
        "more_patterns": len(groups) - len(rows),
        "others": _figures(tallies[len(rows) :], step),
        "total": _figures(tallies, step),
        "dead_bytes": found["dead_bytes"] * step,
        "largest": heapq.nlargest(largest, ranked + [_key(*row) for row in found["largest"]], key=_BYTES),
        "silent_shards": [shard.number for shard in shards if shard.is_silent],
        "seconds": round(time.monotonic() - began, 3),
    }


def _stretch(cell: int, step: int) -> tuple[int, int]:
    """First and last hash of a cell. All cells have one length, so each key has the same chance."""
    cells = SURVEY_STRETCHES * step
    return (cell << 64) // cells, ((cell + 1) << 64) // cells - 1


def _margin(sums: list[int], step: int) -> int:
    """Half the 95 % interval of the total, from the spread between the stretches; 0 if they cover everything."""
    count = len(sums)
    spread = (count * sum(each * each for each in sums) - sum(sums) ** 2) / (count - 1)
    return round(_STUDENT_T * math.sqrt(spread * step * (step - 1)))


def _figures(tallies: Iterable[Tally], step: int) -> dict[str, Any]:
    keys, size, ttl, idle = (list(map(sum, zip(*sums, strict=True))) for sums in zip(*tallies, strict=True))
    return {
        # A sample may have the parts of a collection without its key.
        "keys": sum(keys) * step or int(any(ttl)),
        "keys_margin": _margin(keys, step),
        "bytes": sum(size) * step,
        "bytes_margin": _margin(size, step),
        "ttl_bytes": {span: each * step for span, each in zip((*SPANS, "none"), ttl, strict=True)},
        "idle_bytes": {span: each * step for span, each in zip(SPANS, idle, strict=False)},
    }


def _key(stored: bytes, kind: str, size: int, elements: int | None) -> dict[str, Any]:
    database, name = split_database(stored)
    return {"name": name, "database": database, "type": kind, "bytes": size, "elements": elements}


class _Shard:
    """The walk of one shard. Only its worker knows the keys of large collections and the times of the clock's ticks."""

    def __init__(self, counter: Survey, record: ShardRecord, caller: Caller, timeout: float) -> None:
        self._counter, self._caller, self._timeout = counter, caller, timeout
        self.number, self._ticks_until = record.shard, 0.0
        self.ticks_ms: list[int] = []
        self.is_silent = record.state != "serving" or not record.endpoints
        self.endpoint = "" if self.is_silent else record.endpoints[0]

    def _ask(self, call: str, **arguments: Any) -> Any:
        """None if the worker is down, hangs or is starting. It is not asked again then."""
        answer = None
        if not self.is_silent:
            with suppress(ShmcacheError):
                answer = self._caller.call(Call(self.endpoint, call, arguments), self._timeout)
        self.is_silent = answer is None
        return answer

    def count(self, stretch: int, first: int | None, last: int) -> None:
        if time.monotonic() > self._ticks_until:
            self.ticks_ms, self._ticks_until = self._ask("ticks") or [], time.monotonic() + _TICKS_S
        self._counter.begin_stretch(stretch, self.ticks_ms)
        while first is not None:
            first, ids = self._walk(first, last)
            while ids and (keys := self._keys_of(ids[:SURVEY_IDS_MAX])):
                self._counter.name(self.number, ids[: len(keys)], keys)
                del ids[: len(keys)]
            self._counter.give_up()

    def _keys_of(self, collections: list[tuple[int, int]]) -> Any:
        slots, ids = zip(*collections, strict=True)
        return self._ask("collection_keys", ids=list(ids), slots=list(slots))

    def _walk(self, first: int, last: int) -> tuple[int | None, list[tuple[int, int]]]:
        until = time.monotonic() + self._timeout
        while True:
            try:
                with suppress(Busy):
                    return self._counter.walk(self.number, first, last)
            except Retired:
                raise Unavailable("the instance stopped during the survey") from None
            if time.monotonic() > until:
                raise Unavailable(f"the worker of shard {self.number} has stopped in the middle of a write")
            time.sleep(0.001)

    def largest(self, most: int, step: int) -> list[dict[str, Any]]:
        """The largest collections. A sample overrates its winners, so the worker measures them again."""
        rows = []
        for (slot, number), key, kind, counted in self._counter.take_collections(2 * most):
            measured, elements = self._ask("collection_size", id=number, slot=slot) or (counted * step, None)
            rows.append(_key(key, kind, counted if step == 1 else measured, elements))
        return rows
