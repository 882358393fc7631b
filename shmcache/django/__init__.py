"""A cache backend for Django: `"BACKEND": "shmcache.django.Cache"` (docs/guides/backends.md)."""

import functools
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from types import MethodType
from typing import Any, Final, NoReturn, cast

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, MEMCACHE_MAX_KEY_LENGTH, default_key_func
from django.core.exceptions import ImproperlyConfigured

# isort: split
# After Django, so that the error names Django if neither is installed.
from asgiref.sync import sync_to_async

from ..cache.backend import BackendCache, namespace, seal_keys
from ..cache.state import MISSING, UNSURE
from ..cache.store import Store
from ..cache.sync import Cache as FullCache
from ..client.routing.isolation import address_of, in_memory
from ..client.routing.projects import Namespace, created_for
from ..client.routing.url import Url
from ..client.transport.turns import end_turn, is_turn_over
from ..errors import CacheTimeout, ConfigError, LoadFailed
from ..limits import CACHE_TTL_S_MAX
from ..protocol.shm.runs import is_manage_py_test
from .extras import RedisExtras, cache_arguments, tolerant
from .writes import LoopWriter, ThreadWrites, is_small_data

__all__ = ["Cache"]

_shared: dict[str, BackendCache] = {}
"""By settings. Django makes a backend for each thread, and under ASGI for each request."""
_writer_of: Final = functools.cache(LoopWriter)
_PLAIN_TYPES: Final = frozenset({str, int, float, type(None), type(DEFAULT_TIMEOUT)})
"""Of keys, versions and timeouts. Any other object, such as a lazy string, may run code when it is used."""
_COLLECTIONS: Final = frozenset({list, tuple, set, frozenset, dict, type({}.keys())})
_HELPERS: Final = ("make_key", "make_and_validate_key", "validate_key", "get_backend_timeout")


def _secrets() -> list[object]:
    try:
        return [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]
    except ImproperlyConfigured:
        return []


def _home() -> str:
    """The folder of the settings module; without one, of the main script."""
    module = sys.modules.get(os.environ.get(ENVIRONMENT_VARIABLE, "__main__"))
    return os.path.dirname(getattr(module, "__file__", None) or "")


def _site() -> Namespace | None:
    """The module that stands for the project. A site without a settings module has its URLs."""
    if not settings.configured:
        return None
    name = getattr(settings, "SETTINGS_MODULE", None) or getattr(settings, "ROOT_URLCONF", None)
    return getattr(sys.modules.get(name or ""), "__dict__", None)


def _is_in_tests() -> bool:
    """Whether a test runner, Django's or pytest-django, has called `setup_test_environment`."""
    utils = sys.modules.get("django.test.utils")
    return utils is not None and hasattr(getattr(utils, "_TestState", None), "saved_data")


def _is_session(key: object) -> bool:
    """Whether the key has the prefix of Django's cache sessions, or of a subclass of their store."""
    store = getattr(sys.modules.get("django.contrib.sessions.backends.cache"), "SessionStore", None)
    stores = [store] if store and isinstance(key, str) else []
    for each in stores:
        stores += each.__subclasses__()
    return any(isinstance(prefix := each.cache_key_prefix, str) and str(key).startswith(prefix) for each in stores)


def _is_test_command() -> bool:
    """`manage.py test` and pytest-django load the applications before they set up the test environment."""
    # A site may import pytest-django too. A running pytest loads our plugin, and since 8.2 sets the variable.
    is_pytest = "shmcache.pytest_plugin" in sys.modules or "PYTEST_VERSION" in os.environ
    # During a test, `_is_in_tests` knows whether pytest-django manages this project.
    if is_pytest and "pytest_django.plugin" in sys.modules and "PYTEST_CURRENT_TEST" not in os.environ:
        return True
    return is_manage_py_test()


