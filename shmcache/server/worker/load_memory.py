"""A shard's memory while it loads from disk (docs/internals/memory-limit.md, "Records that do not fit")."""

import time
from math import inf
from typing import Final

from ... import _engine
from ...limits import (
    HOLD_HEADROOM_DIVISOR,
    RECORDS_GROWTH_MAX,
    REPLAY_LEAD_DIVISOR,
    REPLAY_STALL_S,
    RESTORE_PEAKS_MAX,
)
from ...protocol.shm.persistence import PersistenceRegion, Row
from ..common.settings import WorkerSettings
from ..common.shard_regions import used_by_others

_POLL_S_PER_SHARD: Final = 0.0005
"""Waiting shards must leave the cores to the slowest one, also if they outnumber them."""


class LoadMemory:
    """A shard takes memory that the others do not use. The supervisor divides it when all have loaded."""

    def __init__(
        self, owner: _engine.Owner, settings: WorkerSettings, region: PersistenceRegion, *, has_log: bool
    ) -> None:
        self._owner, self._settings, self._region, self._has_log = owner, settings, region, has_log
        self._share, self._evicts = owner.memory[2], settings.memory["policy"].startswith("allkeys-")
        self.total = self._share * (settings.shards if settings.moves_memory else 1)
        self._has_reserve = has_log and settings.memory["policy"] != "noeviction"
        self._lead = self.total // REPLAY_LEAD_DIVISOR if has_log else 0
        self._left = inf
        self._slowest_left = inf if settings.moves_memory else 0
        """The bytes that the slowest shard still had to read, at the last poll."""

    def apply(self, records: bytes) -> int:
        """Raises EngineError."""
        if self._has_log and len(records) > self._lead:
            # A large value may need the memory of one that another shard deletes just before it.
            self._await_slowest(self._left)
        before = self._owner.memory[0]
        effective = self._apply(records)
        if self._settings.moves_memory:
            self._owner.shed_pages()
            used, limit, share = self._owner.memory
            ample = max(share, self._with_reserve(used) + 2 * share // HOLD_HEADROOM_DIVISOR)
            if used < before and limit > ample:
                # The other shards may take this memory, so the next growth must look at them again.
                self._set_limit(ample)
        return effective

    def _apply(self, records: bytes) -> int:
        owner, share = self._owner, self._share
        (used, limit, _), more = owner.memory, len(records) * RECORDS_GROWTH_MAX
        needed, total = self._with_reserve(used + more), self._with_reserve(self.total)
        if len(records) > self.total:
            # A value that can never fit must fail the start, instead of being loaded and then evicted.
            total = self.total
        if needed > limit or limit > total:
            wanted = min(needed + share // HOLD_HEADROOM_DIVISOR, self._free(total))
            self._set_limit(min(total, max(share, more, wanted)))
        try:
            return owner.apply(records, is_logged=False)
        except _engine.NoRoom:
            if not (self._evicts or self._has_log):
                raise
        # The others may hold data that they delete later. Records that took effect are skipped.
        self._set_limit(total)
        return owner.apply(records, is_logged=False)

    def keep_pace(self, left_bytes: int) -> None:
        """Otherwise the AOF's successive peaks would coincide, or a fast shard take a slow one's share."""
        self._left = left_bytes
        if self._has_log or self._owner.memory[0] > self._share:
            self._await_slowest(left_bytes + self._lead)

    def end_reserve(self) -> None:
        """Only the final data of all shards show whether any keys have to go."""
        if self._has_reserve:
            self._await_slowest(0)
            used, limit, share = self._owner.memory
            # All shards get here together, so each evicts only its part of an excess.
            part = self.total * used // max(1, used + self._used_by_others())
            self._owner.set_limit(min(limit, max(share, part, self._free(self.total))))

    def _set_limit(self, limit: int) -> None:
        # Setting a fixed limit again would move its reserve up, and admit data that do not fit.
        if self._settings.moves_memory or limit != self._owner.memory[1]:
            self._owner.set_limit(limit)

    def _with_reserve(self, size: int) -> int:
        """The replay of a full cache needs more than the cache had: its heaps are divided differently."""
        return _engine.taken_bytes_max(size, True) if self._has_reserve else size

    def _free(self, total: int) -> int:
        return min(total, total * (1 if self._evicts else RESTORE_PEAKS_MAX) - self._used_by_others())

    def _used_by_others(self) -> int:
        return used_by_others(self._settings) if self._settings.moves_memory else 0

    def _await_slowest(self, left_bytes: float) -> None:
        row, shards, advanced_at = self._region.row, range(self._settings.shards), time.monotonic()
        while (before := self._slowest_left) > left_bytes:
            self._slowest_left = max(
                (row(n, Row.TOTAL_BYTES) or inf) - row(n, Row.READ_BYTES) for n in shards
            )
            if self._slowest_left != before:
                advanced_at = time.monotonic()
            elif time.monotonic() - advanced_at > REPLAY_STALL_S:
                self._slowest_left = 0
            if self._slowest_left > left_bytes:
                time.sleep(_POLL_S_PER_SHARD * len(shards))
