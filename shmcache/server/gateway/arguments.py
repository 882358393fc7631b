"""Numbers and words in the arguments of commands that the gateway answers. No I/O."""

from typing import Any

from ...errors import CommandFailed
from ...protocol import numbers
from ...protocol.connections.host_addresses import host_and_port


def integer(text: bytes, complaint: str = "value is not an integer or out of range") -> int:
    """A 64-bit integer. Raises CommandFailed."""
    if (number := numbers.integer(text)) is None:
        raise CommandFailed("ERR", complaint)
    return number


def real(text: bytes, complaint: str = "value is not a valid float") -> float:
    """A number that may have a fraction. Raises CommandFailed."""
    if (number := numbers.real(text)) is None:
        raise CommandFailed("ERR", complaint)
    return number


def word(text: bytes) -> str:
    """In upper case, for comparing."""
    return text.upper().decode("latin-1")


def syntax() -> CommandFailed:
    return CommandFailed("ERR", "syntax error")


def address(name: Any) -> str:
    """A socket's name as `host:port`; that of a Unix socket as Redis has it; empty if there is none."""
    if not name:
        return ""
    if type(name) is str:
        return f"{name}:0"
    return host_and_port(name[0], name[1])
