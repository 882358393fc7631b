"""The decorator behind `Cache.memoize`."""

import inspect
from collections.abc import Callable
from dataclasses import replace
from functools import partial, update_wrapper
from typing import Any, ParamSpec, Protocol, Self, TypeVar, cast, overload

from ..errors import DataError
from . import call_keys
from .arguments import LoadOptions, Rules, Ttl, listed, tag_key, tag_keys
from .drivers import run
from .loads import compute, recompute
from .state import MISSING, UNSURE
from .store import Store

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result", covariant=True)


class Memoized(Protocol[Parameters, Result]):
    """For a coroutine function `delete`, `refresh` and `cache_clear` are awaited, too."""

    def __call__(self, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result: ...

    def __wrapped__(self, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result: ...

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> "Memoized[..., Result]": ...

    def key(self, *args: Parameters.args, **kwargs: Parameters.kwargs) -> str:
        """The key of this call, without the cache's prefix."""

    def delete(self, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Any:
        """Forget the result of this call."""

    def refresh(self, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
        """Call the function now, and keep its result."""

    def cache_clear(self) -> Any:
        """Forget all its results."""


class Decorator(Protocol):
    def __call__(self, function: Callable[Parameters, Result], /) -> Memoized[Parameters, Result]: ...


def _signature(function: Any, has_pattern: bool) -> inspect.Signature:
    """Raises DataError for what cannot be memoized."""
    if not callable(function) or not hasattr(function, "__qualname__"):
        raise DataError(f"memoize takes a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise DataError(f"{function.__qualname__} is a generator, which cannot be stored: return a list")
    try:
        signature = inspect.signature(function)
    except ValueError:
        signature = inspect.signature(lambda *args, **kwargs: None)
    if not has_pattern and (inspect.ismethod(function) or next(iter(signature.parameters), "") in ("self", "cls")):
        raise DataError(f'{function.__qualname__} is a method: say what tells its objects apart, key="user:{{self.id}}"')
    return signature


def memoized(
    threads: Store, loops: Store, ttl: Ttl, pattern: str | None, options: LoadOptions, function: Callable[..., Any]
) -> Memoized[Any, Any]:
    state, signature = threads.state, _signature(function, pattern is not None)
    name, bind = call_keys.name_of(function), call_keys.binder_of(signature, function.__qualname__)
    key_of = call_keys.by_arguments(name) if pattern is None else call_keys.by_pattern(pattern, signature)
    tags = [call_keys.by_pattern(tag, signature) for tag in listed(options.get("tags", ()), "tags")]
    if hasattr(function, "__wrapped__") and pattern is None and not tags:
        bind = call_keys.lenient(bind)
    common = state.rules(ttl, options)
    # All results have this tag: `cache_clear` is one deletion, and reaches loads that are under way.
    own_tag = call_keys.digest(name if pattern is None else pattern, 6)

    def key(*args: Any, **kwargs: Any) -> str:
        return key_of(bind(*args, **kwargs))

    def miss(args: Any, kwargs: Any) -> tuple[Callable[[], Any], Rules]:
        arguments = bind(*args, **kwargs)
        keys = tag_keys([tag(arguments) for tag in tags], state.prefix)
        own = tag_key(own_tag, state.prefix)
        return partial(function, *args, **kwargs), replace(common, tags=(own, *keys), function_tag=own)

    def call(*args: Any, **kwargs: Any) -> Any:
        value = state.fetch(key := key_of(bind(*args, **kwargs)))
        if value is MISSING or value is UNSURE:
            return run(compute(threads, key, value, *miss(args, kwargs)))
        return value

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        value = state.fetch(key := key_of(bind(*args, **kwargs)))
        if value is MISSING or value is UNSURE:
            return await compute(loops, key, value, *miss(args, kwargs))
        return value

    is_async = inspect.iscoroutinefunction(function)
    store = loops if is_async else threads
    finish: Callable[[Any], Any] = (lambda coroutine: coroutine) if is_async else run
    wrapper: Any = update_wrapper(call_async if is_async else call, function)
    wrapper.key = key
    wrapper.delete = lambda *args, **kwargs: finish(store.delete_one(key(*args, **kwargs)))
    wrapper.refresh = lambda *args, **kwargs: finish(recompute(store, key(*args, **kwargs), *miss(args, kwargs)))
    wrapper.cache_clear = lambda: finish(store.delete_tags([own_tag]))
    return cast(Memoized[Any, Any], wrapper)
