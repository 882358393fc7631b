"""Variables that have another value in each thread, task or request, such as the current tenant."""

import sys
import threading
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

from .watches import Variables


def is_context(value: object) -> bool:
    kind = type(value)
    return (
        issubclass(kind, ContextVar | threading.local)
        or kind.__module__ == "asgiref.local"
        or (kind.__module__ == "werkzeug.local" and value is getattr(sys.modules.get("flask"), "g", None))
    )


def context_items(context: Any, names: Iterable[str]) -> Variables:
    """What it holds for this caller. `names`: the attributes to try where they cannot be listed."""
    if type(context) is ContextVar:
        return {"get": context.get(None)}
    if issubclass(type(context), threading.local):
        return dict(vars(context))
    if type(context).__module__ == "asgiref.local":
        return {name: getattr(context, name, None) for name in names}
    return vars(context) if sys.modules["flask"].has_app_context() else {}
