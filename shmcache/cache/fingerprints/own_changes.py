"""What the code that a function names may change itself, such as a counter or a log.

A variable that is wrongly taken for the code's own gives an old result; the opposite error costs a miss.
"""

from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise
from types import CellType, FunctionType, MappingProxyType, ModuleType
from typing import Any, Final

from ..._engine import are_bound, contents_of
from .bytecode import ANY_KEY, SELF, Facts
from .contents import namespace_of
from .sources import is_application
from .watches import EXPIRED, variables_of

Binding = tuple[Any, ...]
Place = tuple[int, str]
"""The id of an object, a class or a module's globals, and the name of a variable there."""

_CONSTRUCTORS: Final = ("__init__", "__post_init__")
_CONTAINERS: Final = (list, dict, set, CellType)


def place_of(holder: object, name: str) -> Place:
    return id(vars(holder) if issubclass(type(holder), ModuleType) else holder), name


def _child(holder: Any, name: str) -> object:
    return (
        dict.get(holder, name) if issubclass(type(holder), dict) else (variables_of(holder) or {}).get(name)
    )


class Assignments:
    """The variables of modules and their objects that some functions assign."""

    def __init__(self, functions: Iterable[tuple[FunctionType, Facts]], objects: Iterable[object]) -> None:
        """`objects`: those that may be the `self` or `cls` of these functions."""
        by_class = defaultdict[str, list[object]](list)
        for one in objects:
            for kind in (one if isinstance(one, type) else type(one)).__mro__:
                by_class[kind.__qualname__].append(one)
        self._is_state: dict[Place, bool] = {}
        for function, facts in functions:
            scope, _, method = function.__code__.co_qualname.rpartition(".")
            selves = [] if method in _CONSTRUCTORS else by_class[scope]
            for (first, *rest), is_state in facts.targets:
                *path, last = rest if first == SELF else (first, *rest)
                for holder in selves if first == SELF else [function.__globals__]:
                    for name in path:
                        holder = _child(holder, name)
                    place = place_of(holder, last)
                    self._is_state[place] = is_state and self._is_state.get(place, True)

    def __contains__(self, place: Place) -> bool:
        return place in self._is_state

    def is_state(self, place: Place) -> bool:
        """Such as a counter or a time. It is no configuration, and differs in each process."""
        return self._is_state.get(place, (place[0], ANY_KEY) in self._is_state)


def written_names(functions: Iterable[tuple[FunctionType, Facts]], words: set[str], root: object) -> set[str]:
    """All methods of a script's class are read, but only named ones can have run. `root`: a code object."""
    found = set[str]()
    for function, facts in functions:
        scope, _, name = function.__code__.co_qualname.rpartition(".")
        is_called = not scope or scope.endswith(">") or name.startswith("__") or name in words
        if name in _CONSTRUCTORS:
            found |= {path[-1] for path, _ in facts.targets if path[0] != SELF}
        elif is_called or function.__code__ is root:
            found |= facts.written
    return found


def are_own_changes(bindings: list[Binding], written: set[str], own: set[int]) -> bool:
    """`own`: the ids of the objects whose variables are `written`."""

    def is_own(binding: Binding) -> bool:
        holder = binding[0]
        if len(binding) > 2:
            return id(holder) in own or binding[1] in written
        # Pickle adds an attribute to a class.
        if id(holder) in own or type(holder) is MappingProxyType:
            return True
        return type(holder) not in _CONTAINERS and not written.isdisjoint(contents_of(holder)[::2])

    changed = [one for one in bindings if not are_bound([one])]
    if any(one is EXPIRED for one in changed):
        return False
    # A holder comes before its contents.
    for holder, contents, *_ in () if all(map(is_own, changed)) else bindings:
        if type(contents) is not tuple:
            continue
        # The methods of a library's object were not read.
        is_library = type(holder) not in _CONTAINERS and not is_application(namespace_of(type(holder)))
        if is_library or id(holder) in own:
            own.update(map(id, (holder, *contents)))
        elif type(holder) not in (list, set):
            own.update(id(one) for name, one in pairwise(contents) if type(name) is str and name in written)
    return all(map(is_own, changed))
