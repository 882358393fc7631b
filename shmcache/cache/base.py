"""What `shmcache.Cache` and `shmcache.aio.Cache` have in common: the methods that do not wait."""

import os
from collections.abc import Callable
from functools import partial
from typing import Any, Literal, Unpack, overload

from ..client.routing.isolation import address_of, own_address
from ..client.routing.url import OPTIONS, Url
from ..errors import ConfigError
from ..limits import CLIENT_TIMEOUT_S
from ..protocol.shm.search import DATA_DIR_VARIABLE
from ..protocol.wire.needs import Ack
from .arguments import DEFAULT, Seconds, Ttl, TtlOf
from .drivers import LoopDriver, ThreadDriver
from .encoding.pickle_keys import Keys
from .memoize import Decorator, Memoized, MemoizeOptions, Parameters, Result, memoized
from .signatures import KeyOption
from .state import State
from .store import Store


class BaseCache:
    _checks_pickles = True
    _is_async = False

    def __init__(
        self,
        url: Url | None = None,
        *,
        prefix: str | bytes = "",
        ttl: Seconds | None = None,
        start: bool | None = None,
        when_down: Literal["load", "raise"] = "load",
        pickle: Keys = (),
        near: int = 0,
        timeout: float = CLIENT_TIMEOUT_S,
        ack: Ack | None = None,
        max_staleness: Seconds | None = None,
        release: str | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        memory: str | int | None = None,
        **keys: str | None,
    ) -> None:
        """Create a cache, which connects at its first call. Raise ConfigError for an invalid argument.

        * `url`, `timeout`, and `server_key`, `client_key` and `curve` in `keys`: as for `connect`.
        * `prefix`: precedes all keys, tags and locks.
        * `ttl`: the default TTL; None means no expiry.
        * `start`: whether to start a server if none runs. The default is true if there is no address.
        * `when_down`: during an outage, "load" treats reads as misses, and drops the writes for which that is
          safe; "raise" raises.
        * `pickle`: secret keys that sign pickled values, the newest first. The default is the variable
          `SHMCACHE_PICKLE_KEY`, or the file that `SHMCACHE_PICKLE_KEY_FILE` names.
        * `near`: over TCP, how many hot values this process keeps (docs/guides/near-cache.md).
        * `ack`: the replicas that every write waits for, as for `connect`. By default, in a cluster,
          deletions, `add` and locks wait for the standby.
        * `max_staleness`: seconds that a replica may lag. Beyond them, reads count as an outage.
        * `release`: names the deployed code, for example by its commit id. Memoized results of other
          releases are misses. The default is the variable `SHMCACHE_RELEASE`.
        * `data_dir`, `memory`: the data directory and the memory limit, such as "8GB", of a server that this
          cache starts. Without an address, the cache uses the instance that holds the directory. If a
          server is already running with other values, the cache logs a warning.
        """
        if unknown := keys.keys() - set(OPTIONS):
            raise TypeError(f"unknown arguments: {', '.join(sorted(unknown))}")
        release = os.environ.get("SHMCACHE_RELEASE", "") if release is None else release
        if not isinstance(release, str):
            raise ConfigError(f"release must be a str, not {type(release).__name__}")
        data_dir = None if data_dir is None else os.path.abspath(os.path.expanduser(data_dir))
        if (data_dir, memory) != (None, None) and not (url is None if start is None else start):
            raise ConfigError("data_dir and memory apply only to a server that the cache starts: pass start=True")
        url = address_of(url, starts=start is not False)
        starts = url is None if start is None else start
        if url is None:
            if data_dir is None and (variable := os.environ.get(DATA_DIR_VARIABLE)):
                data_dir = os.path.abspath(variable)
            url = own_address(data_dir)
        given = {DATA_DIR_VARIABLE: data_dir, "SHMCACHE_MEMORY": memory}
        variables = {name: str(value) for name, value in given.items() if value is not None}
        options = {"start": starts and (variables or True), **keys}
        self._state = State(
            url, prefix, ttl, when_down, pickle, timeout, options, near, self._checks_pickles, ack, max_staleness, release
        )
        of_server: dict[str, Any] = {"data_dir": data_dir, "memory": memory} if starts and variables else {}
        self._loop_driver = LoopDriver(self._state)
        self._threads, self._loops = Store(ThreadDriver(self._state)), Store(self._loop_driver)
        self._made = partial(
            type(self), url, prefix=prefix, ttl=ttl, start=starts, when_down=when_down, pickle=pickle, near=near,
            timeout=timeout, ack=ack, max_staleness=max_staleness, release=release, **of_server, **keys
        )

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process gets a cache with the same instance and settings."""
        return self._made, ()

    def __repr__(self) -> str:
        memory = self._state.memory
        address = memory.where if memory else str(self._state.url).partition("?")[0]
        return f"<shmcache cache of {address}, prefix {self._state.prefix!r}>"

    @overload
    def memoize(
        self, function: Callable[Parameters, Result], /, *, ttl: Ttl | TtlOf[Any] = DEFAULT, key: KeyOption = None,
        **how: Unpack[MemoizeOptions]
    ) -> Memoized[Parameters, Result]: ...
    @overload
    def memoize(self, ttl: Ttl, /, *, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Decorator: ...
    @overload
    def memoize(self, *, ttl: Ttl | TtlOf[Any] = DEFAULT, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Decorator: ...
    def memoize(
        self, *ttl_or_function: Any, ttl: Any = DEFAULT, key: KeyOption = None, **how: Unpack[MemoizeOptions]
    ) -> Any:
        """Decorate a function or coroutine function to cache its results (docs/guides/memoize.md).

        The decorated function has the methods of `Memoized`. `ttl`, `stale`, `background`, `none_ttl`, `load_timeout`
        and `view` are those of `get_or_compute`. A `ttl` that is a function of the result must be passed by keyword.

        * `key`: a pattern over the parameters, such as "price:{sku}", or a function of the same arguments.
        * `tags`: patterns of the same form.
        * `ignore`: names or positions of arguments that do not affect the result.
        * `version`: results stay valid until this changes, instead of until the code changes.
        * `hash_key`: replace the arguments in the key by a digest, so that monitoring does not show them.
        * `copy`: if false, hits return the same object while the stored result is unchanged. Do not modify it.
        """
        if len(ttl_or_function) > 1:
            raise TypeError("memoize() takes at most one positional argument: a TTL or the function")
        first = ttl_or_function[0] if ttl_or_function else DEFAULT
        if callable(first) or isinstance(first, classmethod | property):
            return memoized(self, ttl, key, how, first)
        if ttl is not DEFAULT and first is not DEFAULT:
            raise TypeError("memoize() got multiple values for argument 'ttl'")
        return partial(memoized, self, first if ttl is DEFAULT else ttl, key, how)

    def stats(self) -> dict[str, int]:
        """Return this object's counters: `hits`, `misses`, `loads`, `waits`, `stale`, `refused` and
        `dropped`.
        """
        return self._state.stats()
