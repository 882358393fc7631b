"""Matches the arguments of `get_or_compute_many` with the keys of its loader's dict. No I/O."""

from collections.abc import Mapping, Sequence
from numbers import Integral
from typing import Any
from uuid import UUID

from ...protocol.interrupts import suppress_errors
from ..state import MISSING


def spelled(argument: object) -> object:
    """Equal for an id and its text, such as 7, "7" and b"7", also inside a tuple."""
    if isinstance(argument, tuple):
        return tuple(map(spelled, argument))
    if isinstance(argument, bytes):
        return argument.decode("utf-8", "surrogateescape")
    if isinstance(argument, Integral):
        return str(int(argument))
    return str(argument) if isinstance(argument, UUID) else argument


def values_in(loaded: Mapping[Any, Any], arguments: Sequence[Any], pattern: str) -> list[Any]:
    """The value of each argument, under any spelling of it or of its key; otherwise None."""
    values = [loaded.get(argument, MISSING) for argument in arguments]
    if not (absent := [at for at, value in enumerate(values) if value is MISSING]):
        return values
    asked, by_spelling, by_key = set(arguments), {}, {}
    for other in [one for one in loaded if one not in asked]:
        by_spelling[spelled(other)] = other
        # The pattern need not apply to a key that nobody has asked for.
        with suppress_errors():
            by_key[pattern.format(other)] = other
    for at in absent:
        other = by_key.get(pattern.format(arguments[at]), by_spelling.get(spelled(arguments[at]), MISSING))
        values[at] = None if other is MISSING else loaded[other]
    return values
