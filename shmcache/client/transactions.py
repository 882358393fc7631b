"""Transactions: one message to the lowest of their shards, whose worker coordinates the others."""

from collections.abc import Collection, Sequence
from typing import Any, Final

from .._engine import MAX_TRANSACTION_COMMANDS
from ..errors import (
    CrossSlot,
    LimitExceeded,
    NotReached,
    StalePlan,
    Wider,
)
from ..protocol.commands import (
    Args,
    SlotMap,
    cross_slot,
    has_arity,
    key_positions,
    lookup,
    slots_of_keys,
)
from .batches import Batch, Results, batch_request, batch_results
from .detour import Rest
from .exchange import Deadline, exchange
from .legacy import Divided, divide_by_shards, over_shards
from .options import NO_OPTIONS, RequestOptions
from .retry import Planning, Wave, only_result, run_steps
from .routes import LocalRoute, RouterRoute
from .shards import ShardPlanner

_OF_ALL: Final = (StalePlan, Wider, NotReached)
"""Refusals that concern all commands of a transaction. MOVED may be the result of just one."""


def divide(commands: Sequence[Args], slots: SlotMap, *, by_shard: bool = False) -> Divided:
    """A transaction by shards, as `divide_by_shards` has it if no worker coordinates."""
    if slots.reaches:
        return _whole(commands, slots)
    return divide_by_shards(commands, slots, by_shard=by_shard)


def _whole(commands: Sequence[Args], slots: SlotMap) -> Divided:
    """All of it for the lowest of its shards, which coordinates the others."""
    of_keys: set[int] = set()
    for command in commands:
        spec = lookup(command[0])
        positions = key_positions(spec, command) if has_arity(spec, command) else ()
        of_keys.update(slots_of_keys([command[at] for at in positions]))
        if "all_shards" in spec.flags:
            of_keys.add(slots.slot_of[0])
    slot = min(of_keys, key=slots.shard_of.__getitem__, default=slots.slot_of[0])
    places = list(range(len(commands)))
    return Divided(
        [Batch(slots.shard_of[slot], slot, list(commands), places)], [(None, [place]) for place in places]
    )


class _TransactionPlanner(ShardPlanner):
    """Its only unit is a list of commands, whose result is a list or a refusal."""

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from self.route.prepare(self.deadline)
        (commands,) = units
        if len(commands) > MAX_TRANSACTION_COMMANDS:
            most = MAX_TRANSACTION_COMMANDS
            raise LimitExceeded(f"a transaction of {len(commands)} commands is over the limit of {most}")
        slots = self.choose_slots(commands)
        try:
            divided = divide(commands, slots, by_shard=self.by_shard)
            if slots.forwarded and len(divided.batches) > 1:
                raise cross_slot("a transaction")
        except CrossSlot:
            if slots.forwarded and (yield from self.is_outdated()):
                return [1]
            raise
        if len(divided.batches) > 1:
            return Wave(
                units, as_unit(over_shards(self.route, divided, slots, self.deadline, self.options), ())
            )
        shard, slot = (
            (0, slots.slot_of[0]) if at_first else (divided.batches[0].shard, divided.batches[0].slot)
        )
        return Wave(units, as_unit(self._send_whole(Batch(shard, slot, list(commands), []), slots), _OF_ALL))

    def _send_whole(self, batch: Batch, slots: SlotMap) -> Results:
        request = batch_request(
            batch, self.options, self.tag, with_reads=not slots.forwarded, transaction=True
        )
        yield from exchange(self.route, [request], self.deadline)
        return batch_results(request)


def as_unit(steps: Results, refusals: Collection[type]) -> Results:
    """A transaction's results as the result of one unit, which is the first of them if that is a refusal."""
    results = yield from steps
    return results[:1] if results and type(results[0]) in refusals else [results]


def transaction_steps(
    route: LocalRoute | RouterRoute,
    commands: Sequence[Args],
    deadline: Deadline,
    options: RequestOptions = NO_OPTIONS,
    *,
    by_shard: bool = False,
    rest: Rest | None = None,
) -> Results:
    """Execute the commands as one transaction. `rest`: the native dispatcher has sent it.

    Raises `CrossSlot`, `LimitExceeded`, `Unavailable`, and what `over_shards` does.
    """
    planner, sent = _TransactionPlanner(route, deadline, options, by_shard), None
    if rest is not None and rest.sent:
        sent = Wave([commands], as_unit(planner.resume(rest, commands, transaction=True), _OF_ALL))
    results = yield from run_steps(planner, [commands], sent)
    return results * len(commands) if type(results[0]) is Wider else list(only_result(results))
