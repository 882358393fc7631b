"""Commands that wait at their worker: LEASE and SET with WAIT (docs/internals/leases.md). No I/O."""

from collections.abc import Sequence
from typing import Any, Final

from .._engine import option_position
from .numbers import integer

SUPERSEDED: Final = "SUPERSEDED"
"""Code of the reply to a waiting request whose holder has asked again."""


def wait_ms(commands: Sequence[Sequence[Any]]) -> int:
    """How long a batch may wait."""
    at = option_position(commands[0], "WAIT") if len(commands) == 1 else 0
    return max(0, integer(commands[0][at]) or 0) if at else 0


def with_wait(args: Sequence[Any], ms: int) -> tuple[Any, ...]:
    """A command that has WAIT, with another time."""
    at = option_position(args, "WAIT")
    return (*args[:at], ms, *args[at + 1 :])
