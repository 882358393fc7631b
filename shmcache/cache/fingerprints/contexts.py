"""Variables that have another value in each thread, task or request, such as the current tenant."""

import contextlib
import sys
import threading
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any, Final

from ...protocol.interrupts import suppress_errors
from .watches import Variables

_REQUEST_PARTS: Final = frozenset(
    {"args", "cookies", "headers", "form", "values", "json", "view_args", "accept_languages"}
    | {"method", "scheme", "host", "path", "full_path", "url", "remote_addr", "query_string"}
)
"""Flask computes these attributes at their first use. Their `repr` shows all of them."""


def _flask(name: str) -> object:
    return getattr(sys.modules.get("flask"), name, None)


def is_context(value: object) -> bool:
    kind = type(value)
    if kind.__module__ == "werkzeug.local" and kind.__name__ == "LocalProxy":
        return value is not _flask("current_app")
    return issubclass(kind, ContextVar | threading.local) or kind.__module__ == "asgiref.local"


def context_items(context: Any, names: Iterable[str]) -> Variables:
    """What it holds for this caller, under "" if it is one value. `names` are tried if it lists none."""
    if issubclass(type(context), threading.local):
        return dict(vars(context))
    if type(context).__module__ == "asgiref.local":
        return {name: getattr(context, name, None) for name in names}
    if context is _flask("request"):
        found = {}
        for name in _REQUEST_PARTS.intersection(names):
            with suppress_errors():
                found[name] = repr(getattr(context, name))
        return found
    with contextlib.suppress(LookupError, RuntimeError):
        return {"": context.get() if type(context) is ContextVar else context._get_current_object()}
    return {}
