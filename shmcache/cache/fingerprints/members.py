"""Which attributes and items inside a global of a script are watched between calls.

A setting is watched, because the program may assign it. A counter that the memoized code updates is not: each
miss would invalidate all results.
"""

import dataclasses
import gc
import sys
import threading
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from types import FunctionType
from typing import Any, Final

from ...limits import THREAD_LOCAL_SEARCH_OBJECTS_MAX
from .bytecode import Facts, facts_of
from .contents import NAMESPACES, class_name, methods_of, namespace_of, wrapped_by
from .sources import is_application
from .watches import Variables, attributes_of

_CALLED_BY_SYNTAX: Final = frozenset({"__call__", "__getitem__", "__enter__", "__exit__"})
_DEPTH_MAX: Final = 3
_CONTAINERS: Final = frozenset(map(id, (dict, list, tuple)))
_THREAD_LOCAL: Final = threading.local
_OF_ONE_CALLER: Final = (
    ("asgiref.local", "Local"),
    ("sqlalchemy.engine", "Connection"),
    ("sqlalchemy.orm", "Session"),
    ("sqlalchemy.orm", "scoped_session"),
    ("sqlalchemy.orm", "Query"),
    ("sqlalchemy.ext.asyncio", "AsyncConnection"),
    ("sqlalchemy.ext.asyncio", "AsyncSession"),
    ("sqlalchemy.ext.asyncio", "async_scoped_session"),
)
"""These count as thread-locals: a background refresh would share them, or open one that nobody closes."""


def _called(owner: object, names: Iterable[str]) -> Iterator[Facts]:
    """These methods of an object or class, and its other methods that they call."""
    kind = owner if issubclass(type(owner), type) else type(owner)
    bases: tuple[type, ...] = kind.__mro__  # type: ignore[attr-defined]
    methods = [(name, wrapped_by(one) or one) for base in bases for name, one in methods_of(base)]
    uncalled = [(name, facts_of(one.__code__)) for name, one in methods if type(one) is FunctionType]
    words = {*names, *_CALLED_BY_SYNTAX}
    while called := [facts for name, facts in uncalled if name in words]:
        uncalled = [(name, facts) for name, facts in uncalled if name not in words]
        words.update(*(facts.words for facts in called))
        yield from called


def stored_by_methods(owner: object, names: Iterable[str]) -> set[str]:
    """The attributes that calls of these methods may change."""
    return {name for facts in _called(owner, names) for name in facts.stored}


def tallies_of(owner: object, names: Iterable[str], package: str) -> set[str]:
    """The counters and logs in an application's object that calls of these methods update."""
    if not (attributes := attributes_of(owner)) or not is_application(namespace_of(type(owner)), package):
        return set()
    tallied = {name for facts in _called(owner, names) for name in facts.tallied}
    return {name for name in tallied if type(attributes.get(name)) in (int, float, list, deque)}


def _parts(value: Any, package: str) -> list[Any]:
    """A container's items, or the attributes of an application's class or object. None of its code runs."""
    kind = value if issubclass(type(value), type) else type(value)
    if kind is not value and id(kind) in _CONTAINERS:
        # Unlike an iteration, this cannot fail while another thread changes the container.
        return gc.get_referents(value) if len(value) <= THREAD_LOCAL_SEARCH_OBJECTS_MAX else []
    if class_name(kind) not in NAMESPACES and not is_application(namespace_of(kind), package):
        return []
    found = list((attributes_of(value) or {}).values())
    # The referents are the slots and the class.
    return [*found, *(kind.__bases__ if kind is value else gc.get_referents(value))]


def has_thread_local(values: Iterable[Any], package: str) -> bool:
    """Whether one is a `threading.local`, or holds one through containers and the application's objects."""
    others: list[Any] = [getattr(sys.modules.get(module), name, None) for module, name in _OF_ONE_CALLER]
    # gevent replaces the class, before or after this module is imported.
    kinds = _THREAD_LOCAL, threading.local, *(one for one in others if issubclass(type(one), type))
    queue, seen = [list(values)], set[int]()
    most = len(queue[0]) + THREAD_LOCAL_SEARCH_OBJECTS_MAX
    for parts in queue:
        for part in parts:
            if issubclass(type(part), kinds):
                return True
            # Numbers, strings and built-in classes are not tracked.
            if len(seen) < most and gc.is_tracked(part) and id(part) not in seen:
                seen.add(id(part))
                queue.append(_parts(part, package))
    return False


class Members:
    """The attributes and str keys that some functions name and do not assign."""

    def __init__(self, functions: Collection[FunctionType], words: Collection[str], package: str) -> None:
        """`words`: the names in all of these functions. A method that none of them names is left out."""

        def may_run(function: FunctionType) -> bool:
            *owners, name = function.__code__.co_qualname.split(".")
            is_method = bool(owners) and owners[-1] != "<locals>"
            return not is_method or name in _CALLED_BY_SYNTAX or (name in words and name != "__init__")

        # The first function is the memoized one.
        facts = [facts_of(one.__code__) for at, one in enumerate(functions) if not at or may_run(one)]
        self._stored = {name for one in facts for name in one.stored}
        self._named = {name for one in facts for name in one.words}
        self._package = package

    def of(
        self, value: object, is_unpacked: bool, depth: int = _DEPTH_MAX
    ) -> Iterator[tuple[Variables, str]]:
        """`is_unpacked`: the code passes `**value`, so it reads all keys."""
        if variables := self._variables(value):
            names = list(variables) if is_unpacked else [name for name in self._named if name in variables]
            for name in names:
                if name not in self._stored:
                    yield variables, name
                    if depth > 1:
                        yield from self.of(variables.get(name), False, depth - 1)

    def _variables(self, value: Any) -> Variables:
        if (kind := type(value)) is dict:
            return value  # type: ignore[no-any-return]
        is_record = dataclasses.is_dataclass(kind) or class_name(kind) in NAMESPACES
        if is_record or is_application(namespace_of(kind), self._package):
            return attributes_of(value) or {}
        return {}
