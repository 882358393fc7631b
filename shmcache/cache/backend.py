"""What the backends for frameworks share (docs/guides/backends.md). It imports no framework."""

import hashlib
import hmac
import os
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import Any, Final, cast
from urllib.parse import quote

from ..client.routing.projects import deployed_path
from ..client.routing.url import Url
from ..errors import (
    ConfigError,
    DataError,
    LockTimeout,
    NotDurable,
    NotEnoughReplicas,
    ReadOnly,
    ShmcacheError,
)
from .arguments import DEFAULT, Key, Tags, Ttl, expiry, ttl_ms
from .drivers import run
from .fingerprints.functions import calling_project, fingerprint_of
from .fingerprints.sources import file_of
from .holds import Semaphore
from .loading.loads import compute
from .outages.guarded import LockClient
from .outages.outage import UNREACHED
from .state import MISSING, UNSURE
from .store import Store
from .sync import Cache
from .views import store_for

_SEAL_PURPOSE: Final = b"shmcache: seals of pickles"
_SCRIPTS: Final = ("__main__:", "__mp_main__:")


def seal_keys(secrets: Iterable[object]) -> list[bytes]:
    """Keys derived from an application's secrets, so that nothing else that it signs is a valid seal."""
    given = [secret if isinstance(secret, bytes) else str(secret).encode() for secret in secrets if secret]
    return [hmac.digest(secret, _SEAL_PURPOSE, "sha256") for secret in given]


def namespace(framework: str, key_prefix: str | None, url: Url | None = None, home: str = "", data_dir: object = None) -> str:
    """The prefix of a backend's keys. No prefix begins with another, so `clear` stays within it.

    Applications that name neither an instance nor a prefix may share a project or a data directory. There
    `home`, the application's path, keeps them apart. The keys in a data directory have its real path.
    """
    if not isinstance(key_prefix, str | None):
        raise ConfigError(f"a key prefix must be a str, not {type(key_prefix).__name__}")
    if home and not (key_prefix or url or os.environ.get("SHMCACHE_URL")):
        resolve = os.path.realpath if data_dir or os.environ.get("SHMCACHE_DATA_DIR") else deployed_path
        key_prefix = hashlib.sha256(os.fsencode(resolve(home))).hexdigest()[:12]
    return f"{framework}:{quote(key_prefix or '')}:"


def _pickle_error(error: DataError) -> BaseException:
    """Django and cachelib promise pickle's own exception for a value that cannot be pickled."""
    return error.__cause__ or error


class BackendCache(Cache):
    _checks_pickles = False
    """The frameworks' `set` raises only if pickle cannot write the value. One that it cannot load is a miss."""

    def peek(self, key: Key) -> Any:
        """The value, MISSING or UNSURE, from shared memory alone. It never waits, and unpickles nothing."""
        if (value := self._state.fetch_data(key, True)) is MISSING:
            self._state.counts["misses"] += 1
        return value

    def store(self, values: Mapping[Any, Any], ttl: Ttl) -> set[Any]:
        """`set_many`; returns the keys that were dropped because their shard is down."""
        try:
            return set(run(self._threads.set(values.items(), ttl, ())))
        except DataError as error:
            raise _pickle_error(error) from None

    def store_one(self, key: Key, value: Any, ttl: Ttl) -> bool:
        """`set`; False if it was dropped."""
        try:
            return self._threads.set_one_blocking(key, value, ttl)
        except DataError as error:
            raise _pickle_error(error) from None

    def store_new(self, key: Key, value: Any, ttl: Ttl, retries: Callable[[], bool] = bool) -> bool:
        """`add`. An outage raises if the caller `retries` after False."""
        try:
            return run(self._threads.add(key, value, ttl, (), retries))
        except DataError as error:
            raise _pickle_error(error) from None

    def replace(self, key: Key, value: Any, ttl: Ttl) -> bool:
        """`set`, if the key has a value. A failure invalidates that value, as one of `set` does."""
        state, store, began = self._state, self._threads, time.monotonic()
        name, life_ms = state.name(key), ttl_ms(ttl, state.ttl_ms)
        try:
            if life_ms == 0 or state.is_disabled:
                return bool(run(store.driver.call("DEL", name)))
            data = run(store.encode(name, value))
            # The server may still have a value whose deletion was dropped.
            is_hidden = state.hides(name) and not run(store.read([name]))[0].is_usable()
            return not is_hidden and bool(run(store.driver.call("SET", name, data, "XX", *expiry(life_ms))))
        except DataError as error:
            raise _pickle_error(error) from None
        except UNREACHED as error:
            store._drop([name], error)
            return False
        except BaseException as error:
            store.note_failure([name], error, began)
            raise

    def rename(self, key: Key, new_key: Key) -> bool:
        """Move a value with its TTL; False if it is missing. A failure invalidates neither key."""
        if (value := self.reread(key, MISSING)) is MISSING or not (left_s := self.ttl(key)):
            return False
        store, name = self._threads, self._state.name(new_key)
        # RENAME would not do: a pickle's signature covers its key.
        run(store.driver.call("SET", name, run(store.encode(name, value)), *expiry(ttl_ms(left_s, None))))
        run(store.driver.call("DEL", self._state.name(key)))
        return True

    def load_missing(self, key: Key, load: Callable[[], Any], ttl: Ttl) -> Any:
        """`get_or_compute` after `get` has missed, and has counted that."""
        self._state.counts["misses"] -= 1
        rules = self._state.rules(ttl, {})
        rules.has_jitter = False
        return run(compute(self._threads, key, MISSING, load, rules))

    def reread(self, key: Key, default: Any) -> Any:
        """`get` for the backend's own purposes. It counts as neither a hit nor a miss."""
        if (value := self._state.peek(key, None)) is not UNSURE:
            return default if value is MISSING else value
        (entry,) = run(self._threads.read_or_miss([self._state.name(key)]))
        return entry.value if entry.is_usable() else default

    @cached_property
    def lock_client(self) -> LockClient:
        return LockClient(self._state.outage, url=self._state.url, **self._state.client_options)

    def sealed_with(self, keys: list[bytes]) -> "BackendCache":
        """A cache with the same settings, but for `pickle`."""
        return cast(BackendCache, self._made(pickle=keys))


