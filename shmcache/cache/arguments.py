"""Keys, times and options that callers give, checked. No I/O."""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, fields, replace
from datetime import timedelta
from enum import Enum
from functools import partial
from numbers import Integral, Real
from operator import attrgetter
from typing import Any, Final, Literal, TypedDict, TypeVar
from uuid import UUID

from .._engine import MAX_KEY_BYTES
from ..errors import DataError
from ..limits import CACHE_TAG_BYTES_MAX, CACHE_TAGS_MAX, CACHE_TTL_S_MAX, LOAD_TIMEOUT_S, LOAD_TIMEOUT_S_MAX
from .encoding.keys import packed_key
from .encoding.reserved import TAG


class Default(Enum):
    """An argument that was left out, where None has a meaning."""

    DEFAULT = 0

    def __repr__(self) -> str:
        return "DEFAULT"


DEFAULT: Final = Default.DEFAULT
_Value = TypeVar("_Value")

Key = str | bytes | int | UUID | tuple[Any, ...]
Seconds = float | timedelta
Ttl = Seconds | Default | None
TtlOf = Callable[[_Value], Ttl]
"""Takes the result of a load."""
Tags = Iterable[Key]
View = bool | Literal["private"]


class LoadOptions(TypedDict, total=False):
    stale: Seconds
    background: bool | None
    none_ttl: Ttl
    tags: Tags
    load_timeout: Seconds
    view: View


def key_bytes(key: object, prefix: bytes = b"") -> bytes:
    """Raises DataError."""
    if isinstance(key, str):
        name = prefix + key.encode("utf-8", "surrogatepass")
    elif isinstance(key, bytes):
        name = prefix + key
    elif isinstance(key, Integral) and not isinstance(key, bool):
        name = b"%b%d" % (prefix, int(key))
    elif isinstance(key, tuple | UUID):
        name = prefix + packed_key(key)
    else:
        raise DataError(f"a key must be str, bytes, int, UUID or tuple, not {type(key).__name__}")
    if len(name) > MAX_KEY_BYTES:
        raise DataError(f"a key can have at most {MAX_KEY_BYTES} bytes; this one has {len(name)}")
    return name


def listed(items: Iterable[Any], what: str) -> list[Any]:
    """Raises DataError for one text, which would be taken letter by letter."""
    if type(items) not in (list, tuple, dict) and (isinstance(items, str | bytes) or not isinstance(items, Iterable)):
        raise DataError(f"{what} must be a list, not {type(items).__name__}: put a single one in brackets")
    return list(items)


def milliseconds(given: object, what: str, least: float = 0, most: float = CACHE_TTL_S_MAX) -> int:
    """Raises DataError."""
    seconds: Any = given.total_seconds() if isinstance(given, timedelta) else given
    is_number = type(seconds) in (int, float) or (isinstance(seconds, Real) and type(given) is not bool)
    if not is_number or not least <= seconds <= most:
        wrong = f"{given!r:.40}" if is_number else type(given).__name__
        raise DataError(f"{what} must be a number of seconds from {least} to {most}, or a timedelta, not {wrong}")
    return math.ceil(float(seconds) * 1000)


def ttl_ms(ttl: Ttl, default: int | None, what: str = "ttl") -> int | None:
    """None: no end. 0: the value is not kept."""
    if ttl is DEFAULT:
        return default
    return None if ttl is None or ttl == math.inf else milliseconds(ttl, what)


def checked_view(view: object) -> View:
    """Raises DataError."""
    if view and view not in (True, "private"):
        raise DataError(f'view must be False, True or "private", not {view!r:.40}')
    return "private" if view == "private" else bool(view)


def expiry(life_ms: int | None) -> tuple[Any, ...]:
    """As SET and FILL take it."""
    return () if life_ms is None else ("PX", life_ms)


def tag_key(tag: Key, prefix: bytes) -> bytes:
    if len(name := key_bytes(tag)) > CACHE_TAG_BYTES_MAX:
        raise DataError(
            f"a tag can have at most {CACHE_TAG_BYTES_MAX} bytes; this one has {len(name)}. "
            "Build it from an id, or limit the length of the input"
        )
    return prefix + TAG + name


