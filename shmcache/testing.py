"""Helpers for the tests of applications (docs/guides/testing.md). The pytest plugin uses them."""

import contextlib
import inspect
import os
from collections.abc import Callable, Iterator
from functools import update_wrapper
from typing import Any, TypeVar, cast
from unittest import mock

from .cache import switch
from .cache.arguments import Seconds, milliseconds
from .cache.base import BaseCache
from .cache.state import expose_all_readers
from .client import core
from .client.blocking import connect
from .client.routing import isolation
from .client.routing.memory import MemoryInstance, memory_instances
from .errors import ConfigError, Unsupported
from .protocol.shm.runs import discard

__all__ = ["Clock", "disabled", "isolate", "reset", "temporary_server"]

_Function = TypeVar("_Function", bound=Callable[..., Any])


def isolate() -> None:
    """Give every cache and client that is created from now on a `memory://` cache, whatever its address.

    Call it before the application is imported. Raise ConfigError if a cache or client of a server exists
    already.
    """
    if not isolation.is_on():
        for client in core.all_clients():
            if client._route.memory is None:
                raise ConfigError(
                    f"a cache or client of {client._route.where} exists already, and would not be isolated: "
                    "call shmcache.testing.isolate() before the application is imported"
                )
    isolation.begin()


def reset() -> None:
    """Empty all `memory://` caches of this process, and reset their clocks, `stats` and `cache_info`."""
    for instance in memory_instances():
        instance.reset()


class Clock:
    """The clock of `memory://` caches: of the given caches or clients, else of all in this process.

    Raise Unsupported for a cache of a server.
    """

    def __init__(self, *caches: "BaseCache | core.ClientCore") -> None:
        self._instances = [_memory_of(cache) for cache in caches]

    def advance(self, seconds: Seconds) -> None:
        """Let this time pass at once: values expire or become stale, and locks expire even while held.

        Python's own clock does not move. Raise DataError for a negative time.
        """
        ms = milliseconds(seconds, "seconds")
        for instance in set(self._instances or memory_instances()):
            instance.advance(ms / 1000)


def _memory_of(cache: Any) -> MemoryInstance:
    client = cache._state.client if isinstance(cache, BaseCache) else cache
    if not isinstance(client, core.ClientCore):
        raise ConfigError(f"Clock takes a Cache or a client, not a {type(cache).__name__}")
    if (memory := client._route.memory) is None:
        raise Unsupported(
            f"{client._route.where} has the real time: only the clock of a memory:// cache can move"
        )
    return memory


class _Disabled:
    """Unlike contextlib's decorator, it also covers the body of a coroutine function."""

    def __enter__(self) -> None:
        switch.blocks.append(self)
        expose_all_readers()

    def __exit__(self, *_: object) -> None:
        switch.blocks.remove(self)
        expose_all_readers()

    def __call__(self, function: _Function) -> _Function:
        if (
            isinstance(function, type)
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function)
        ):
            raise ConfigError(
                "disabled() cannot decorate a class or a generator: decorate each test, or write "
                "`with disabled(): yield` in a fixture"
            )

        def call(*args: Any, **kwargs: Any) -> Any:
            with self:
                return function(*args, **kwargs)

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            with self:
                return await function(*args, **kwargs)

        wrapper = call_async if inspect.iscoroutinefunction(function) else call
        return cast(_Function, update_wrapper(wrapper, function))


def disabled() -> _Disabled:
    """Disable all caches of this process, in all threads: reads miss, and memoized functions always run.

    Use it in a `with` statement, or as the decorator of a function or coroutine function.
    `set` deletes the old value instead of storing one. Deletions, `add`, counters and locks work as usual.
    """
    return _Disabled()


@contextlib.contextmanager
def temporary_server() -> Iterator[str]:
    """Start an empty server with a random name, and yield its URL. It is stopped and removed afterwards.

    The SHMCACHE_* options of this process do not apply to it. Raise StartFailed if it does not start.
    """
    name = isolation.TEST_SERVER + os.urandom(6).hex()
    plain = {key: value for key, value in os.environ.items() if not key.startswith("SHMCACHE_")}
    # If the tests are killed, the server ends by itself.
    with mock.patch.dict(os.environ, plain | {"SHMCACHE_IDLE_TIMEOUT": "5s"}, clear=True):
        client = connect(f"shm://{name}", start=True)
    with client:
        try:
            yield f"shm://{name}"
        finally:
            discard(name)