class ProjectCache(BackendCache):
    """For a framework whose keys name a module and a function, but no application.

    On an auto-started instance its values carry a fingerprint: the application's directory, and for
    functions of `__main__` also the script.
    """

    def __init__(self, url: Url | None = None, **options: Any) -> None:
        super().__init__(url, **options)
        self._of_script = self._threads
        if self._state.is_shared_by_projects:
            project, script = fingerprint_of(calling_project()), file_of(vars(sys.modules["__main__"]))
            self._threads = Store(self._threads.driver, project)
            self._of_script = Store(self._threads.driver, fingerprint_of(os.path.basename(script or ""), project))

    def _store_of(self, key: Key) -> Store:
        return self._of_script if isinstance(key, str) and key.startswith(_SCRIPTS) else self._threads

    def _by_store(self, keys: Iterable[Key]) -> Iterable[tuple[Store, list[Key]]]:
        groups: dict[Store, list[Key]] = {}
        for key in keys:
            groups.setdefault(self._store_of(key), []).append(key)
        return groups.items()

    def get(self, key: Key, default: Any = None) -> Any:
        if (store := self._store_of(key)).fingerprint is None:
            return super().get(key, default)
        value = self._state.fetch_matching(key, store.fingerprint)
        return run(store.get(key, default, value)) if value is MISSING or value is UNSURE else value

    def get_many(self, keys: Iterable[Key]) -> dict[Any, Any]:
        return {key: value for store, group in self._by_store(keys) for key, value in run(store.get_many(group)).items()}

    def set(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = (), view: bool = False) -> None:
        store = store_for(self._store_of(key), view)
        if view or tags:
            run(store.set([(key, value)], ttl, tags))
        else:
            store.set_one_blocking(key, value, ttl)

    def set_many(self, mapping: Mapping[Any, Any], ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> None:
        for store, group in self._by_store(mapping):
            run(store.set([(key, mapping[key]) for key in group], ttl, tags))


class Mutex:
    """A lease with the methods of `threading.Lock`; any thread may release it.

    It only saves work: where no lease is to be had, every caller goes on without one.
    """

    def __init__(self, cache: Cache, key: Key) -> None:
        self._cache, self._key = cache, key
        self._permits: list[Semaphore | None] = []

    def _take(self, wait: bool) -> Semaphore | None:
        """Raises LockTimeout."""
        state = self._cache._state
        try:
            permit = self._cache.semaphore(self._key, 1, timeout=None if wait else 0)
            return permit.__enter__()
        except LockTimeout:
            raise
        except UNREACHED as error:
            state.tolerate(error)
        except (ReadOnly, NotEnoughReplicas, NotDurable) as error:
            state.warn("the server refuses writes; each caller creates its own value", error)
        return None

    def _give_back(self, permit: Semaphore | None) -> None:
        try:
            if permit is not None:
                permit.__exit__(None)
        except ShmcacheError as error:
            self._cache._state.warn("could not release a mutex; it will expire", error)

    def acquire(self, wait: bool = True) -> bool:
        try:
            self._permits.append(self._take(wait))
        except LockTimeout:
            return False
        return True

    def release(self) -> None:
        if not self._permits:
            raise RuntimeError("the mutex is not held")
        self._give_back(self._permits.pop(0))

    def locked(self) -> bool:
        try:
            self._give_back(self._take(wait=False))
        except LockTimeout:
            return True
        return False
