"""The two walks of a full sync over the replica's own indexes: the mark before it, and the sweep after it.

A walk visits every entry of every worker, however few slots it is for. So one runs at a time, for all shards
of the upstream that wait for it, and the sweep waits until no shard is being copied.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from shmcache.protocol.wire.slot_owners import bitmap_of

from .applying import Applier, reserve_step
from .shard_link import Phase, ShardLink


class Walks:
    """Of one connection to an upstream. They take shards from `marking` to `copying`, and end `sweeping`."""

    def __init__(
        self,
        applier: Applier,
        shards: list[ShardLink],
        on_swept: Callable[[int], None],
        *,
        merge: bool,
        entries: tuple[int, ...] = (),
    ) -> None:
        """With `merge` nothing is marked or deleted: a walk only waits for the workers.

        After the mark, each index is sized for its share of the `entries` of the upstream's shards.
        """
        is_same = len(entries) == applier.shards
        self._entries = entries if is_same else (sum(entries) // applier.shards,) * applier.shards
        self._applier, self._shards, self._on_swept, self._merge = applier, shards, on_swept, merge
        self._phase: Phase = "marking"
        self._numbers: list[int] = []
        self._slots = b""
        self._unfinished: set[int] = set()
        self._is_closed = False
        self.steps = 0

    def start(self) -> None:
        """Begin the walk that is due, if any. To be called after a shard's phase has changed."""
        phases = {shard.phase for shard in self._shards}
        is_due = "marking" in phases or ("sweeping" in phases and "copying" not in phases)
        if self._unfinished or self._is_closed or not is_due:
            return
        self._phase = "marking" if "marking" in phases else "sweeping"
        self._numbers = [number for number, shard in enumerate(self._shards) if shard.phase == self._phase]
        mask = 0
        for shard in map(self._shards.__getitem__, self._numbers):
            mask |= int.from_bytes(shard.slots if shard.partial is None else shard.partial.slots, "little")
        self._slots, self._unfinished = bitmap_of(mask), set(range(self._applier.shards))
        for worker in range(self._applier.shards):
            self._step(worker, 0)

    def close(self) -> None:
        self._is_closed = True

    def _step(self, worker: int, cursor: int) -> None:
        """Each worker has its own index, and so its own cursor."""
        call = "nothing" if self._merge else "mark" if self._phase == "marking" else "sweep"
        arguments = {"cursor": cursor, "slots": self._slots}
        self._applier.call(worker, call, arguments, partial(self._stepped, worker))

    def _stepped(self, worker: int, result: dict[str, Any]) -> None:
        if self._is_closed:
            return
        self.steps += 1
        self._shards[self._numbers[0]].swept += int(result.get("deleted", 0))
        if cursor := int(result.get("cursor", 0)):
            return self._step(worker, cursor)
        self._reserved(worker, self._phase != "marking" or not self._entries[worker])

    def _reserved(self, worker: int, is_done: bool) -> None:
        if self._is_closed:
            return
        if not is_done:
            self.steps += 1
            return reserve_step(self._applier, worker, self._entries[worker], partial(self._reserved, worker))
        self._unfinished.remove(worker)
        if self._unfinished:
            return
        for number in self._numbers:
            if self._phase == "marking":
                self._shards[number].phase = "copying"
            # A shard whose log was overrun during the sweep waits for the next mark.
            elif self._shards[number].phase == "sweeping":
                self._on_swept(number)
        self.start()
