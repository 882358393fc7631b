"""What a start after a power cut must find, by the section Durability of docs/reference/guarantees.md.

Time is the number of disk operations so far. A log position identifies the writes of a shard.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple


class BrokenPromise(AssertionError):
    """The keeper has violated a guarantee."""


class _State(NamedTuple):
    at: int
    position: int
    full_syncs: int


class Promise(NamedTuple):
    at: int
    positions: Sequence[int]
    reason: str


class Oracle:
    def __init__(self) -> None:
        self._states: dict[tuple[int, int], list[_State]] = defaultdict(list)
        """By shard and digest."""
        self.promises: list[Promise] = []

    def allow(self, at: int, digests: Sequence[int], positions: Sequence[int], full_syncs: int) -> None:
        """The shards are in a complete state, after that many full syncs."""
        for shard, digest in enumerate(digests):
            self._states[shard, digest].append(_State(at, positions[shard], full_syncs))

    def promise(self, at: int, positions: Sequence[int], reason: str) -> None:
        """From now on, no power cut may lose the writes up to these positions."""
        self.promises.append(Promise(at, positions, reason))

    def check(self, at: int, digests: Sequence[int]) -> None:
        """A state from after the cut does not count: a later FLUSHALL must not excuse an empty shard."""
        full_syncs = []
        for shard, digest in enumerate(digests):
            states = [state for state in self._states[shard, digest] if state.at <= at]
            if not states:
                raise BrokenPromise(f"shard {shard} is in no complete state that it ever had")
            for promise in self.promises:
                if promise.at <= at and states[-1].position < promise.positions[shard]:
                    raise BrokenPromise(f"shard {shard} has lost writes although {promise.reason}")
            full_syncs.append({state.full_syncs for state in states})
        if not set.intersection(*full_syncs):
            raise BrokenPromise("some shards are from before a full sync, and others from after it")
