"""What a client does about WRONGSET: it asks the refusing node for the owners, and tries again. No I/O.

The steps here also serve a cluster of one set, which can become sharded at any time.
"""

import time
from collections.abc import Generator, Iterable
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from ..errors import ProtocolError, Unavailable, WrongSet
from ..limits import CLIENT_REDIRECT_DELAY_MS_MAX, CLIENT_REFRESH_S_MAX
from ..protocol.commands import Args
from ..protocol.wire import frames
from ..protocol.wire.codec import encode_control
from ..protocol.wire.slot_owners import Served
from .cursors import CURSOR_AT, scan_steps
from .exchange import Deadline, Receive, Request, Step, Steps, exchange
from .hub import sole
from .parallel import parallel
from .policy import refusal_error
from .routes import LocalRoute, RouterRoute
from .set_plans import SWEEPS, needs_all_sets

if TYPE_CHECKING:
    from .core import ClientCore
    from .sets import Sets


def served_steps(route: LocalRoute | RouterRoute, deadline: Deadline) -> Generator[Step, Any, Served]:
    """The slots that the route's cluster node serves now. The client also learns the owners from it."""
    yield from route.prepare(deadline)
    if isinstance(route, LocalRoute):
        return route.served()
    request = Request(0, 0, frames.CONTROL, encode_control("topology", {}))
    yield from exchange(route, [request], deadline)
    try:
        cluster = sole(request)["cluster"]
        route.learn_layout(request.sent_to and request.sent_to.node, cluster)
        return Served.from_json(cluster["served"])
    except (KeyError, TypeError, ValueError):
        raise ProtocolError("malformed topology reply") from None


def refresh_steps(client: "ClientCore", deadline: Deadline) -> Generator[Step, Any, None]:
    """Learn the owners, and with them whether a cluster of one set has become sharded."""
    if (sets := client._sets) is not None:
        yield from sets.refresh_steps(deadline)
    elif client._route.set_epoch is not None:
        yield from served_steps(client._route, deadline)


def follow_steps(
    client: "ClientCore",
    error: WrongSet,
    deadline: Deadline,
    attempt: int,
    routes: Iterable[LocalRoute | RouterRoute],
) -> Generator[Step, Any, None]:
    """Prepare the retry of what these routes have refused. Raises Unavailable at the deadline."""
    layout = client._route.layout
    known = layout and layout.owners
    at = min(deadline.at, time.monotonic() + CLIENT_REFRESH_S_MAX)
    # Errors are ignored, because the retry may not need these nodes.
    yield from parallel([served_steps(route, Deadline(at, deadline.timeout)) for route in routes])
    layout = client._route.layout
    if (layout and layout.owners) is known:
        yield from cutover_steps(attempt, deadline, error.message)


def cutover_steps(attempt: int, deadline: Deadline, why: str) -> Generator[Step, Any, None]:
    """Pause while a slot changes its owner. Raises Unavailable at the deadline."""
    until = time.monotonic() + min(attempt * attempt, CLIENT_REDIRECT_DELAY_MS_MAX) / 1000
    if until >= deadline.at:
        error = Unavailable(f"a slot move did not end within {deadline.timeout:g} s: {why}")
        raise refusal_error(error, may_have_happened=deadline.has_doubt)
    while time.monotonic() < until:
        yield Receive(until)


def sets_steps(
    client: "ClientCore", error: WrongSet, deadline: Deadline, route: LocalRoute | RouterRoute
) -> Generator[Step, Any, "Sets"]:
    """As `follow_steps`, for a client that may not know yet that its cluster is sharded."""
    attempts = count(1)
    while True:
        yield from follow_steps(client, error, deadline, next(attempts), [route])
        if (sets := client._sets) is not None:
            client._use_reader()
            return sets


def part_steps(client: "ClientCore", args: Args, deadline: Deadline, *, is_entered: bool = False) -> Steps:
    """The raw result of a command on the client's own route. `is_entered`: as in `_raw_steps`."""
    run = partial(client._raw_steps, deadline=deadline, is_entered=is_entered)
    if args[0] in CURSOR_AT and isinstance(client._route, RouterRoute):
        return list((yield from scan_steps(client._route, args, deadline, run)))
    return (yield from run(args))


def one_set_steps(client: "ClientCore", args: Args, deadline: Deadline) -> Steps:
    """The raw result of a command in a cluster that had one set when the client last looked.

    No node refuses a command without keys, so the client has to ask whether there are more sets by now.
    """
    is_sweep = args[0] in SWEEPS
    if not is_sweep and needs_all_sets([args]):
        yield from refresh_steps(client, deadline)
    if client._sets is None:
        try:
            result = yield from part_steps(client, args, deadline)
        except WrongSet as error:
            yield from sets_steps(client, error, deadline, client._route)
        else:
            if not is_sweep or (args[0] == "SCAN" and int(result[0])):
                return result
            yield from refresh_steps(client, deadline)
    sets = client._sets
    return result if sets is None else (yield from sets.command_steps(args, deadline))
