"""Replies as RESP2 and RESP3 bytes. No I/O.

Values are what the engine gives (None, int, bytes, str for a status, lists, ResponseError), and besides: dict, set, float, bool, `Push`,
`Verbatim`, `BigNumber`, `Attributed`, `NIL_ARRAY`. Where the two protocols differ in the shape of a command's answer stands in the command table.
"""

from collections.abc import Sequence
from typing import Any, Final

from ..._engine import encode_reply
from ...errors import (
    CacheTimeout,
    LimitExceeded,
    Moved,
    NotDurable,
    NotEnoughReplicas,
    NotReplicated,
    OutcomeUnknown,
    ResponseError,
    ShmcacheError,
    TooStale,
    Unavailable,
)
from ...limits import RESP_ERROR_CODES_MAX
from ...protocol.wire.codec import SetReply


class Push(list[Any]):
    """Out of band in RESP3, an ordinary array in RESP2."""


class Verbatim(str):
    """Text for people."""


class BigNumber(int):
    """Of more than 64 bits: a type of its own in RESP3, digits in RESP2."""


class Attributed(tuple[Any, Any]):
    """(Attributes, reply): RESP2 has the reply only."""


class NotPrimary(ShmcacheError):
    """READONLY at a cluster node. It is no `ResponseError`, so it refuses a transaction as a whole."""


class Redirect(ShmcacheError):
    """MOVED, TRYAGAIN or CLUSTERDOWN with `--resp-cluster`. Its arguments are the code and the text."""


class _NilArray:
    pass


NO_REPLY: Final = object()
"""A handler's value if it has written what there is to say, or nothing is to be said."""
NIL_ARRAY: Final = _NilArray()
"""No array: `*-1` in RESP2."""

_CODES: Final = (
    (OutcomeUnknown, "OUTCOMEUNKNOWN"),
    (NotPrimary, "READONLY"),
    (NotEnoughReplicas, "NOREPLICAS"),
    (NotReplicated, "NOTREPLICATED"),
    (NotDurable, "MISCONF"),
    (TooStale, "MASTERDOWN"),
    (CacheTimeout, "TIMEOUT"),
    (Unavailable, "UNAVAILABLE"),
    (LimitExceeded, "ERR"),
)


def error_line(error: Exception) -> str:
    """`CODE text` of an error, one line."""
    if isinstance(error, ResponseError) and not isinstance(error, Moved):
        text = f"{error.code} {error.message}" if error.message else error.code
    elif isinstance(error, Redirect):
        text = " ".join(error.args)
    else:
        code = next((code for kind, code in _CODES if isinstance(error, kind)), "ERR" if isinstance(error, ShmcacheError) else "ERR internal:")
        text = f"{code} {error}"
    return text.replace("\r", " ").replace("\n", " ")


class ErrorCounts(dict[str, int]):
    """Error replies by their codes. Scripts answer with any code that they like: so many have a count of their own, the others one together."""

    def note(self, code: str, count: int = 1) -> None:
        if code not in self:
            # As Redis shows it: in INFO these characters have a meaning.
            code = code[:_CODE_CHARACTERS_MAX].translate(_UNSAFE)
            if code not in self and len(self) >= RESP_ERROR_CODES_MAX:
                code = OTHER_ERRORS
        self[code] = self.get(code, 0) + count


_CODE_CHARACTERS_MAX: Final = 64
_UNSAFE: Final = str.maketrans(dict.fromkeys("#:,=" + "".join(map(chr, range(32))), "_"))
OTHER_ERRORS: Final = "OTHERS"
ERRORS: Final = ErrorCounts()
"""Those of this process."""


class Members(tuple[Any, ...]):
    """A set in RESP3, whose order is kept."""


def _typed(value: Any) -> tuple[str, Any]:
    """RESP3's mark for a value that is none of the engine's, and its content."""
    match value:
        case Exception():
            text = error_line(value)
            ERRORS.note(text.partition(" ")[0])
            return "-", text.encode("utf-8", "replace")
        case Verbatim():
            return "=", value.encode("utf-8", "replace")
        case dict():
            return "%", [part for pair in value.items() for part in pair]
        case Attributed():
            return "|", [*_typed(value[0])[1], value[1]]
    for kinds, mark in _MARKS:
        if isinstance(value, kinds):
            return mark, value
    raise TypeError(f"not a reply: {value!r}")


_MARKS: Final = (
    (_NilArray, "_"),
    (bool, "#"),
    (BigNumber, "("),
    (int, ":"),
    (float, ","),
    (set | frozenset | Members | SetReply, "~"),
    (Push, ">"),
    (bytearray | memoryview, "$"),
)


def encode(value: Any, resp: int, args: Sequence[Any] = ()) -> bytes:
    """A reply. With `args`, it is the shards' result of that command, and has the type that the command table says."""
    return encode_reply(args, value, resp == 3, _typed)
