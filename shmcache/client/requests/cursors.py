"""Scan cursors in a cluster. A cursor is a position in one node's tables, and would skip keys on another.

So a tcp client stores a mark of the node and epoch above the server's 64 bits. A scan whose cursor has
another mark starts again, which is correct because a scan may return an element more than once.
"""

from collections.abc import Callable
from typing import Any, Final

from ..._engine import crc32c
from ...errors import ResponseError
from ...protocol.commands import Args, scan_rest
from ..routing.exchange import Deadline, Steps, Target
from ..routing.routes import AnyRoute, RouterRoute

CURSOR_AT: Final = {"SCAN": 1, "HSCAN": 2, "SSCAN": 2, "ZSCAN": 2}
_BITS: Final = 64
_DIGITS_MAX: Final = 48


def _mark(target: Target | None) -> int:
    if target is None or target.node is None:
        return 0
    return 1 + crc32c(f"{target.epoch} {target.node.name}".encode())


def read_cursor(cursor: Any) -> Any:
    """A string of digits as a number; anything else as it is."""
    is_number = isinstance(cursor, str | bytes) and cursor.isascii() and cursor.isdigit()
    return int(cursor) if is_number and len(cursor) <= _DIGITS_MAX else cursor


def for_server(route: AnyRoute, args: Args) -> Args:
    """The command with a cursor that the current node understands."""
    at = CURSOR_AT[args[0]]
    cursor = read_cursor(args[at]) if at < len(args) else 0
    if not isinstance(route, RouterRoute) or route.nodes is None or type(cursor) is not int:
        return args
    mark, position = divmod(cursor, 1 << _BITS)
    if mark <= 0:
        return args
    return (*args[:at], position if mark == _mark(route.target(0)) else 0, *args[at + 1 :])


def _step(route: AnyRoute, args: Args, run: Callable[[Args], Steps]) -> Steps:
    """Run a scan command. SCAN continues into the next shards until it has used its COUNT."""
    cursor, found = yield from run(args)
    while args[0] == "SCAN" and (rest := scan_rest(args, int(cursor), len(found), route.slots.shards)):
        cursor, more = yield from run(rest)
        found += more
    return [cursor, found]


def scan_steps(route: AnyRoute, args: Args, deadline: Deadline, run: Callable[[Args], Steps]) -> Steps:
    """One step of a scan. `run` executes a command and returns the cursor and the elements."""
    while True:
        yield from route.prepare(deadline)
        if not isinstance(route, RouterRoute) or route.nodes is None:
            return (yield from _step(route, args, run))
        target = route.target(0)
        try:
            cursor, found = yield from _step(route, for_server(route, args), run)
        except ResponseError:
            # A node with fewer shards refuses the cursor.
            if route.target(0) == target:
                raise
            continue
        if target is not None and route.target(0) == target:
            return [int(cursor) and int(cursor) | _mark(target) << _BITS, found]
