"""The methods and options that django-redis adds to Django's cache API (docs/guides/backends.md)."""

import functools
import math
import time
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, Concatenate, Final, cast

from django.conf import settings
from django.core.cache.backends.base import BaseCache, get_key_func
from django.core.exceptions import ImproperlyConfigured

from ..cache.backend import BackendCache
from ..cache.outages.cache_client import CachePipeline
from ..cache.outages.guarded import GuardedClient
from ..cache.outages.marks import escaped
from ..cache.outages.outage import UNREACHED, is_outage
from ..client.blocking import Client, Pipeline
from ..client.lock import Lock
from ..client.unsupported import _Missing
from ..errors import OutcomeUnknown, ShmcacheError, join_redis_py
from ..protocol.commands import REDIS_VERSION

_CLASS_OPTIONS: Final = "CLIENT_CLASS CONNECTION_FACTORY REDIS_CLIENT_CLASS SERIALIZER COMPRESSOR".split()
"""The stock classes choose only a transport or an encoding. A project's own class may do anything."""
_OTHER_OPTIONS: Final = """
    MAX_ENTRIES CULL_FREQUENCY IGNORE_EXCEPTIONS PICKLE_VERSION COMPRESS_MIN_LEN DB USERNAME PASSWORD
    SOCKET_TIMEOUT SOCKET_CONNECT_TIMEOUT CLOSE_CONNECTION PARSER_CLASS REDIS_CLIENT_KWARGS MAX_CONNECTIONS
    CONNECTION_POOL_CLASS CONNECTION_POOL_KWARGS CONNECTION_POOL_CLASS_KWARGS SENTINELS SENTINEL_KWARGS
    REPLICA_READ_ONLY POOL_CLASS QUEUE_CLASS CONNECTION_CLASS SOCKET_KEEPALIVE SOCKET_KEEPALIVE_OPTIONS
    SOCKET_READ_SIZE SOCKET_TYPE RETRY RETRY_ON_TIMEOUT RETRY_ON_ERROR HEALTH_CHECK_INTERVAL CLIENT_NAME
    LIB_NAME LIB_VERSION DRIVER_INFO PROTOCOL CREDENTIAL_PROVIDER
""".split()
"""Options of Django, its RedisCache and django-redis, also obsolete ones, that `Cache` does not take."""
_STOCK_MODULES: Final = ("django_redis.", "redis.", "shmcache.redis.", "django.core.cache.backends.redis.")
_RAW_METHODS: Final = """
    sadd scard sdiff sdiffstore sinter sinterstore sismember smembers smismember smove spop srandmember srem
    sscan sscan_iter sunion sunionstore hdel hexists hkeys hlen hset zadd zcard zcount zincrby zpopmax zpopmin
    zrange zrangebyscore zrank zrem zremrangebyscore zrevrange zrevrangebyscore zscore
""".split()
_KEEP: Final = (
    'keep the BACKEND "django_redis.cache.RedisCache" for this alias, with the Redis port (serve --resp) as '
    'its LOCATION and "REDIS_CLIENT_CLASS": "shmcache.redis.Redis" in its OPTIONS'
)


def _check_class(option: str, path: str) -> None:
    is_herd = path.endswith(".HerdClient")
    if is_herd or not path.startswith(_STOCK_MODULES):
        instead = " and call get_or_set, which has stampede protection" if is_herd else ""
        raise ImproperlyConfigured(f"shmcache cannot use {path}: remove {option}{instead}, or {_KEEP}")


def _check_alias(params: Mapping[str, Any]) -> None:
    """Aliases of django-redis often differ only in the database number of their LOCATION."""
    if not settings.configured or params.get("OPTIONS", {}).keys().isdisjoint(("CLIENT_CLASS", "DB", "db")):
        return
    places = {
        name: (one.get("BACKEND"), one.get("LOCATION"), one.get("KEY_PREFIX", ""))
        for name, one in settings.CACHES.items()
    }
    own = [places[name] for name, one in settings.CACHES.items() if one.get("OPTIONS") is params["OPTIONS"]]
    for place in own:
        if (
            len(names := [name for name in places if places[name] == place]) > 1
            and place[0] == "shmcache.django.Cache"
        ):
            raise ImproperlyConfigured(
                f"shmcache: the caches {names} would share their keys, because LOCATION has no database "
                "number. Give each its own KEY_PREFIX, or remove CLIENT_CLASS and DB to let them share"
            )


