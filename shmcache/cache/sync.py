"""The cache for threads."""

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Self, TypeVar, Unpack, overload

from ..client.blocking import Client
from ..limits import LOCK_TTL_S
from .arguments import DEFAULT, Key, LoadOptions, Seconds, Tags, Ttl
from .base import BaseCache
from .drivers import run
from .holds import BlockingLock, BlockingSemaphore
from .keys import key_from
from .listing import next_keys, remaining_ttl
from .loads import compute, compute_many
from .memoize import Decorator, Memoized, MemoizeOptions, Parameters, Result
from .signatures import KeyOption
from .state import MISSING, UNSURE
from .views import complete_view

_Value = TypeVar("_Value")
_Argument = TypeVar("_Argument")
_NO_TAGS: Tags = ()


class Cache(BaseCache):
    """Python values that all processes of the host share (docs/guides/cache.md). Safe for threads and forks."""

    @property
    def client(self) -> Client:
        """The plain client, with Redis' commands. It knows nothing of the prefix."""
        return self._state.client

    def get(self, key: Key, default: Any = None) -> Any:
        """The value, or `default` if there is no fresh one."""
        value = self._state.fetch(key)
        if value is MISSING:
            self._state.counts["misses"] += 1
            return default
        return run(self._threads.get(key, default)) if value is UNSURE else value

    def view(self, key: Key) -> Any:
        """A read-only ndarray, `pyarrow.Table` or memoryview of the value, without a copy (docs/guides/views.md).

        None if there is no fresh value. Raises DataError for a value of another type.
        """
        value = self._state.view(key)
        return run(complete_view(self._threads, key, value)) if value is MISSING or value is UNSURE else value

    def get_many(self, keys: Iterable[Key]) -> dict[Any, Any]:
        """The keys that were found, with their values."""
        return run(self._threads.get_many(keys))

    def get_or_compute(self, key: Key, load: Callable[[], _Value], ttl: Ttl = DEFAULT, **how: Unpack[LoadOptions]) -> _Value:
        """The value. If it is missing, one caller of all processes calls `load`, and the others get its result.

        `stale`: seconds after `ttl` in which the old value is returned while it is loaded anew in the background.
        `none_ttl`: how long a None is kept. `tags`: see `delete_tag`. `load_timeout`: seconds after which the next
        waiter loads, too. Waiters get CacheTimeout after twice `load_timeout`. If the load raises, they get an
        exception that is a LoadFailed and, where it can be rebuilt, an instance of the original class.
        """
        value: _Value = self._state.fetch(key)
        if value is MISSING or value is UNSURE:
            value = run(compute(self._threads, key, value, load, self._state.rules(ttl, how)))
        return value

    def get_or_compute_many(
        self,
        arguments: Iterable[_Argument],
        load_many: Callable[[list[_Argument]], Any],
        *,
        key: str = "{}",
        ttl: Ttl = DEFAULT,
        **how: Unpack[LoadOptions],
    ) -> dict[_Argument, Any]:
        """The value for each argument. `load_many` gets the missing ones, and returns a dict or their values in order."""
        return run(compute_many(self._threads, arguments, load_many, key, self._state.rules(ttl, how)))

    def set(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = _NO_TAGS) -> None:
        """Keep a value for `ttl` seconds; None: without an end. Raises DataError if it cannot be stored."""
        if tags is not _NO_TAGS or not self._threads.set_now(key, value, ttl):
            run(self._threads.set([(key, value)], ttl, tags))

    def set_many(self, mapping: Mapping[Any, Any], ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> None:
        """`set` for each item. It is no transaction."""
        run(self._threads.set_many(mapping, ttl, tags))

    def add(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> bool:
        """`set` if the key has no value; whether it had none."""
        return run(self._threads.add(key, value, ttl, tags))

    def touch(self, key: Key, ttl: Ttl = DEFAULT) -> bool:
        """Give the value a new `ttl`; whether there is one."""
        return run(self._threads.touch(key, ttl))

    def incr(self, key: Key, by: int = 1, *, ttl: Ttl = DEFAULT) -> int:
        """Add to a counter, atomically. A missing one begins at 0, and gets `ttl`."""
        return run(self._threads.incr(key, by, ttl))

    def pop(self, key: Key, default: Any = None) -> Any:
        """Delete the key and return its value, or `default`. It is atomic: only one caller gets the value."""
        return run(self._threads.pop(key, default))

    def ttl(self, key: Key) -> float | None:
        """Seconds until the value expires or becomes stale; `math.inf` if it never does, None if there is none."""
        return run(remaining_ttl(self._threads, key))

    def keys(self) -> Iterator[Any]:
        """The keys that have a value, without the prefix, by SCAN. An int key comes back as a str."""
        cursor = 0
        while True:
            cursor, names = run(next_keys(self._threads, cursor))
            yield from map(key_from, names)
            if not cursor:
                return

    def count(self) -> int:
        """The number of `keys`, as `len`. It scans the instance."""
        return sum(1 for _ in self.keys())

    def delete(self, key: Key) -> bool:
        """Whether there was such a key. The result of a load that is under way will not be stored."""
        return run(self._threads.delete_one(key))

    def delete_many(self, keys: Iterable[Key]) -> int:
        """How many of them there were."""
        return run(self._threads.delete_many(keys))

    def delete_tag(self, *tags: Key) -> None:
        """All values that have one of these tags are missing from now on."""
        run(self._threads.delete_tags(tags))

    def clear(self) -> None:
        """Delete all keys with this cache's prefix; without a prefix, all of database 0."""
        run(self._threads.clear())

    def lock(self, name: Key, ttl: Seconds = LOCK_TTL_S, *, timeout: Seconds | None = None) -> BlockingLock:
        """A lock for `with`, `async with`, or `acquire` and `release`; first come first served. It is not reentrant.

        It is renewed while it is held, and free `ttl` seconds after its holder was killed. Entering raises
        LockTimeout after `timeout` seconds; leaving raises LockLost if the lock had ended before.
        """
        return BlockingLock(self._threads.driver, self._loop_driver, name, ttl, timeout)

    def semaphore(self, name: Key, most: int, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> BlockingSemaphore:
        """As `lock`, for up to `most` holders. A permit ends with its process.

        With `ttl` it also ends so many seconds after its holder was stopped, and releasing it then raises LockLost.
        """
        return BlockingSemaphore(self._threads.driver, self._loop_driver, name, most, ttl, timeout)

    def close(self) -> None:
        """Finish background refreshes, and give up connections and mappings. A cache that is used again connects again."""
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


_default = functools.cache(Cache)


@overload
def cached(ttl: Callable[Parameters, Result], /) -> Memoized[Parameters, Result]: ...
@overload
def cached(ttl: Ttl = DEFAULT, *, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Decorator: ...
def cached(ttl: Any = DEFAULT, *, key: KeyOption = None, **how: Unpack[MemoizeOptions]) -> Any:
    """`memoize` of a `Cache()` that all such functions share."""
    return _default().memoize(ttl, key=key, **how)
