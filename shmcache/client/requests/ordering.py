"""Which commands of a pipeline may be in flight together, so that they keep their order. No I/O."""

import contextlib
from collections.abc import Sequence
from itertools import groupby
from typing import Final

from ..._engine import PUSHES, first_wave
from ...errors import CrossSlot, ResponseError
from ...protocol.commands import (
    FLUSHES,
    READ_ONLY,
    SCRIPTED,
    SINGLE_KEY,
    TABLE,
    Args,
    SlotMap,
    may_reach_further,
    plan,
    slots_of_keys,
)
from .batches import Batch, Merge, have_one_key
from .set_plans import Division, concerns_all_sets, keys_of, word

_NO_SHARD: Final = -2
"""Differs from every shard, and from the -1 of commands within one shard."""
_JOINABLE: Final = (
    frozenset(name for name, spec in TABLE.items() if "all_shards" not in spec.flags) - SCRIPTED
)
"""Commands that a worker can execute for a higher shard."""


def keys_used(args: Args) -> list[bytes]:
    try:
        return list(map(word, keys_of(args)))
    except CrossSlot:
        return []


class Uses:
    """The keys that some commands read and write."""

    def __init__(self) -> None:
        self._used: set[bytes] = set()
        self._written: set[bytes] = set()
        self._has_flush = False

    def add(self, args: Args) -> None:
        keys = keys_used(args)
        self._used.update(keys)
        self._has_flush |= args[0] in FLUSHES
        if args[0] not in READ_ONLY:
            self._written.update(keys)

    def conflicts(self, args: Args) -> bool:
        """Whether the order of this command and those commands matters."""
        if not self._used or self._has_flush:
            return self._has_flush
        return not (self._written if args[0] in READ_ONLY else self._used).isdisjoint(keys_used(args))


def shard_runs(commands: Sequence[Args], slots: SlotMap) -> list[int]:
    """The lengths of the runs within an instance.

    A cross-shard command waits for the commands before it, and those after it wait for it.
    """
    runs, coordinator = [0], -1
    """The shard that coordinates the last run, if that is cross-shard and the next command can join it."""
    for command in commands:
        shard, is_alone = -1, False
        if command[0] not in SINGLE_KEY:
            with contextlib.suppress(ResponseError):
                planned = plan(command, slots)
                shard = planned.parts[0].shard if planned.is_across else -1
                # After WIDER it is repeated at the first shard, so nothing may have run after it.
                is_alone = shard > 0 and may_reach_further(command, slots)
                is_alone |= shard == 0 and command[0] in FLUSHES
        if (shard != coordinator or is_alone) and runs[-1]:
            runs.append(0)
        coordinator = _NO_SHARD if is_alone else shard
        runs[-1] += 1
    return runs


def set_runs(commands: Sequence[Args]) -> list[int]:
    """The lengths of the runs among replica sets. A command for all sets is a run by itself.

    A command with several slots can be refused because of one. A later command on another of its keys would
    be executed before the retry, so it begins a new run.
    """
    if have_one_key(commands):
        return [len(commands)]
    runs, uses = [0], Uses()
    for args in commands:
        is_alone = concerns_all_sets(args)
        if is_alone or uses.conflicts(args):
            runs.append(0)
            uses = Uses()
        runs[-1] += 1
        if is_alone:
            runs.append(0)
        elif len(keys := keys_used(args)) > 1 and len(set(slots_of_keys(keys))) > 1:
            uses.add(args)
    return [run for run in runs if run]


def shard_waves(
    commands: Sequence[Args], batches: Sequence[Batch], merges: Sequence[Merge] | None
) -> list[int] | None:
    """The lengths of the runs in which no push or read overtakes (`plan.rs` has the rules).

    None: the batches may be sent in parallel. A single run: its lowest shard has to execute all of it.
    """
    if len(batches) < 2 or len(commands) < 2:
        return None
    if READ_ONLY.isdisjoint(args[0] for args in commands) and not _may_need_order(commands):
        return None
    shards = [0] * sum(len(batch.places) for batch in batches)
    for batch in batches:
        for place in batch.places:
            shards[place] = batch.shard
    places = _by_command(shards, merges)
    count, is_joined = first_wave(commands, places, orders_reads=True)
    if not is_joined or count < len(commands):
        return _cut_at(count, commands)
    joinable = [at is not None and args[0] in _JOINABLE for args, at in zip(commands, places, strict=True)]
    if not any(joinable):
        return [1] * count
    return [len(list(run)) for _, run in groupby(joinable)]


def set_push_runs(commands: Sequence[Args], division: Division) -> list[int] | None:
    """The same among replica sets, for pushes only.

    No server coordinates them. Alternating writes and pushes would need a round trip each, so they run in
    parallel, as in Redis Cluster.
    """
    numbers = {name: number for number, name in enumerate(set(division.names))}
    if len(numbers) < 2 or not _may_need_order(commands):
        return None
    places = _by_command(list(map(numbers.__getitem__, division.names)), division.merges)
    count, alternates = first_wave(commands, places, orders_reads=False)
    return None if alternates else _cut_at(count, commands)


def _may_need_order(commands: Sequence[Args]) -> bool:
    """Spares most pipelines the look at their keys."""
    names = {args[0] for args in commands}
    return (len(names) > 1 and not PUSHES.isdisjoint(names)) or not SCRIPTED.isdisjoint(names)


def _by_command(of_parts: list[int], merges: Sequence[Merge] | None) -> Sequence[int | None]:
    """The shard or set of each command. None if it has several parts, or none."""
    if merges is None:
        return of_parts
    return [of_parts[parts[0]] if len(parts) == 1 else None for _, parts in merges]


def _cut_at(count: int, commands: Sequence[Args]) -> list[int] | None:
    return [count, len(commands) - count] if count < len(commands) else None
