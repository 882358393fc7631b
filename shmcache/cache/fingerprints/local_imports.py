"""Which variables of a module follow from its file alone. Behind a local import, only the others count.

A process that has not imported the module yet can then share the results that need nothing but its code.
"""

import inspect
import sys
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from types import CodeType, ModuleType
from typing import Any

from ...limits import FINGERPRINT_CACHE_ENTRIES
from ...protocol.interrupts import suppress_errors
from .bytecode import instructions_of
from .contents import is_code
from .sources import is_application
from .watches import Variables, on_expiry


def _assignments(body: CodeType, scope: str = "") -> Iterator[tuple[str, list[object] | None]]:
    """Each qualified name, with a list of its literal if it has one. None at the end of a branch."""
    for load, one in pairwise(instructions_of(body)):
        if one.opname in ("STORE_NAME", "STORE_GLOBAL"):
            is_literal = load.opname in ("LOAD_CONST", "LOAD_SMALL_INT")
            yield scope + one.argval, None if one.is_jump_target else [load.argval] * is_literal
    for nested in body.co_consts:
        if isinstance(nested, CodeType) and not nested.co_flags & inspect.CO_OPTIMIZED:
            yield from _assignments(nested, f"{nested.co_qualname}.")


@lru_cache(FINGERPRINT_CACHE_ENTRIES)
def _assigned_once(module: str) -> dict[str, list[object] | None]:
    with suppress_errors():
        spec: Any = sys.modules[module].__spec__
        found = list(_assignments(spec.loader.get_code(spec.name)))
        counts = Counter(name for name, _ in found)
        return {name: literal for name, literal in found if counts[name] == 1}
    return {}


on_expiry(_assigned_once.cache_clear)


def is_fixed(owner: object, variables: Variables, name: str, value: Any) -> bool:
    """Whether one statement assigns the variable: a literal, an import, or a definition of this name."""
    module, qualified = variables.get("__name__"), name
    if isinstance(owner, type):
        module, qualified = owner.__module__, f"{owner.__qualname__}.{name}"
    if type(module) is not str or (literal := _assigned_once(module).get(qualified)) is None:
        return False
    if literal or not is_code(value):
        return any(type(one) is type(value) and one == value for one in literal)
    if isinstance(value, ModuleType):
        return True
    if getattr(value, "__name__", None) != name:
        return False
    # The module that defines it may have chosen among several definitions.
    home = str(getattr(value, "__module__", module))
    is_library = not is_application(getattr(sys.modules.get(home), "__dict__", {}))
    return is_library or _assigned_once(home).get(getattr(value, "__qualname__", "")) is not None
