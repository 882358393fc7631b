"""The calls that the keeper takes, and its status.

On the wire each is a map of its fields. Unknown fields are ignored, so releases can be mixed. The checks do
without pydantic, which would add to the keeper's start time and memory.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypedDict

from ...errors import ProtocolError


class Save(NamedTuple):
    wait: bool = True
    is_repeated: bool = False
    """The caller has timed out, and goes on waiting for the same snapshot."""


class Sync(NamedTuple):
    """Sync the AOF now, whatever its policy."""


class SaveMove(NamedTuple):
    attempt: str


class SetAof(NamedTuple):
    policy: str


class SetSavePoints(NamedTuple):
    points: list[list[int]]


class SetCompaction(NamedTuple):
    rewrite_percentage: int | None = None
    rewrite_min_bytes: int | None = None


class NoSave(NamedTuple):
    """SHUTDOWN NOSAVE."""


class GetStatus(NamedTuple):
    """The reply is a `Status`."""


Call = Save | Sync | SaveMove | SetAof | SetSavePoints | SetCompaction | NoSave | GetStatus


def _is_count(value: object) -> bool:
    return isinstance(value, int) and value >= 0


def _is_point(value: object) -> bool:
    return isinstance(value, list) and len(value) == 2 and all(map(_is_count, value))


_CALLS: Final[dict[str, tuple[type[Call], Callable[[object], bool]]]] = {
    "save": (Save, lambda flag: flag in (False, True)),
    "sync": (Sync, bool),
    "save_move": (SaveMove, lambda attempt: isinstance(attempt, str)),
    "aof": (SetAof, lambda policy: policy in ("off", "no", "everysec", "always")),
    "save_points": (SetSavePoints, lambda points: isinstance(points, list) and all(map(_is_point, points))),
    "compaction": (SetCompaction, _is_count),
    "no_save": (NoSave, bool),
    "status": (GetStatus, bool),
}
"""Each call's type, and the check that each of its fields must pass."""


def decode(name: str, arguments: dict[str, Any]) -> Call | ProtocolError:
    if name not in _CALLS:
        return ProtocolError(f"unknown control call {name!r}")
    kind, is_valid = _CALLS[name]
    for field in kind._fields:
        if not (is_valid(arguments[field]) if field in arguments else field in kind._field_defaults):
            return ProtocolError(f"malformed call {name!r}: {field!r} is missing or invalid")
    return kind(**{field: value for field, value in arguments.items() if field in kind._fields})


class Status(TypedDict):
    """On the wire, the fields of `Snapshots.status` and `ReplacementGuard.status` are added."""

    instance: str
    data_dir: str
    keys: int
    aof: dict[str, Any] | None
    segment_bytes_max: int
    archive: dict[str, Any] | None
    overtaken: int
    last_error: str
    process: dict[str, Any]