def cache_arguments(options: Mapping[str, Any]) -> dict[str, Any]:
    """The arguments of `shmcache.Cache` in OPTIONS. Raises ImproperlyConfigured."""
    arguments = {}
    # django-redis spells its options in capitals, and Django's RedisCache in lower case.
    for name, value in options.items():
        if name.upper() not in _CLASS_OPTIONS + _OTHER_OPTIONS and not name.startswith("ssl_"):
            arguments[name.lower()] = value
        elif value and name.upper() in _CLASS_OPTIONS:
            kind = value if hasattr(value, "__qualname__") else type(value)
            _check_class(name, value if isinstance(value, str) else f"{kind.__module__}.{kind.__qualname__}")
    return arguments


def _with_redis_errors(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            return method(*args, **kwargs)
        except ShmcacheError as error:
            join_redis_py(error)
            raise

    return call


class _RawPipeline(CachePipeline):
    @_with_redis_errors
    def execute(self, *args: Any, **kwargs: Any) -> list[Any]:
        results = super().execute(*args, **kwargs)
        for error in (result for result in results if isinstance(result, ShmcacheError)):
            join_redis_py(error)
        return results


class _RawClient(GuardedClient):
    """For code that was written for redis-py: it has that client's exceptions and atomic pipelines."""

    _run = _with_redis_errors(GuardedClient._run)
    _drive = _with_redis_errors(GuardedClient._drive)

    def pipeline(self, transaction: bool = True, shard_hint: None = None) -> Pipeline:
        return _RawPipeline(self, transaction)

    def info(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        return {"redis_version": REDIS_VERSION, **super().info(*args, **kwargs)}


@functools.cache
def _raw_client(cache: BackendCache, **options: Any) -> _RawClient:
    return _RawClient(cache._state.outage, url=cache._state.url, **cache._state.client_options, **options)


def tolerant[Backend: "RedisExtras", **Arguments, Result](
    method: Callable[Concatenate[Backend, Arguments], Result],
) -> Callable[Concatenate[Backend, Arguments], Result]:
    """With IGNORE_EXCEPTIONS, the method returns None during an outage."""

    @functools.wraps(method)
    def call(self: Backend, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        try:
            return method(self, *args, **kwargs)
        except (*UNREACHED, OutcomeUnknown) as error:
            if not (self._ignores_exceptions and is_outage(error)):
                join_redis_py(error)
                raise
            self._cache._state.warn("the cache cannot be reached, and IGNORE_EXCEPTIONS is set", error)
            return cast(Result, None)

    return call


def _seconds(timeout: Any, per_second: int = 1) -> Any:
    if isinstance(timeout, timedelta):
        return timeout.total_seconds()
    return timeout / per_second if isinstance(timeout, int | float) else timeout


def _seconds_until(when: datetime | float, per_second: int = 1) -> float:
    return (when.timestamp() if isinstance(when, datetime) else when / per_second) - time.time()


class _MadeKey(str):
    """As in django-redis, the backend adds no second prefix to it."""


class _Client:
    def __init__(self, backend: "RedisExtras") -> None:
        self._backend = backend

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def make_key(self, key: Any, version: int | None = None, prefix: str | None = None) -> str:
        backend = self._backend
        parts = (
            backend.key_prefix if prefix is None else prefix,
            backend.version if version is None else version,
        )
        return key if type(key) is _MadeKey else _MadeKey(backend.key_func(key, *parts))


class RedisExtras(BaseCache):  # type: ignore[misc]
    def __init__(self, params: Mapping[str, Any]) -> None:
        super().__init__(params)
        default = settings.configured and getattr(settings, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False)
        self._params = params
        _check_alias(params)
        self._ignores_exceptions = params.get("OPTIONS", {}).get("IGNORE_EXCEPTIONS", default)

    @property
    def _cache(self) -> BackendCache:
        raise NotImplementedError

    @functools.cached_property
    def client(self) -> "_Client":
        """The methods of django-redis' client."""
        return _Client(self)

    def make_key(self, key: Any, version: int | None = None) -> Any:
        if type(key) is _MadeKey:
            return str(key)
        return self.key_func(key, self.key_prefix, self.version if version is None else version)

    def get_client(self, write: bool = True, tried: object = None) -> Client[Any]:
        """Return a client with redis-py's methods. Its keys and values are not prefixed or encoded."""
        options = self._params.get("OPTIONS", {})
        factory = getattr(settings, "DJANGO_REDIS_CONNECTION_FACTORY", None)
        if factory and not options.get("CONNECTION_FACTORY"):
            _check_class("DJANGO_REDIS_CONNECTION_FACTORY", factory)
        pool = options.get("CONNECTION_POOL_KWARGS", {})
        return _raw_client(
            self._cache, db=int(pool.get("db", 0)), decode_responses=bool(pool.get("decode_responses"))
        )

    def _pattern(self, pattern: str, version: int | None, prefix: str | None = None) -> str:
        if type(pattern) is _MadeKey:
            return pattern
        parts = self.key_prefix if prefix is None else prefix, self.version if version is None else version
        return str(self.key_func(pattern, *(escaped(str(part).encode()).decode() for part in parts)))

    @tolerant
    def delete_pattern(
        self, pattern: str, version: int | None = None, prefix: str | None = None, itersize: int | None = None
    ) -> int:
        """Delete the keys that match a Redis glob pattern, and return their number."""
        return self._cache.delete_matching(self._pattern(pattern, version, prefix))

    def iter_keys(
        self, search: str, itersize: int | None = None, version: int | None = None
    ) -> Iterator[str]:
        """Iterate over the keys that match a Redis glob pattern."""
        before, _, after = self.make_key("\0", version).partition("\0")
        reverse = self._params.get("REVERSE_KEY_FUNCTION")
        for name in self._cache.keys(self._pattern(search, version)):
            yield get_key_func(reverse)(name) if reverse else name.removeprefix(before).removesuffix(after)

    @tolerant
    def keys(self, search: str, version: int | None = None) -> list[str]:
        """Return the keys that match a Redis glob pattern."""
        return list(dict.fromkeys(self.iter_keys(search, version=version)))

    @tolerant
    def pttl(self, key: Any, version: int | None = None) -> int | None:
        """Return the milliseconds until the key expires: None if it never does, and 0 if it is missing."""
        left_s = self._cache.ttl(self.make_and_validate_key(key, version)) or 0
        return None if left_s == math.inf else round(left_s * 1000)

    def ttl(self, key: Any, version: int | None = None) -> int | None:
        """Like `pttl`, in seconds."""
        return None if (left_ms := self.pttl(key, version)) is None else (left_ms + 500) // 1000

    def expire(self, key: Any, timeout: Any, version: int | None = None) -> bool:
        """Set the TTL, in seconds or as a timedelta. Return whether the key exists."""
        return bool(self.touch(key, _seconds(timeout), version))

    def pexpire(self, key: Any, timeout: Any, version: int | None = None) -> bool:
        """Like `expire`, in milliseconds."""
        return self.expire(key, _seconds(timeout, 1000), version)

    def expire_at(self, key: Any, when: datetime | float, version: int | None = None) -> bool:
        """Like `expire`, with a datetime or Unix seconds."""
        return self.expire(key, _seconds_until(when), version)

    def pexpire_at(self, key: Any, when: datetime | float, version: int | None = None) -> bool:
        """Like `expire`, with a datetime or Unix milliseconds."""
        return self.expire(key, _seconds_until(when, 1000), version)

    def persist(self, key: Any, version: int | None = None) -> bool:
        """Remove the key's TTL. Return whether it had one."""
        return bool(self.pttl(key, version) and self.touch(key, None, version))

    def lock(
        self,
        key: Any,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> Lock:
        """Return a lock with the methods of redis-py's, which expires after `timeout` seconds."""
        cache = self._cache
        name = cache._state.name(self.make_and_validate_key(key, version))
        return Lock(cache.lock_client, name, timeout, sleep, blocking, blocking_timeout, thread_local)


def _refuse(kind: type, names: list[str], remedy: str) -> None:
    for name in names:
        setattr(kind, name, _Missing(kind, name, f"shmcache's Django backend has no {name}: {remedy}"))


_refuse(RedisExtras, _RAW_METHODS, f"call it on get_redis_connection(), which does not pickle, or {_KEEP}")
_refuse(
    RedisExtras,
    "encode decode reverse_key make_pattern connect disconnect get_client_with_index".split(),
    _KEEP,
)
_refuse(_RawClient, ["connection_pool", "get_connection_kwargs", "get_encoder"], _KEEP)
