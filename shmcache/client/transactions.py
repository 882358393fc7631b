"""Transactions: one message to the lowest of their shards, whose worker coordinates the others."""

from collections.abc import Generator, Sequence
from dataclasses import replace
from typing import Any

from .._engine import MAX_TRANSACTION_COMMANDS
from ..errors import (
    CrossSlot,
    LimitExceeded,
    NotReached,
    StalePlan,
    Unavailable,
    Wider,
)
from ..protocol.commands import (
    Args,
    SlotMap,
    has_arity,
    key_positions,
    lookup,
    slots_of_keys,
)
from ..protocol.wire import frames
from .exchange import Deadline, Step, exchange
from .legacy import Divided, divide_by_shards, over_shards
from .options import NO_OPTIONS, RequestOptions
from .replanning import await_new_map, is_outdated
from .routes import LocalRoute, RouterRoute, pause
from .session import (
    Batch,
    batch_request,
    batch_results,
    slots_for,
)


def divide(commands: Sequence[Args], slots: SlotMap, *, by_shard: bool = False) -> Divided:
    """A transaction by shards. `by_shard` as in `plan`. Raises `CrossSlot` for a command whose keys must meet and do not, `CommandFailed`."""
    if slots.reaches:
        return _whole(commands, slots)
    return divide_by_shards(commands, slots, by_shard=by_shard)


def _whole(commands: Sequence[Args], slots: SlotMap) -> Divided:
    """All of it for the lowest of its shards, which carries it out for the others."""
    of_keys: set[int] = set()
    for command in commands:
        spec = lookup(command[0])
        positions = key_positions(spec, command) if has_arity(spec, command) else ()
        of_keys.update(slots_of_keys([command[at] for at in positions]))
        if "all_shards" in spec.flags:
            of_keys.add(slots.slot_of[0])
    slot = min(of_keys, key=slots.shard_of.__getitem__, default=slots.slot_of[0])
    places = list(range(len(commands)))
    return Divided([Batch(slots.shard_of[slot], slot, list(commands), places)], [(None, [place]) for place in places])


def transaction_steps(
    route: LocalRoute | RouterRoute, commands: Sequence[Args], deadline: Deadline, options: RequestOptions = NO_OPTIONS, *, by_shard: bool = False
) -> Generator[Step, Any, list[Any]]:
    """All commands as one transaction; raw results, errors in their places. Raises `CrossSlot`, `LimitExceeded`, and what `over_shards` does."""
    yield from route.prepare(deadline)
    if len(commands) > MAX_TRANSACTION_COMMANDS:
        raise LimitExceeded(f"a transaction of {len(commands)} commands is over the limit of {MAX_TRANSACTION_COMMANDS}")
    slots = slots_for(route, commands)
    try:
        divided = divide(commands, slots, by_shard=by_shard)
        if len(divided.batches) > 1:
            return (yield from over_shards(route, divided, slots, deadline, options))
    except CrossSlot:
        if not slots.forwarded or not (yield from is_outdated(route, slots, deadline)):
            raise
        return (yield from transaction_steps(route, commands, deadline, options, by_shard=by_shard))
    (found,) = divided.batches
    # As it came: what was split for one shard is whole.
    batch = Batch(found.shard, found.slot, list(commands), list(range(len(commands))))
    tries = 0
    while True:
        request = batch_request(batch, options, slots, with_reads=not slots.forwarded, transaction=True)
        yield from exchange(route, [request], deadline)
        results = batch_results(request)
        match results:
            case [StalePlan(), *_]:
                yield from await_new_map(route, slots, deadline, writes=not request.flags & frames.READ_ONLY)
                return (yield from transaction_steps(route, commands, deadline, options, by_shard=by_shard))
            case [Wider(), *_] if batch.shard:
                batch = replace(batch, shard=0, slot=slots.slot_of[0])
            case [NotReached(), *_]:
                tries += 1
                yield from pause(tries, deadline, Unavailable(str(results[0])))
            case _:
                return results
