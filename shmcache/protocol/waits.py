"""Commands that wait at their worker: LEASE and SET with WAIT (docs/internals/leases.md). No I/O."""

from collections.abc import Sequence
from typing import Any, Final

from .._engine import MAX_KEY_BYTES, option_position
from ..errors import ProtocolError
from .numbers import integer
from .wire import codec, frames

SUPERSEDED: Final = "SUPERSEDED"
"""Code of the reply to a waiting request whose holder has asked again."""
_NEVER_WAIT: Final = frames.TRANSACTION | frames.READ_ONLY | frames.CONTROL | frames.SCRIPTS
_REQUEST_BYTES: Final = 2 * MAX_KEY_BYTES
_OPTIONS_BYTES: Final = 64
"""WAIT stands so close to a request's end, unless options are repeated."""


def wait_ms(commands: Sequence[Sequence[Any]]) -> int:
    """How long a batch may wait."""
    at = option_position(commands[0], "WAIT") if len(commands) == 1 else 0
    return max(0, integer(commands[0][at]) or 0) if at else 0


def with_wait(args: Sequence[Any], ms: int) -> tuple[Any, ...]:
    """A command that has WAIT, with another time."""
    at = option_position(args, "WAIT")
    return (*args[:at], ms, *args[at + 1 :])


def is_waiting(flags: int, payload: bytes) -> bool:
    """Whether a packed request may wait. Quick for all others."""
    if flags & _NEVER_WAIT or len(payload) > _REQUEST_BYTES or b"WAIT" not in payload[-_OPTIONS_BYTES:].upper():
        return False
    try:
        batch = payload[codec.decode_options(payload)[1] :] if flags & frames.OPTIONS else payload
        return wait_ms(codec.decode_commands(batch)) > 0
    except (ProtocolError, TypeError, AttributeError):
        # The worker says what is wrong with it.
        return False
