"""What `shmcache.Cache` and `shmcache.aio.Cache` have in common: the methods that do not wait."""

from collections.abc import Callable
from functools import partial
from typing import Any, Literal, Unpack, overload

from ..client.url import OPTIONS, given_url
from ..limits import CLIENT_TIMEOUT_S
from .arguments import DEFAULT, Seconds, Ttl
from .drivers import LoopDriver, ThreadDriver
from .memoize import Decorator, Memoized, MemoizeOptions, Parameters, Result, memoized
from .pickles import Keys
from .signatures import KeyOption
from .state import State
from .store import Store


class BaseCache:
    _checks_pickles = True

    def __init__(
        self,
        url: str | None = None,
        *,
        prefix: str | bytes = "",
        ttl: Seconds | None = None,
        start: bool | None = None,
        when_down: Literal["load", "raise"] = "load",
        pickle: Keys = (),
        near: int = 0,
        timeout: float = CLIENT_TIMEOUT_S,
        **keys: str | None,
    ) -> None:
        """Opens nothing: the first call does. Raises ConfigError.

        `url`, `timeout`, `keys`: as for `connect`. `prefix` stands before all keys. `ttl`: seconds, for calls that
        give none; None: no end. `start`: whether a server is started if none runs; by default if there is no address.
        `when_down`: whether calls go on without a server, or raise. `pickle`: secret keys that seal pickled values.
        `near`: by tcp, this process keeps copies of so many hot values (docs/guides/near-cache.md).
        """
        if unknown := keys.keys() - set(OPTIONS):
            raise TypeError(f"unknown arguments: {', '.join(sorted(unknown))}")
        url = given_url(url)
        options = {"start": url is None if start is None else start, **keys}
        self._state = State(url, prefix, ttl, when_down, pickle, timeout, options, near, self._checks_pickles)
        self._loop_driver = LoopDriver(self._state)
        self._threads, self._loops = Store(ThreadDriver(self._state)), Store(self._loop_driver)
        self._made = partial(
            type(self), url, prefix=prefix, ttl=ttl, start=start, when_down=when_down, pickle=pickle, near=near,
            timeout=timeout, **keys
        )

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process gets a cache with the same settings."""
        return self._made, ()

    def __repr__(self) -> str:
        address = (self._state.url or "this host").partition("?")[0]
        return f"<shmcache cache of {address}, prefix {self._state.prefix!r}>"

    @overload
    def memoize(self, ttl: Callable[Parameters, Result], /) -> Memoized[Parameters, Result]: ...
    @overload
    def memoize(self, ttl: Ttl = DEFAULT, *, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Decorator: ...
    def memoize(self, ttl: Any = DEFAULT, *, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Any:
        """A decorator that keeps the results of a function or coroutine function, as `get_or_compute` does.

        `key`, and each of `tags`, is a pattern over its parameters, such as "price:{sku}". `key` may also be a
        function of the same arguments. `ignore`: names or positions of arguments that do not affect the result.
        `version`: results stay valid until this changes, instead of until the code changes.
        """
        if callable(ttl):
            return memoized(self, DEFAULT, key, how, ttl)
        return partial(memoized, self, ttl, key, how)

    def stats(self) -> dict[str, int]:
        """Counters of this object: hits, misses, loads, waits, stale, refused, dropped."""
        return self._state.stats()
