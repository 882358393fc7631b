"""Transactions: one message to the lowest of their shards, whose worker coordinates the others."""

from collections.abc import Collection, Sequence
from typing import Any, Final

from ..._engine import MAX_TRANSACTION_COMMANDS
from ...errors import LimitExceeded, NotReached, StalePlan, Wider
from ...protocol.commands import Args, SlotMap, has_arity, keys_in, lookup, slots_of_keys
from ..routing.exchange import Request
from ..transport.lines import Rest
from .batches import Batch, Results, batch_request
from .retry import Planning, Wave, only_result, run_steps
from .shards import ShardPlanner

_OF_ALL: Final = (StalePlan, Wider, NotReached)
"""Refusals that concern all commands of a transaction. MOVED may be the result of just one."""


class TransactionPlanner(ShardPlanner):
    """Its only unit is a list of commands, whose result is a list or a refusal."""

    def steps(self, commands: Sequence[Args], rest: Rest | None = None) -> Results:
        """Raises `LimitExceeded`, `Unavailable`."""
        sent = Wave([commands], as_unit(self.resume(rest, commands), _OF_ALL)) if rest and rest.sent else None
        results = yield from run_steps(self, [commands], sent)
        return results * len(commands) if type(results[0]) is Wider else list(only_result(results))

    def request(self, batch: Batch) -> Request:
        slots = self.slots
        return batch_request(batch, self.options, slots.tag, is_forwarded=slots.forwarded, transaction=True)

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from self.route.prepare(self.deadline)
        commands, most = list(units[0]), MAX_TRANSACTION_COMMANDS
        if len(commands) > most:
            raise LimitExceeded(f"a transaction of {len(commands)} commands is over the limit of {most}")
        slots = self.choose_slots(commands)
        steps = self.send_whole(slots.slot_of[0] if at_first else _lowest_slot(commands, slots), commands)
        return Wave(units, as_unit(steps, _OF_ALL))


def _lowest_slot(commands: Sequence[Args], slots: SlotMap) -> int:
    """A slot of the lowest shard that the commands need."""
    of_keys: set[int] = set()
    for command in commands:
        if command[0] == "SWAPDB" and type(command[-1]) is dict:
            # Only the Redis port sends it, so the client's table has no row for it.
            return slots.slot_of[0]
        spec = lookup(command[0])
        of_keys.update(slots_of_keys(keys_in(command) if has_arity(spec, command) else []))
        if "all_shards" in spec.flags:
            of_keys.add(slots.slot_of[0])
    return min(of_keys, key=slots.shard_of.__getitem__, default=slots.slot_of[0])


def as_unit(steps: Results, refusals: Collection[type]) -> Results:
    """A transaction's results as the result of one unit, which is the first of them if that is a refusal."""
    results = yield from steps
    return results[:1] if results and type(results[0]) in refusals else [results]
