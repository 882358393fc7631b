"""The cache for threads."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Self, TypeVar, Unpack, overload

from ..client.blocking import Client
from ..client.routing.projects import created_for, current_project, is_application
from ..limits import LOCK_TTL_S
from .arguments import DEFAULT, Key, LoadOptions, Seconds, Tags, Ttl, TtlOf
from .base import BaseCache
from .checks import check
from .drivers import run
from .encoding.keys import key_from
from .fingerprints.functions import globals_of
from .holds import BlockingLock, BlockingSemaphore
from .listing import key_scan, next_keys, remaining_ttl
from .loading.loads import compute, compute_many
from .memoize import Decorator, Memoized, MemoizeOptions, Parameters, Result
from .signatures import KeyOption
from .state import MISSING, UNSURE
from .views import complete_view, private_view, store_for, view_store_type

_Value = TypeVar("_Value")
_Argument = TypeVar("_Argument")
_NO_TAGS: Tags = ()


class Cache(BaseCache):
    """Python values shared by all processes of a host (docs/guides/cache.md). Thread-safe and fork-safe.

    Times are seconds or a `timedelta`. An omitted `ttl` means the cache's default; None means no expiry. The
    cache supports `cache[key]`, assignment, `del`, `in`, `len`, iteration and `with`. Invalid arguments raise
    DataError.
    """

    @property
    def client(self) -> Client:
        """The Redis-style `Client` of the same instance. It does not apply the prefix."""
        return self._state.client

    def check(self, *, pickle: bool = True, eviction: bool = True) -> None:
        """Connect, and raise now what would make later calls fail, whatever `when_down` says.

        It writes and deletes one key, and raises the error of the connection or of that write. It raises
        ConfigError for these two conditions, unless their argument is false:

        * `pickle`: objects such as dataclasses cannot be stored, because the cache has no signing key.
        * `eviction`: the eviction policy lets writes fail once memory is full.
        """
        run(check(self._threads.driver, pickle=pickle, eviction=eviction))

    def get(self, key: Key, default: Any = None) -> Any:
        """Return the value, or `default` if it is missing or stale."""
        value = self._state.fetch(key)
        if value is MISSING:
            self._state.counts["misses"] += 1
            return default
        return run(self._threads.get(key, default)) if value is UNSURE else value

    def view(self, key: Key, *, private: bool = False) -> Any:
        """Return a zero-copy value: read-only, or copy-on-write if `private` (docs/guides/views.md).

        It is an ndarray, a `pyarrow.Table`, a memoryview, or an object that was stored with `view=True`.
        Return None if the value is missing or stale. Raise DataError for any other value.
        """
        if private:
            return run(private_view(self._threads, key, private))
        value = self._state.view(key)
        return run(complete_view(self._threads, key, value)) if value is MISSING or value is UNSURE else value

    def get_many(self, keys: Iterable[Key]) -> dict[Any, Any]:
        """Return a dict of the keys that were found and their values."""
        return run(self._threads.get_many(keys))

    def get_or_compute(self, key: Key, load: Callable[[], _Value], ttl: Ttl | TtlOf[_Value] = DEFAULT, **how: Unpack[LoadOptions]) -> _Value:
        """Return the value, or call `load()` and store its result, with stampede protection.

        If many callers in any processes miss at once, one loads and the others wait for its result.

        * `ttl`: may be a function that takes the result and returns its TTL; with 0 or less it is not stored.
        * `stale`: seconds after `ttl` in which the old value is returned while it is refreshed.
        * `background`: with True, a thread or task refreshes a stale value. By default one caller does so inline.
        * `none_ttl`: the TTL of a None result; `ttl` by default.
        * `tags`: see `delete_tag`.
        * `load_timeout`: seconds after which the next waiter loads too; 30 by default.
        * `view`: the result's arrays are zero-copy: copy-on-write with "private", read-only with True
          (docs/guides/views.md).

        After twice that time a waiter loads for itself, or gets CacheTimeout if `load_timeout` was given. If the
        load raises, waiters get a LoadFailed that is also an instance of the original class, or else run the load themselves.
        """
        value: _Value = view_store_type(how["view"])(self._threads.driver).fetch_matching(key, None, load) if how and "view" in how and how["view"] else self._state.fetch(key, load)
        if value is MISSING or value is UNSURE:
            value = run(compute(store_for(self._threads, how.get("view")), key, value, load, self._state.rules(ttl, how)))
        return value

    def get_or_compute_many(
        self,
        arguments: Iterable[_Argument],
        load_many: Callable[[list[_Argument]], Any],
        *,
        key: str = "{}",
        ttl: Ttl | TtlOf[Any] = DEFAULT,
        **how: Unpack[LoadOptions],
    ) -> dict[_Argument, Any]:
        """Return a dict with a value for each argument, like `get_or_compute`.

        `load_many` gets a list of the missing arguments, and returns a dict or their values in order. `key`
        is a pattern that turns an argument into a key, such as "user:{}".
        """
        return run(compute_many(store_for(self._threads, how.get("view")), arguments, load_many, key, self._state.rules(ttl, how)))

    def set(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = _NO_TAGS, view: bool = False) -> None:
        """Store a value. Raise DataError if it cannot be serialized.

        During an outage it raises, unless the old value can never be read again (docs/guides/cache.md).
        With `view=True`, the method `view` can return any object, such as a DataFrame, without a copy.
        """
        if view or tags is not _NO_TAGS:
            run(store_for(self._threads, view).set([(key, value)], ttl, tags))
        else:
            self._threads.set_one_blocking(key, value, ttl)

    def set_many(self, mapping: Mapping[Any, Any], ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> None:
        """Call `set` for each item, in batches. It is not atomic."""
        run(self._threads.set_many(mapping, ttl, tags))

    def add(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> bool:
        """Store a value only if the key has none. Return whether it was stored."""
        return run(self._threads.add(key, value, ttl, tags))

    def touch(self, key: Key, ttl: Ttl = DEFAULT) -> bool:
        """Set a new TTL. Return whether the key has a value."""
        return run(self._threads.touch(key, ttl))

    def incr(self, key: Key, by: int = 1, *, ttl: Ttl = DEFAULT) -> int:
        """Atomically increment a counter and return its new value.

        A missing counter starts at 0 and gets `ttl`.
        """
        return run(self._threads.incr(key, by, ttl))

    def pop(self, key: Key, default: Any = None) -> Any:
        """Delete the key and return its value, or `default`. It is atomic: only one caller gets the value."""
        return run(self._threads.pop(key, default))

    def ttl(self, key: Key) -> float | None:
        """Return the seconds until the value expires or becomes stale: `math.inf` if never, None if it is
        missing.
        """
        return run(remaining_ttl(self._threads, key))

    def keys(self, pattern: str | bytes = "*") -> Iterator[Any]:
        """Iterate over the keys that have a value and match a Redis glob pattern, using SCAN.

        Neither the pattern nor the keys include the prefix. Int keys come back as str. Tuple and UUID keys
        match only "*". After a failover the scan starts again, and repeats keys.
        """
        scan = key_scan(self._threads, pattern)
        while not scan.is_done:
            yield from map(key_from, run(next_keys(self._threads, scan)))

    def count(self) -> int:
        """Return the number of keys, like `len`. It scans the instance."""
        scan, total = key_scan(self._threads, counts=True), 0
        while not scan.is_done:
            total = (0 if scan.is_at_start else total) + len(run(next_keys(self._threads, scan)))
        return total

    def delete(self, key: Key) -> bool:
        """Delete a key and return whether it existed. A load of it that is in progress will not be stored."""
        return run(self._threads.delete_one(key))

    def delete_many(self, keys: Iterable[Key]) -> int:
        """Delete keys and return how many existed."""
        return run(self._threads.delete_many(keys))

    def delete_matching(self, pattern: str | bytes) -> int:
        """Delete the values whose keys match a pattern, as for `keys`, and return how many there were.

        It includes stale values and spares tags and locks. It scans the instance and is not atomic. Loads
        of matching keys that are in progress will not be stored.
        """
        scan, total = key_scan(self._threads, pattern), 0
        while not scan.is_done:
            total += run(self._threads.delete_next(scan))
        return total

    def delete_tag(self, *tags: Key) -> None:
        """Invalidate all values that have one of these tags, in constant time."""
        run(self._threads.delete_tags(tags))

    def clear(self) -> None:
        """Delete the values and tags that have this cache's prefix; without a prefix, all strings of database 0.

        It spares locks and keys of other types. It scans the instance and is not atomic.
        """
        run(self._threads.clear())

    def lock(self, name: Key, ttl: Seconds = LOCK_TTL_S, *, timeout: Seconds | None = None) -> BlockingLock:
        """Return a lock for all processes and hosts (docs/guides/locks.md). It is fair and not reentrant.

        The lock is renewed while it is held, and is free `ttl` seconds after its holder is killed. Entering
        `with` raises LockTimeout after `timeout` seconds. Leaving it raises LockLost if the lock ended early.
        """
        return BlockingLock(self._threads.driver, self._loop_driver, name, ttl, timeout)

    def semaphore(self, name: Key, most: int, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> BlockingSemaphore:
        """Return a semaphore: like `lock`, for up to `most` holders. A permit ends with its process.

        With `ttl`, a permit also expires that long after its holder is paused. Releasing a permit that has
        expired or was lost raises LockLost.
        """
        return BlockingSemaphore(self._threads.driver, self._loop_driver, name, most, ttl, timeout)

    def close(self) -> None:
        """Finish background refreshes and disconnect. The cache reconnects if it is used again."""
        self._state.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, key: Key) -> Any:
        if (value := self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Key, value: Any) -> None:
        self.set(key, value)

    def __delitem__(self, key: Key) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: Key) -> bool:
        return self.get(key, MISSING) is not MISSING

    def __iter__(self) -> Iterator[Any]:
        return self.keys()

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        """Always True: `if cache:` asks whether there is a cache."""
        return True


_defaults: dict[str, Cache] = {}
"""By project."""


def _default(function: Any) -> Cache:
    module = globals_of(function.fget if isinstance(function, property) else function)
    with created_for(module if is_application(module) else None):
        if (project := current_project()) not in _defaults:
            _defaults.setdefault(project, Cache())
    return _defaults[project]


@overload
def cached(
    function: Callable[Parameters, Result], /, *, ttl: Ttl | TtlOf[Any] = DEFAULT, key: KeyOption = None, **how: Unpack[MemoizeOptions]
) -> Memoized[Parameters, Result]: ...
@overload
def cached(ttl: Ttl, /, *, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Decorator: ...
@overload
def cached(*, ttl: Ttl | TtlOf[Any] = DEFAULT, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Decorator: ...
def cached(ttl_or_function: Any = DEFAULT, /, *, ttl: Any = DEFAULT, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Any:
    """Like `Cache.memoize`, on a default `Cache()` that all such functions of a project share."""
    if callable(ttl_or_function) or isinstance(ttl_or_function, classmethod | property):
        return _default(ttl_or_function).memoize(ttl_or_function, ttl=ttl, key=key, **how)
    return lambda function: _default(function).memoize(ttl_or_function, ttl=ttl, key=key, **how)(function)
