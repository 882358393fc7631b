"""Notices that a fingerprint is outdated: a variable has another object, or a notebook runs another cell."""

import contextlib
import sys
import weakref
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final

from ..._engine import are_bound
from ...limits import FINGERPRINT_CACHE_ENTRIES
from .bytecode import Path

ABSENT: Final = object()
Variables = Mapping[str, Any]
"""The globals of a module, or the attributes of an object."""

_EXPIRED: Final[tuple[Variables, str, object]] = ({}, "", None)
"""A binding that is never current."""

_watches: "set[weakref.ref[Watch]]" = set()
_clearers: list[Callable[[], None]] = []


class Watch:
    """Variables and the objects that they had. It keeps these objects alive until it expires."""

    def __init__(self) -> None:
        self.bindings: list[tuple[Variables, str, object]] = []
        _watches.add(weakref.ref(self, _watches.discard))

    def add(self, variables: Variables, name: str) -> None:
        self.bindings.append((variables, name, variables.get(name, ABSENT)))

    def is_current(self) -> bool:
        return are_bound(self.bindings, ABSENT)

    def expire(self) -> None:
        self.bindings = [_EXPIRED]


def attributes_of(value: object) -> Variables | None:
    """The `__dict__` of an object or class. It evaluates no `__getattr__`."""
    try:
        found = vars(value) if issubclass(type(value), type) else object.__getattribute__(value, "__dict__")
    except Exception:
        return None
    return found if isinstance(found, Mapping) else None


def steps_of(namespace: Variables, path: Path) -> Iterator[tuple[Variables, str]]:
    """Where each name of `config.model.rate` is stored. It evaluates no property and no `__getattr__`."""
    variables = namespace
    for name in path:
        yield variables, name
        if (attributes := attributes_of(variables.get(name, ABSENT))) is None:
            return
        variables = attributes


def on_expiry(clear: Callable[[], None]) -> None:
    """Register the function that empties a cache of digests."""
    _clearers.append(clear)


def expire_all() -> None:
    """Any object may have changed, so each fingerprint that has a watch is computed again at its next use."""
    for reference in list(_watches):
        if (watch := reference()) is not None and watch.bindings:
            watch.expire()
    for clear in _clearers:
        clear()


class _Reloads:
    """Most hits check no watch, so a reload has to notify each memoized function."""

    def __init__(self) -> None:
        self.count = 0
        self._listeners: set[weakref.WeakMethod[Callable[[], None]]] = set()

    def listen(self, method: Callable[[], None]) -> None:
        self._listeners.add(weakref.WeakMethod(method, self._listeners.discard))

    def announce(self) -> None:
        self.count += 1
        expire_all()
        for reference in list(self._listeners):
            if method := reference():
                method()


reloads: Final = _Reloads()


def _before_cell() -> None:
    """autoreload changes functions in place, without a reload of their module."""
    if "IPython.extensions.autoreload" in sys.modules:
        reloads.announce()
    else:
        expire_all()


def follow_cells() -> None:
    """In IPython and Jupyter, let all watches expire before each cell."""
    with contextlib.suppress(AttributeError):
        events = getattr(sys.modules.get("IPython"), "get_ipython")().events  # noqa: B009
        if _before_cell not in events.callbacks["pre_execute"]:
            events.register("pre_execute", _before_cell)


def cached_while_current[Result](compute: Callable[..., tuple[Result, Watch]]) -> Callable[..., Result]:
    """Like `lru_cache`, for a function that also returns the watch of its result."""
    slots = lru_cache(FINGERPRINT_CACHE_ENTRIES)(lambda *arguments: [compute(*arguments)])
    on_expiry(slots.cache_clear)

    def cached(*arguments: Any) -> Result:
        slot = slots(*arguments)
        result: Result
        result, watch = slot[0]
        if watch.bindings and not watch.is_current():
            result, _ = slot[0] = compute(*arguments)
        return result

    return cached
