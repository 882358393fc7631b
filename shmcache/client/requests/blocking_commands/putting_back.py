"""Undoes a blocking pop whose caller is gone. No I/O."""

import logging
from typing import Any, Final

from ....errors import NotDurable, NotReplicated, OutcomeUnknown, ShmcacheError
from ....protocol.commands import Args
from ...routing.exchange import Deadline, Steps
from ..execution import execute_command
from ..session import Session

POPS: Final = frozenset({"BLPOP", "BRPOP", "BLMPOP", "BZPOPMIN", "BZPOPMAX", "BZMPOP"})
"""What a move or XREADGROUP has taken is still on the server."""


def put_back_steps(session: Session, args: Args, result: Any, timeout: float) -> Steps:
    """`result`: the pop's raw result or its error. Logs a warning if an element may be lost."""
    error: Exception | None = (
        result if isinstance(result, OutcomeUnknown | NotReplicated | NotDurable) else None
    )
    try:
        if isinstance(result, list) and (undo := _undo(args, result)):
            yield from execute_command(session, undo, Deadline.after(timeout))
    except ShmcacheError as failure:
        error = failure
    if error is not None and args[0] in POPS:
        warn_of_loss(args, error)


def warn_of_loss(args: Args, reason: object) -> None:
    logging.getLogger("shmcache").warning("an interrupted %s may have lost an element: %s", args[0], reason)


def _undo(args: Args, result: Any) -> Args:
    """The command that puts back what a pop has taken; empty for other commands."""
    match args[0]:
        case "BLPOP" | "BRPOP":
            return ("LPUSH" if args[0] == "BLPOP" else "RPUSH", *result)
        case "BLMPOP":
            is_left = args[3 + int(args[2])].upper() in ("LEFT", b"LEFT")
            return ("LPUSH" if is_left else "RPUSH", result[0], *reversed(result[1]))
        case "BZPOPMIN" | "BZPOPMAX":
            return ("ZADD", result[0], "NX", result[2], result[1])
        case "BZMPOP":
            return (
                "ZADD",
                result[0],
                "NX",
                *(word for member, score in result[1] for word in (score, member)),
            )
    return ()
