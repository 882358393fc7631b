"""Recovery and clean-up that neither swallow a signal handler's exception nor are skipped by it."""

import contextlib
import threading
import weakref
from collections.abc import Callable, Iterator
from functools import partial
from inspect import iscoroutinefunction
from types import MethodType
from typing import Any, cast

from .._engine import is_interrupt

Block = weakref.ref[object]
"""It stands for one execution of a `with` statement, and dies with it."""


@contextlib.contextmanager
def suppress_errors(kind: type[Exception] = Exception) -> Iterator[None]:
    """As `contextlib.suppress`."""
    try:
        yield
    except kind as error:
        if is_interrupt(error):
            raise


class _WatchedExit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method, self._is_async = method, iscoroutinefunction(method)

    def __get__(self, manager: Any, _: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        # Unlike a bound method, a `partial` lives until its call has ended.
        bound = partial(self._method, manager)
        manager._blocks[threading.get_ident()] = bound.keywords["block"] = weakref.ref(bound)
        return MethodType(_awaited, bound) if self._is_async else bound


async def _awaited(bound: Callable[..., Any], *arguments: object) -> Any:
    return await bound(*arguments)


def watched_exit[Method: Callable[..., Any]](method: Method) -> Method:
    """For `__exit__` and `__aexit__`, which a signal can end before their first line.

    A `with` statement fetches this method just before it calls `__enter__`, and drops it when the statement
    ends in any way. The manager finds a weak reference to it in its dict `_blocks`, under the thread's id.
    The method gets that reference as `block`.
    """
    return cast(Method, _WatchedExit(method))
