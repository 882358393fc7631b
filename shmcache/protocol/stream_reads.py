"""XREAD and XREADGROUP as they look to whoever waits for their entries: how long, for which keys, behind which ids. No I/O."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from .._engine import key_positions, option_position
from .commands import TABLE
from .numbers import integer

NAMES: Final = frozenset(name for name, spec in TABLE.items() if spec.keys_after[0])
_NEWEST: Final = (b"$", "$")
_FIRST: Final = b"0-0"


class StreamRead(NamedTuple):
    """One command; `options` is what stands before the keys, the word STREAMS included."""

    options: tuple[Any, ...]
    keys: tuple[Any, ...]
    ids: tuple[Any, ...]

    @classmethod
    def of(cls, args: Sequence[Any]) -> "StreamRead":
        """Of one that is malformed as much as there is: the server says what is wrong with it."""
        places = key_positions(args)
        first = places[0] if places else len(args)
        return cls((*args[:first],), (*args[first : first + len(places)],), (*args[first + len(places) :],))

    @property
    def block_ms(self) -> int | None:
        """How long it may wait, 0: for ever; None: not at all. What is no such number waits not at all: it is refused."""
        ms = integer(self.options[at]) if (at := option_position(self.args, "BLOCK")) else None
        return ms if ms is not None and ms >= 0 else None

    @property
    def group(self) -> Any:
        """Whose members take entries from each other; None if it has none."""
        return self.options[at] if (at := option_position(self.args, "GROUP")) else None

    @property
    def unsettled(self) -> list[Any]:
        """Keys of which it wants what comes from now on. That is to be settled before it waits: the next try is later."""
        if self.options[0] != "XREAD":
            return []
        return [key for key, after in zip(self.keys, self.ids, strict=False) if after in _NEWEST]

    def settled(self, last_entries: Sequence[Any]) -> "StreamRead":
        """Behind the last entry of each key of `unsettled`: what `newest` has given."""
        if not last_entries:
            return self
        last = iter(last_entries)
        ids = [_id_of(next(last)) if after in _NEWEST else after for after in self.ids]
        return StreamRead(self.options, self.keys, (*ids,))

    def alone(self, key: Any) -> "StreamRead":
        """For one of its keys, which may be named several times."""
        ids = [after for name, after in zip(self.keys, self.ids, strict=False) if name == key]
        return StreamRead(self.options, (key,) * len(ids), (*ids,))

    @property
    def args(self) -> tuple[Any, ...]:
        return (*self.options, *self.keys, *self.ids)


def newest(key: Any) -> tuple[Any, ...]:
    """The command that gives the last entry of a stream."""
    return ("XREVRANGE", key, "+", "-", "COUNT", 1)


def _id_of(entries: Any) -> Any:
    return entries[0][0] if entries else _FIRST
