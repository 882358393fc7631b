"""Batches that may write while writes are refused: too few replicas, or a failing disk.

Clients cannot know whether a script writes, and the gateway does not flag transactions as read-only.
So the worker serves whatever turns out to only read.
"""

from typing import Any, Final

from ...errors import ResponseError
from ...protocol.commands import READ_ONLY, SCRIPTED
from ...protocol.wire import codec

CODES: Final = frozenset({"NOREPLICAS", "NOTDURABLE"})
_MAY_ONLY_READ: Final = READ_ONLY | SCRIPTED | {"MULTI"}


def may_only_read(batch: bytes) -> bool:
    """Whether the batch has nothing but reads and scripts. Raises ProtocolError."""
    return all(_name(command[0]) in _MAY_ONLY_READ for command in codec.decode_commands(batch))


def is_all_refused(reply: bytes, code: str) -> bool:
    """Whether every script of the batch tried to write."""
    results = codec.decode_results(reply)
    return bool(results) and all(isinstance(each, ResponseError) and each.code == code for each in results)


def _name(word: Any) -> str:
    return (word.decode("latin-1") if type(word) is bytes else str(word)).upper()
