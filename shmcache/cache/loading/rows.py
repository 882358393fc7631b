"""The name of a loader's row in the table of functions (docs/internals/observation.md)."""

from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from ...limits import FINGERPRINT_DEPTH_MAX


class Row(bytes):
    """The name of a memoized function's row. Calls pass it instead of the function."""

    tag = 0
    """The hex digits of the function's own tag, as a number."""


def tag_of(load: object) -> int:
    """Hits report it as well as loads, because a replica or a restored instance may see no load."""
    return load.tag if type(load) is Row else 0


def _inner(load: Any) -> Any:
    """What a method, a partial or a decorator calls, or None. It runs no `__getattr__` of a lazy object."""
    if type(load) is MethodType:
        return load.__func__
    if issubclass(type(load), partial):
        return load.func
    try:
        return object.__getattribute__(load, "__wrapped__")
    except Exception:
        return None


def row_name(prefix: bytes, load: Any) -> bytes:
    """Such as `shop:app.price(*)`. It becomes a label of `/metrics`, so it must not contain a user's data.

    A repr may contain some, and so may a function's `__name__` and `__qualname__`, which programs assign.
    """
    if type(load) is Row:
        return load
    depth = 0
    while depth < FINGERPRINT_DEPTH_MAX:
        inner = getattr(load, "__wrapped__", None) if type(load) is FunctionType else _inner(load)
        if inner is None:
            break
        load, depth = inner, depth + 1
    if type(load) is FunctionType:
        module, name = load.__globals__.get("__name__"), load.__code__.co_qualname
    else:
        named = load if issubclass(type(load), (type, BuiltinFunctionType)) else type(load)
        module, name = getattr(named, "__module__", None), named.__qualname__
    # multiprocessing gives a script another name in the processes that it spawns.
    module = "__main__" if module == "__mp_main__" else module or "builtins"
    return prefix + f"{module}.{name}(*)".encode("utf-8", "surrogatepass")


def function_name(load: object) -> str:
    """For logs and error messages."""
    return row_name(b"", load).decode("utf-8", "replace")
