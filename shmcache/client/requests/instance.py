"""A session's commands at the instance of its own route: shared memory, replicas or workers. No I/O."""

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import groupby
from typing import Any

from ...protocol.commands import LOCAL, READ_ONLY, Args
from ...protocol.databases import OF_ALL_KEYS
from ..routing.exchange import Deadline, Steps
from ..routing.routes import LocalRoute, RouterRoute
from .batches import Results
from .cursors import CURSOR_AT, scan_steps
from .databases import all_keys_steps
from .local import read_steps, reads_steps
from .session import Session
from .shards import ShardPlanner, command_steps
from .transactions import TransactionPlanner


def own_command_steps(session: Session, args: Args, deadline: Deadline) -> Steps:
    """The raw result of a command whose keys are as they are stored. Raises ShmcacheError."""
    if args[0] in CURSOR_AT and isinstance(session.route, RouterRoute):
        return scan_steps(session.route, args, deadline, partial(_command_steps, session, deadline))
    return _command_steps(session, deadline, args)


def _command_steps(session: Session, deadline: Deadline, args: Args) -> Steps:
    route, options = session.route, session.options
    if counts_keys(session, args[:1]):
        return (yield from all_keys_steps(route, args[0], session.database, deadline, options))
    if args[0] in LOCAL and isinstance(route, LocalRoute):
        yield from route.prepare(deadline)
        if not route.reads_at_primary([args]):
            session.check_fresh()
            return (yield from read_steps(route, args, deadline, options))
    if options.read_from_replicas and args[0] in READ_ONLY and isinstance(route, RouterRoute):
        # Imported here, so that other clients do not pay for it.
        from .replica_reads import spread_steps

        return (yield from spread_steps(route, args, deadline, options))
    return (yield from command_steps(route, args, deadline, options))


def counts_keys(session: Session, names: Iterable[str]) -> bool:
    """Whether a command is about all keys of a database of which the shards know nothing."""
    return session.database != 0 and not OF_ALL_KEYS.isdisjoint(names)


def own_batch_steps(
    session: Session, commands: Sequence[Args], deadline: Deadline, is_transaction: bool
) -> Results:
    """The raw results of a pipeline or transaction."""
    route, names = session.route, {command[0] for command in commands}
    if counts_keys(session, names) and not is_transaction:
        return _counting_steps(session, commands, deadline)
    is_local = names <= LOCAL and not is_transaction
    if is_local and isinstance(route, LocalRoute) and not route.reads_at_primary(commands):
        session.check_fresh()
        return reads_steps(route, commands, deadline, session.options)
    return planner_of(session, deadline, is_transaction).steps(commands)


def planner_of(session: Session, deadline: Deadline, is_transaction: bool) -> ShardPlanner:
    return (TransactionPlanner if is_transaction else ShardPlanner)(session.route, deadline, session.options)


def _counting_steps(session: Session, commands: Sequence[Args], deadline: Deadline) -> Results:
    """A pipeline with such commands. A worker executes them only in a transaction."""
    results: list[Any] = []
    for is_counting, run in groupby(commands, lambda command: command[0] in OF_ALL_KEYS):
        if not is_counting:
            results += yield from planner_of(session, deadline, False).steps(list(run))
            continue
        for command in run:
            results.append((yield from _command_steps(session, deadline, command)))
    return results
