"""`read_from_replicas`: a set's nodes take turns at reads, and its primary answers if one fails. No I/O."""

import time
from typing import Any, Final

from ..._engine import Detour
from ...errors import CommandFailed, ShmcacheError, WrongSet, WrongType
from ...limits import CLIENT_REPLICA_REST_S, CLIENT_REPLICA_WAIT_S
from ...protocol.commands import READ_ONLY, Args
from ...protocol.scripts import RUN_SCRIPTS
from ..routing.exchange import Deadline, Steps
from ..routing.router_route import Replicas, RouterRoute
from .calls import Call
from .cursors import CURSOR_AT
from .options import RequestOptions
from .shards import command_steps

_OF_PRIMARY: Final = frozenset(
    {"CHECKSTAMP", "GETSTAMP", "KEYSTAMP", "UNCOUNTED", "XREAD", *CURSOR_AT, *RUN_SCRIPTS}
    | {"DBSIZE", "ECHO", "INFO", "KEYS", "MEMORY", "PING", "RANDOMKEY", "SCRIPT", "TIME"}
)
"""Stamps guard later writes, cursors and scripts belong to one node, and the rest describe the node."""
SPREAD: Final = READ_ONLY - _OF_PRIMARY


def without_reads(call: Call) -> Call:
    """A dispatcher knows one node, so it must leave these reads to `spread_steps`."""

    def other(args: tuple[Any, ...], timeout: float) -> Any:
        if args[0] in SPREAD:
            raise Detour
        return call(args, timeout)

    return other


def spread_steps(route: RouterRoute, args: Args, deadline: Deadline, options: RequestOptions) -> Steps:
    """As `command_steps`."""
    if args[0] in SPREAD and route.nodes is not None:
        replicas = route.replicas = route.replicas or Replicas()
        if (replica := replicas.next(route.nodes)) is not None:
            wait_s = min(CLIENT_REPLICA_WAIT_S, (deadline.at - time.monotonic()) / 2)
            try:
                return (yield from command_steps(replica, args, Deadline.after(wait_s), options))
            except CommandFailed, WrongSet, WrongType:
                pass
            except ShmcacheError:
                replica.rests_until = time.monotonic() + CLIENT_REPLICA_REST_S
    return (yield from command_steps(route, args, deadline, options))