def _cache_of(location: Any, key_prefix: str, options: Mapping[str, Any], is_in_tests: bool) -> BackendCache:
    if not isinstance(location, str | list | tuple | None):
        raise ImproperlyConfigured("shmcache: LOCATION must be shm://NAME, tcp://HOST:PORT, memory://, or a list of a cluster's tcp:// addresses")
    secrets = _secrets()
    identity = repr((location, key_prefix, options, secrets, is_in_tests))
    if identity not in _shared:
        arguments = cache_arguments(options)
        prefix = namespace("django", key_prefix, location, _home(), arguments.get("data_dir"))
        arguments = {"prefix": prefix, "pickle": seal_keys(secrets), **arguments}
        try:
            url = location or None
            if is_in_tests:
                # Tests have a database of their own, so their cached rows must not mix with the site's.
                url, arguments["ack"] = in_memory(address_of(url)), None
            with created_for(_site()):
                _shared.setdefault(identity, BackendCache(url, **arguments))
        except (ConfigError, TypeError) as error:
            remedy = ". Remove or correct them in OPTIONS" if isinstance(error, TypeError) else ""
            raise ImproperlyConfigured(f"shmcache: {error}{remedy}") from error
    return _shared[identity]


def _is_own(method: object) -> bool:
    # A tracer's proxy may have the `__func__` of the method that it wraps.
    return type(method) is MethodType and method.__func__ in _OWN_METHODS


