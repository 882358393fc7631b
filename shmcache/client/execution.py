"""Where a client's Python path begins: a command, a pipeline or a transaction, in any replica set. No I/O.

The commands have their keys as they are stored. `sent` is what the native dispatcher has begun, with the
session of the client that it belongs to.
"""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ..errors import WrongSet
from ..protocol.commands import Args
from ..protocol.waits import wait_ms, with_wait
from .batches import Results, have_one_key
from .cursors import CURSOR_AT, for_server
from .detour import Rest
from .exchange import Deadline, Steps
from .instance import own_batch_steps, own_command_steps
from .parallel import parallel
from .redirects import SetPlanner
from .retry import in_place, only_result, run_steps
from .session import Session
from .set_plans import SWEEPS, Division, concerns_all_sets, needs_all_sets, plan_sets
from .shards import command_steps, pipeline_steps
from .sweeps import set_scan_steps, sweep_steps
from .transactions import as_unit, transaction_steps
from .watching import Watch, guarded_steps

if TYPE_CHECKING:
    from .sets import Sets

Begun = tuple[Session, Rest] | None


def execute_command(session: Session, args: Args, deadline: Deadline, sent: Begun = None) -> Steps:
    """The raw result. Raises ShmcacheError, also if only one of several sets fails."""
    first = sent and command_steps(sent[0].route, args, deadline, session.options, rest=sent[1])
    if not session.follows_moves:
        return first or own_command_steps(session, args, deadline)

    def send(own: Session, parts: Sequence[Args], deadline: Deadline) -> Results:
        results = []
        for part in parts:
            if concerns_all_sets(part):
                steps = _all_sets_steps(session, part, deadline)
            else:
                steps = own_command_steps(
                    own, part if own is session else _shortened(part, deadline), deadline
                )
            results += yield from in_place(steps)
        return results

    planner = SetPlanner(session, deadline, _divide, send)
    wave = planner.undivided(sent[0], [args], in_place(first)) if sent and first else None
    return _only(run_steps(planner, [args], wave))


def execute_batch(
    session: Session,
    commands: Sequence[Args],
    deadline: Deadline,
    sent: Begun = None,
    *,
    is_transaction: bool = False,
    watch: Watch | None = None,
) -> Results:
    """The raw results of a pipeline or transaction. Raises WatchError, and as `transaction_steps`."""

    def in_set(
        own: Session, commands: Sequence[Args], deadline: Deadline, rest: Rest | None = None
    ) -> Results:
        if rest is not None:
            resume = transaction_steps if is_transaction else pipeline_steps
            steps = resume(own.route, commands, deadline, own.options, rest=rest)
        elif own is session:
            steps = own_batch_steps(own, commands, deadline, is_transaction)
        elif concerns_all_sets(commands[0]):
            steps = in_place(_all_sets_steps(session, commands[0], deadline))
        else:
            commands = [for_server(own.route, args) if args[0] in CURSOR_AT else args for args in commands]
            steps = own_batch_steps(own, commands, deadline, is_transaction)
        if watch is not None:
            steps = guarded_steps(own.route, watch.epoch_at(own), deadline, steps)
        return (yield from steps)

    def send(own: Session, parts: Sequence[Any], deadline: Deadline, rest: Rest | None = None) -> Results:
        if is_transaction:
            return as_unit(in_set(own, parts[0], deadline, rest), SetPlanner.refusals)
        return in_set(own, parts, deadline, rest)

    if not session.follows_moves:
        own, rest = sent or (session, None)
        return (yield from in_set(own, commands, deadline, rest))
    if sent is None and session.sets is None and not have_one_key(commands) and needs_all_sets(commands):
        yield from session.refresh_steps(deadline)
    units: Sequence[Any] = [commands] if is_transaction else commands
    planner = SetPlanner(session, deadline, _divide_transaction if is_transaction else _divide, send)
    wave = sent and planner.undivided(sent[0], units, send(sent[0], units, deadline, sent[1]))
    results = yield from run_steps(planner, units, wave)
    return list(only_result(results)) if is_transaction else results


def _only(steps: Results) -> Steps:
    return only_result((yield from steps))


def _divide(sets: "Sets", commands: list[Args]) -> Division | list[int]:
    return sets.divide(commands)


def _divide_transaction(sets: "Sets", units: list[Sequence[Args]]) -> Division:
    return Division(units, [sets.of_transaction(units[0])])


def _shortened(args: Args, deadline: Deadline) -> Args:
    """A command with WAIT asks its new set only for the rest of its time."""
    if not (asked_ms := wait_ms([args])):
        return args
    spent_ms = int((time.monotonic() - deadline.at + deadline.timeout) * 1000)
    return with_wait(args, max(1, asked_ms - max(0, spent_ms)))


def _all_sets_steps(session: Session, args: Args, deadline: Deadline) -> Steps:
    """The raw result of a command for all sets.

    No node refuses a command without keys, so the client has to ask whether there are more sets by now.
    """
    is_sweep = args[0] in SWEEPS
    if not is_sweep and needs_all_sets([args]):
        yield from session.refresh_steps(deadline)
    if (sets := session.sets) is None:
        result = yield from own_command_steps(session, args, deadline)
        if not is_sweep or (args[0] == "SCAN" and int(result[0])):
            return result
        yield from session.refresh_steps(deadline)
        if (sets := session.sets) is None:
            return result
    if is_sweep:
        return (
            yield from (set_scan_steps if args[0] == "SCAN" else sweep_steps)(session, sets, args, deadline)
        )
    planned = plan_sets(args, sets.layout.owners, sets.keyless)
    sessions = [session.in_set(sets, name) for name in planned.parts]
    results = yield from parallel([own_command_steps(own, args, deadline.branch()) for own in sessions])
    # Only a set that has left the cluster refuses such a command.
    return only_result([planned.result([one for one in results if type(one) is not WrongSet] or results)])
