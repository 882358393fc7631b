"""Where a stale value is refreshed, and how a background refresh is separated from its caller's request."""

import contextlib
import contextvars
import copy
import re
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from types import FunctionType, MethodType
from typing import Any

from ...client.transport.turns import running_asyncio
from ...limits import FINGERPRINT_CACHE_ENTRIES
from ..call_keys import is_plain_data
from ..drivers import Driver, LoopDriver
from ..fingerprints.contents import Describer
from ..fingerprints.functions import globals_of
from ..fingerprints.members import has_thread_local
from ..fingerprints.reach import reach_of
from ..fingerprints.sources import package_of
from ..fingerprints.watches import on_expiry

_reaches: dict[tuple[object, ...], bool] = {}
"""By a loader's code. Without it, each stale hit in a script would hash the global variables."""
on_expiry(_reaches.clear)


def _imported(module: str, name: str) -> Any:
    """None unless the application has imported it."""
    return getattr(sys.modules.get(module), name, None)


def _flask_globals() -> dict[str, Any] | None:
    """The attributes of `g`; None outside an application context."""
    has_context = _imported("flask", "has_app_context")
    return vars(_imported("flask", "g")) if has_context and has_context() else None


def _borrows_thread() -> bool:
    """Whether this task runs under `async_to_sync`, whose thread serves its queries until the call ends."""
    bridge = _imported("asgiref.sync", "AsyncToSync")
    return bool(bridge and running_asyncio() and getattr(bridge.executors, "current", None))


def _is_django_bound() -> bool:
    """Whether a refresh would get another language or database than its caller."""
    if not getattr(_imported("django.conf", "settings"), "configured", False):
        return False
    # Earlier releases hide their `Local`s from a copy of the context, or share later changes with it.
    if [int(part) for part in re.findall(r"\d+", _imported("asgiref", "__version__") or "")] < [3, 9, 1]:
        return True
    routers = getattr(_imported("django.db", "router"), "routers", ())
    return any(_reaches_thread_local(one.db_for_read) for one in routers if hasattr(one, "db_for_read"))


def is_caller_bound() -> bool:
    """Whether the caller's context holds something that a refresh can neither share nor copy."""
    return (
        not is_plain_data(given := _flask_globals())
        # If Flask keeps the request in the application context, a new one would hide it.
        or (given is not None and _imported("flask.globals", "_cv_request") is None)
        or _borrows_thread()
        or _is_django_bound()
        or has_thread_local(contextvars.copy_context().values(), "")
    )


def _reaches_thread_local(load: Callable[..., Any], roots: Sequence[Any] | None = None) -> bool:
    """It takes no fingerprint, which would number the loader's objects differently in each worker.

    `roots`: functions and classes to search instead of `load`.
    """
    namespace = globals_of(load)
    package = package_of(namespace)
    shallow = Describer(package, reads_objects=False, reads_variables=False)
    shallow.text(load if roots is None else tuple(roots))
    key = id(namespace), *(getattr(one, "__code__", one) for one in shallow.definitions)
    if (reaches := _reaches.get(key)) is None:
        if len(_reaches) >= FINGERPRINT_CACHE_ENTRIES:
            _reaches.clear()
        reaches = _reaches[key] = reach_of(shallow.definitions, package, {}).has_thread_local
    return reaches or has_thread_local(shallow.objects, package)


def passes_thread_local(function: Callable[..., Any], arguments: Sequence[Any]) -> bool:
    """Whether an argument holds one, or has code that reaches one."""
    code = [
        one if issubclass(type(one), type | FunctionType | MethodType) else type(one) for one in arguments
    ]
    package = package_of(globals_of(function))
    return has_thread_local(arguments, package) or _reaches_thread_local(function, code)


def refreshes_inline(background: bool | None, load: Callable[..., Any]) -> bool:
    """For a loader of `get_or_compute` or `get_or_compute_many`. `background` is the caller's option."""
    return is_caller_bound() or _reaches_thread_local(load) if background is None else not background


def own_scope(driver: Driver) -> contextlib.AbstractAsyncContextManager[None]:
    """The caller creates it, and the refresh enters it in a copy of the caller's context variables."""
    app_context: Any = contextlib.nullcontext()
    if (given := _flask_globals()) is not None:
        # Flask-SQLAlchemy has a session for each application context, and closes it at the teardown.
        app_context = _imported("flask", "current_app").app_context()
        plain = {name: value for name, value in given.items() if is_plain_data(value)}
        vars(app_context.g).update(copy.deepcopy(plain))
    return _entered(app_context, isinstance(driver, LoopDriver))


@contextlib.asynccontextmanager
async def _entered(app_context: Any, is_task: bool) -> AsyncIterator[None]:
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(app_context)
        if getattr(_imported("django.conf", "settings"), "configured", False):
            await _enter_django(stack, is_task)
        yield


async def _enter_django(stack: contextlib.AsyncExitStack, is_task: bool) -> None:
    if (bridges := sys.modules.get("asgiref.sync")) is None:
        return
    # asgiref hides its `Local`s, such as the active language and time zone, from other threads.
    bridges._restore_context(contextvars.copy_context())
    # The clients of cache backends are among them, and need not be thread-safe.
    for alias in (caches := _imported("django.core.cache", "caches")) or ():
        with contextlib.suppress(AttributeError):
            del caches[alias]
    if not is_task:
        stack.callback(_close_connections)
    elif (current := bridges.SyncToAsync.thread_sensitive_context).get(None) and not _borrows_thread():
        # An ASGI request has one thread for its queries. A nested context would reuse that thread.
        own = bridges.ThreadSensitiveContext()
        own.token = current.set(own)
        await stack.enter_async_context(own)
        stack.push_async_callback(bridges.sync_to_async(_close_connections))


def _close_connections() -> None:
    """Django closes a thread's connections only at the end of a request."""
    if connections := _imported("django.db", "connections"):
        connections.close_all()