class Cache(RedisExtras):
    """A Django cache backend: `"BACKEND": "shmcache.django.Cache"`.

    `LOCATION` is the address, or a list of a cluster's nodes. `OPTIONS` holds other arguments of
    `shmcache.Cache`. `close`, which Django calls after each request, does nothing: the process keeps its
    connections.
    """

    def __init__(self, location: Url | None, params: Mapping[str, Any]) -> None:
        super().__init__(params)
        self._settings = (location, str(self.key_prefix), params.get("OPTIONS", {}))
        self._usual = _cache_of(*self._settings, _is_test_command() or _is_in_tests())
        self._of_tests: BackendCache | None = None
        self._thread_writes = ThreadWrites()

    @property
    def _cache(self) -> BackendCache:
        """A backend may be older than the test environment."""
        if "django.test.utils" not in sys.modules or not _is_in_tests():
            return self._usual
        if self._of_tests is None:
            self._of_tests = _cache_of(*self._settings, True)
        return self._of_tests

    @property
    def shmcache(self) -> FullCache:
        """A `shmcache.Cache` with this backend's instance, prefix and pickle key, for tags and `memoize`."""
        return self._cache

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Return the TTL in seconds. None means no expiry, and 0 stores nothing."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else min(max(float(seconds), 0), CACHE_TTL_S_MAX)

    def validate_key(self, key: str) -> None:
        """Warn about a key that Memcached would refuse, as Django's backends do."""
        # Django's own check takes longer than a hit.
        if len(key) > MEMCACHE_MAX_KEY_LENGTH or " " in key or not key.isprintable():
            super().validate_key(key)

    def _names(self, keys: Iterable[Any], version: int | None) -> dict[str, Any]:
        return {self.make_and_validate_key(key, version): key for key in keys}

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        return self._cache.get(self.make_and_validate_key(key, version), default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = self._names(keys, version)
        return {names[name]: value for name, value in self._cache.get_many(names).items()}

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """Return the value or store `default`. If many callers miss at once, only one calls `default`."""
        if not callable(default):
            return super().get_or_set(key, default, timeout, version)
        # Tracers wrap `get`.
        if (value := self.get(key, self._missing_key, version=version)) is not self._missing_key:
            self._cache._state.credit(default, 1)
            return value
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return super().get_or_set(key, default, timeout, version)
        return self._load(key, default, timeout, version, ttl)

    def _load(self, key: Any, default: Any, timeout: Any, version: int | None, ttl: float | None) -> Any:
        name, has_loaded = self.make_and_validate_key(key, version), False

        def load() -> Any:
            nonlocal has_loaded
            has_loaded = True
            return default()

        # The table of functions names its row after `default`.
        load.__wrapped__ = default  # type: ignore[attr-defined]
        try:
            value = self._cache.load_missing(name, load, ttl)
        except (LoadFailed, CacheTimeout):
            if has_loaded:
                raise
        else:
            # As in Django, a value that was set during the load wins.
            return self._cache.reread(name, value) if has_loaded else value
        # Another caller's load has failed. Views expect the exception of their own function, such as Http404.
        return super().get_or_set(key, default, timeout, version)

    @tolerant
    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, nx: bool = False, xx: bool = False) -> bool:
        """As in django-redis, return whether the value was stored. With `nx` the key must be missing, and with `xx` present."""
        if nx or xx:
            return self.add(key, value, timeout, version) if nx else self._replace(key, value, timeout, version)
        return self._cache.store_one(self.make_and_validate_key(key, version), value, self.get_backend_timeout(timeout))

    def _replace(self, key: Any, value: Any, timeout: Any, version: int | None) -> bool:
        return self._cache.replace(self.make_and_validate_key(key, version), value, self.get_backend_timeout(timeout))

    @tolerant
    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        """Store the values and return the keys that were not stored."""
        names = self._names(data, version)
        dropped = self._cache.store({name: data[key] for name, key in names.items()}, self.get_backend_timeout(timeout))
        return [key for name, key in names.items() if name in dropped]

    @tolerant
    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """During an outage, return False, but raise for a new session: Django would try 10,000 other keys."""
        name, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        return self._cache.store_new(name, value, ttl, lambda: _is_session(key))

    @tolerant
    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._cache.touch(self.make_and_validate_key(key, version), self.get_backend_timeout(timeout))

    @tolerant
    def incr(self, key: Any, delta: int = 1, version: int | None = None, *, ignore_key_check: bool = False) -> int:
        """With `ignore_key_check`, as in django-redis, a missing counter starts at 0."""
        cache, name = self._cache, self.make_and_validate_key(key, version)
        if ignore_key_check:
            return cache.incr(name, delta, ttl=None)
        # Reads miss while caching is disabled, but counters go on.
        if cache.reread(name, MISSING) is MISSING and not (cache._state.is_disabled and cache.ttl(name) is not None):
            self._raise_missing(key, name)
        # If the counter ends just now, ttl=0 keeps it from coming back without a timeout.
        return cache.incr(name, delta, ttl=0)

    @tolerant
    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """As in django-redis, the value keeps its TTL."""
        version = self.version if version is None else version
        name = self.make_and_validate_key(key, version)
        if not self._cache.rename(name, self.make_and_validate_key(key, version + delta)):
            self._raise_missing(key, name)
        return version + delta

    def _raise_missing(self, key: Any, name: str) -> NoReturn:
        if self._ignores_exceptions:
            self._cache._state.outage.check(self._cache._state.name(name))
        raise ValueError(f"Key '{key}' not found")

    @tolerant
    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._cache.delete(self.make_and_validate_key(key, version))

    @tolerant
    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> int | None:
        """As in django-redis, return how many keys existed. As in Django, return None if there are no keys."""
        return self._cache.delete_many(names) if (names := self._names(keys, version)) else None

    @tolerant
    def clear(self) -> None:
        self._cache.clear()

    # Reads of shared memory and quick writes stay in the event loop. Calls that may wait go to a thread, as in the base
    # class: under WSGI each async view has a new loop, so an asyncio client would connect for each request.

    @functools.cached_property
    def _is_unchanged(self) -> bool:
        """Whether no subclass, tracer or lazy setting takes part in making keys and timeouts."""
        has_plain_settings = {type(self.key_prefix), type(self.version)} <= _PLAIN_TYPES
        return type(self) is Cache and has_plain_settings and all(_is_own(getattr(self, name)) for name in _HELPERS)

    def _name_in_loop(self, method: Callable[..., Any], key: Any, version: int | None, timeout: Any = None) -> str | None:
        """The made key, or None if the application's code would take part in this call of `method`.

        That code must run in Django's thread: the event loop has other database connections and thread-locals.
        """
        if not (self._is_unchanged and self.key_func is default_key_func and _is_own(method)):
            return None
        if type(key) not in _PLAIN_TYPES or type(version) not in _PLAIN_TYPES or type(timeout) not in _PLAIN_TYPES:
            return None
        name: str = default_key_func(key, self.key_prefix, self.version if version is None else version)
        self.validate_key(name)
        return name

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self._name_in_loop(self.get, key, version)
        if name is None or (value := self._cache.peek(name)) is UNSURE:
            return await sync_to_async(self.get)(key, default, version)
        if is_turn_over():
            await end_turn()
        return default if value is MISSING else value

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        # A generator or QuerySet may run a query.
        names = [self._name_in_loop(self.get_many, key, version) for key in keys] if type(keys) in _COLLECTIONS else []
        if not names or None in names:
            return await sync_to_async(self.get_many)(keys, version)
        found = {key: self._cache.peek(name) for key, name in zip(keys, names, strict=True) if name}
        if unsure := [key for key, value in found.items() if value is UNSURE]:
            found |= await sync_to_async(self.get_many)(unsure, version)
        elif is_turn_over():
            await end_turn()
        return {key: value for key, value in found.items() if value is not MISSING and value is not UNSURE}

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        name = self._name_in_loop(self.get_or_set, key, version, timeout)
        value = self._cache.peek(name) if name and _is_own(self.get) else UNSURE
        if value is MISSING and callable(default) and (ttl := self.get_backend_timeout(timeout)) != 0:
            return await sync_to_async(self._load)(key, default, timeout, version, ttl)
        if value is MISSING or value is UNSURE:
            return await sync_to_async(self.get_or_set)(key, default, timeout, version)
        if callable(default):
            self._cache._state.credit(default, 1)
        if is_turn_over():
            await end_turn()
        return value

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await self._in_thread(None, self.set_many, data, timeout, version)  # type: ignore[no-any-return]

    async def _in_thread(self, name: str | None, method: Callable[..., Any], *arguments: Any) -> Any:
        """A write of this key, or with None of any keys, in Django's thread."""
        with self._thread_writes.queued(name, functools.partial(method, *arguments)) as call:
            return await sync_to_async(call)()

    async def _write(
        self, method: Callable[..., Any], arguments: tuple[Any, ...], write: Callable[[Store, str], Coroutine[Any, Any, Any]],
        is_quick: Callable[[str], bool] | None = None, timeout: Any = None,
    ) -> Any:
        """Do what `method(key, ..., version)` does: by `write`, which begins in the event loop, or else by that call in a thread."""
        if (name := self._name_in_loop(method, arguments[0], arguments[-1], timeout)) is None:
            return await self._in_thread(None, method, *arguments)
        cache, function, began = self._cache, cast(MethodType, method).__func__, time.monotonic()

        async def in_thread(call: Callable[[], Any], is_whole: bool = False) -> Any:
            def rest(_: Cache) -> Any:
                return call()

            try:
                return await self._in_thread(name, rest if is_whole else tolerant(rest), self)
            except BaseException as error:
                if function in (_SET, _DELETE) and not isinstance(error, Exception):
                    cache._threads.note_failure([cache._state.name(name)], error, began)
                raise

        writer = _writer_of(cache._state)
        if self._thread_writes.concern(name) or (native := writer.dispatcher()) is None or (is_quick and not is_quick(name)):
            return await in_thread(functools.partial(method, *arguments), is_whole=True)
        return await writer.write(native, lambda store: write(store, name), in_thread)

    async def aset(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        def write(store: Store, name: str) -> Coroutine[Any, Any, bool]:
            return store.set_one(name, value, self.get_backend_timeout(timeout))

        return await self._write(self.set, (key, value, timeout, version), write, lambda _: is_small_data(value), timeout)

    async def aadd(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        async def write(store: Store, name: str) -> bool:
            return await store.add(name, value, self.get_backend_timeout(timeout), (), lambda: _is_session(key))

        return await self._write(self.add, (key, value, timeout, version), write, lambda _: is_small_data(value), timeout)

    async def atouch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        def write(store: Store, name: str) -> Coroutine[Any, Any, bool]:
            return store.touch(name, self.get_backend_timeout(timeout))

        return await self._write(self.touch, (key, timeout, version), write, None, timeout)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        def is_counter(name: str) -> bool:
            return type(self._cache._state.fetch_data(name, False)) is int

        return await self._write(self.incr, (key, delta, version), lambda store, name: store.incr(name, delta, 0), is_counter)

    async def adelete(self, key: Any, version: int | None = None) -> Any:
        return await self._write(self.delete, (key, version), Store.delete_one)

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await self._in_thread(None, self.incr_version, key, delta, version)  # type: ignore[no-any-return]

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await self._in_thread(None, self.delete_many, keys, version)

    async def aclear(self) -> None:
        await self._in_thread(None, self.clear)


_SET: Final = Cache.set
_DELETE: Final = Cache.delete
_OWN_METHODS: Final = frozenset(
    getattr(Cache, name) for name in (*_HELPERS, "get", "get_many", "get_or_set", "set", "add", "touch", "incr", "delete")
)
"""As they are before a tracer replaces them."""