def tag_keys(tags: Tags, prefix: bytes) -> tuple[bytes, ...]:
    if type(tags) is tuple and not tags:
        return ()
    keys = tuple(dict.fromkeys(tag_key(tag, prefix) for tag in listed(tags, "tags")))
    if len(keys) > CACHE_TAGS_MAX:
        raise DataError(f"a value can have at most {CACHE_TAGS_MAX} tags, not {len(keys)}")
    return keys


def _life_ms(function: TtlOf[Any], default_ms: int | None, none_ms: int | Default | None, value: object) -> int | None:
    if value is None and none_ms is not DEFAULT:
        return none_ms
    ttl: Any = function(value)
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if isinstance(seconds, Real) and type(ttl) is not bool and ttl != math.inf:
        # It follows from the data, such as a token that has expired. NaN counts as 0 too.
        ttl = min(float(seconds), CACHE_TTL_S_MAX) if float(seconds) > 0 else 0
    return ttl_ms(ttl, default_ms, "the result of the ttl function")


@dataclass(slots=True)
class Rules:
    """How a value is loaded and kept. Only a new `copy` is ever changed; a frozen class would slow every miss."""

    ttl_ms: int | None
    none_ttl_ms: int | None
    stale_ms: int
    tags: tuple[bytes, ...]
    load_timeout_ms: int
    function_tag: bytes | None = None
    """The one of `tags` that all results of a memoized function share."""
    may_store: Callable[[bool], bool] | None = None
    """Called after a load, with whether it ran in the background. False: the value is not stored."""
    for_background: Callable[[], Callable[[], Any] | None] | None = None
    """Gives a load that may outlast the call. If it gives None, the caller itself refreshes a stale value."""
    ttl_of: Callable[[Any], int | None] | None = None
    """Gives each value its TTL in milliseconds. `ttl_ms` is then 0."""
    times_out: bool = True
    """After twice `load_timeout_ms` a waiter gets CacheTimeout. False: it loads for itself."""
    view: View = False
    background: bool = False
    """Whether a stale value is refreshed in the background."""
    has_jitter: bool = True

    def __setstate__(self, state: list[Any]) -> None:
        Rules.__init__(self, *state)

    def __getstate__(self) -> list[Any]:
        return list(_values_of(self))

    def copy(self) -> "Rules":
        return Rules(*_values_of(self))

    @classmethod
    def of(cls, life_ms: int | None, options: LoadOptions, prefix: bytes) -> "Rules":
        """Raises DataError."""
        if unknown := options.keys() - LoadOptions.__optional_keys__:
            raise DataError(f"unknown option {min(unknown)}; the options are {', '.join(LoadOptions.__annotations__)}")
        if (background := options.get("background")) is not None and type(background) is not bool:
            raise DataError(f"background must be True, False or None, not {background!r:.40}")
        return cls(
            life_ms,
            ttl_ms(options.get("none_ttl", DEFAULT), life_ms, "none_ttl"),
            milliseconds(options.get("stale", 0), "stale"),
            tag_keys(options.get("tags", ()), prefix),
            milliseconds(options.get("load_timeout", LOAD_TIMEOUT_S), "load_timeout", 0.001, LOAD_TIMEOUT_S_MAX),
            times_out="load_timeout" in options,
            view=checked_view(options.get("view")),
            background=bool(background),
        )

    @classmethod
    def by_result(cls, function: TtlOf[Any], default_ms: int | None, options: LoadOptions, prefix: bytes) -> "Rules":
        """For a `ttl` that is a function. It gets None too, unless there is a `none_ttl`."""
        rules = cls.of(0, options, prefix)
        has_none_ttl = options.get("none_ttl", DEFAULT) is not DEFAULT
        return replace(rules, ttl_of=partial(_life_ms, function, default_ms, rules.none_ttl_ms if has_none_ttl else DEFAULT))

    def life_ms(self, value: object) -> int | None:
        if self.ttl_of:
            return self.ttl_of(value)
        return self.none_ttl_ms if value is None else self.ttl_ms

    @property
    def is_view(self) -> bool:
        return bool(self.view)

    @property
    def longest_ms(self) -> int | None:
        """From the beginning of a load to the end of its value."""
        if self.ttl_ms is None or self.none_ttl_ms is None:
            return None
        return self.load_timeout_ms + max(self.ttl_ms, self.none_ttl_ms) + self.stale_ms


_values_of = attrgetter(*(field.name for field in fields(Rules)))
