"""Which commands of a pipeline may be in flight together, so that a retry keeps their order. No I/O."""

import contextlib
from collections.abc import Sequence
from typing import Final

from ...errors import CrossSlot, ResponseError
from ...protocol.commands import (
    FLUSHES,
    READ_ONLY,
    SINGLE_KEY,
    Args,
    SlotMap,
    may_reach_further,
    plan,
    slots_of_keys,
)
from .batches import have_one_key
from .set_plans import concerns_all_sets, keys_of, word

_NO_SHARD: Final = -2
"""Differs from every shard, and from the -1 of commands within one shard."""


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
