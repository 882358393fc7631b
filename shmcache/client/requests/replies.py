"""Results as redis-py gives them. No I/O.

On the wire data is bytes and a status (`OK`, `PONG`, a type's name) is str. What becomes of a result stands in the command table.
"""

from collections.abc import Callable, Sequence, Set
from datetime import datetime
from typing import Any, Final, TypeVar

from ... import _engine
from ...protocol.info import parse_info

Data = TypeVar("Data", bound=bytes | str, default=bytes)
"""What a client returns for keys and values: bytes, or str with `decode_responses`."""
type Result[T] = Any
"""Marks a command's result for scripts/client_types.py. Code that serves both clients sees Any."""


def _script(result: Any) -> Any:
    """SCRIPT: LOAD gives bytes, EXISTS a list of 0 and 1, FLUSH OK."""
    if type(result) is list:
        return [bool(found) for found in result]
    return result.decode() if type(result) is bytes else _ok(result)


def _ok(result: Any) -> Any:
    return True if result == "OK" else result


def _slowlog(result: Any) -> Any:
    return [_slow(*entry) for entry in result] if type(result) is list else _ok(result)


def _slow(number: int, start_time: int, duration: int, words: list[bytes]) -> dict[str, Any]:
    entry = {"id": number, "start_time": start_time, "duration": duration, "command": b" ".join(words)}
    return entry | {"client_address": b"", "client_name": b""}


_OTHERS: Final[dict[str, Callable[[Any], Any]]] = {
    **dict.fromkeys(("BGREWRITEAOF", "BGSAVE", "CONFIG", "FUNCTION", "SAVE"), _ok),
    "INFO": parse_info,
    "LASTSAVE": datetime.fromtimestamp,
    "SCRIPT": _script,
    "SLOWLOG": _slowlog,
}
"""Commands that the engine does not carry out, or whose result is text to be read."""


def finish(args: Sequence[Any], result: Any, decode: bool) -> Any:
    """The caller's result of a command's raw one. Errors pass through unchanged."""
    other = _OTHERS.get(args[0])
    if other is None or isinstance(result, Exception):
        return _engine.finish(args, result, decode)
    if args[0] == "FUNCTION" and len(args) > 1 and args[1].upper() in ("DUMP", b"DUMP"):
        return result
    result = other(result)
    return _engine.finish(args, result, True) if decode else result


def finish_all(commands: Sequence[Sequence[Any]], distinct: Set[str], results: list[Any], decode: bool) -> list[Any]:
    """`finish` for the results of many commands; `distinct` are their names, once each."""
    if distinct.isdisjoint(_OTHERS):
        return _engine.finish_all(commands, results, decode)
    return [finish(command, result, decode) for command, result in zip(commands, results, strict=True)]
