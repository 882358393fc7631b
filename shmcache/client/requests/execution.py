"""Where a client's Python path begins: a command, a pipeline or a transaction, in any replica set. No I/O.

The commands have their keys as they are stored.
"""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ...errors import WrongSet
from ...protocol.commands import READ_ONLY, Args
from ...protocol.waits import wait_ms, with_wait
from ..routing.exchange import Deadline, Steps
from ..routing.parallel import parallel
from ..transport.lines import Rest
from .batches import Results, have_one_key
from .cursors import CURSOR_AT, for_server
from .instance import own_batch_steps, own_command_steps, planner_of
from .redirects import SetPlanner
from .retry import in_place, only_result
from .session import Session
from .set_plans import SWEEPS, Division, concerns_all_sets, needs_all_sets, plan_sets
from .shards import CommandPlanner
from .transactions import as_unit
from .watching import Watch, guarded_steps

if TYPE_CHECKING:
    from .sets import Sets

Begun = tuple[Session, Rest] | None
"""What a native dispatcher has begun, and the session of its client."""


def execute_command(session: Session, args: Args, deadline: Deadline, begun: Begun = None) -> Steps:
    """The raw result. Raises ShmcacheError, also if only one of several sets fails."""
    if begun is None and not session.follows_moves:
        return (yield from own_command_steps(session, args, deadline))

    def send(own: Session, parts: Sequence[Args], deadline: Deadline) -> Results:
        results = []
        for part in parts:
            part = part if own is session else _shortened(part, deadline)
            steps, at = (_all_sets_steps, session) if concerns_all_sets(part) else (own_command_steps, own)
            results += yield from in_place(steps(at, part, deadline))
        return results

    sent = None
    if begun is not None:
        own, rest = begun
        planner = CommandPlanner(own.route, deadline, own.options, args[0] not in READ_ONLY)
        sent = own, planner.steps([args], rest)
    among_sets = SetPlanner(session, deadline, lambda sets, units: sets.divide(units), send)
    return only_result((yield from among_sets.steps([args], sent)))


def execute_batch(
    session: Session, commands: Sequence[Args], deadline: Deadline, begun: Begun, atomic: bool | Watch
) -> Results:
    """The raw results of a pipeline or, if `atomic`, of a transaction, which may have watched keys."""

    def send(own: Session, parts: Sequence[Any], deadline: Deadline, rest: Rest | None = None) -> Results:
        batch = commands if atomic else parts
        if rest is not None:
            steps = planner_of(own, deadline, bool(atomic)).steps(batch, rest)
        elif own is not session and concerns_all_sets(batch[0]):
            steps = in_place(_all_sets_steps(session, batch[0], deadline))
        else:
            if own is not session:
                batch = [for_server(own.route, args) if args[0] in CURSOR_AT else args for args in batch]
            steps = own_batch_steps(own, batch, deadline, bool(atomic))
        if isinstance(atomic, Watch):
            steps = guarded_steps(own.route, atomic.epoch_at(own), deadline, steps)
        refusals = SetPlanner.refusals if session.follows_moves else ()
        return (yield from as_unit(steps, refusals) if atomic else steps)

    def divide(sets: "Sets", units: list[Any]) -> Division | list[int]:
        return Division(units, [sets.of_transaction(commands)]) if atomic else sets.divide(units)

    is_one_set = begun is None and session.follows_moves and session.sets is None
    if is_one_set and not have_one_key(commands) and needs_all_sets(commands):
        yield from session.refresh_steps(deadline)
    units: Sequence[Any] = [commands] if atomic else commands
    sent = begun and (begun[0], send(begun[0], units, deadline, begun[1]))
    results = yield from SetPlanner(session, deadline, divide, send).steps(units, sent)
    return list(only_result(results)) if atomic else results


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
        # Imported here, so that other clients do not pay for it.
        from .sweeps import set_scan_steps, sweep_steps

        steps = set_scan_steps if args[0] == "SCAN" else sweep_steps
        return (yield from steps(session, sets, args, deadline))
    planned = plan_sets(args, sets.layout.owners, sets.keyless)
    sessions = [session.in_set(sets, name) for name in planned.parts]
    results = yield from parallel([own_command_steps(own, args, deadline.branch()) for own in sessions])
    # Only a set that has left the cluster refuses such a command.
    return only_result([planned.result([one for one in results if type(one) is not WrongSet] or results)])
