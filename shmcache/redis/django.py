"""Django's Redis backend with shared-memory reads: `"BACKEND": "shmcache.redis.django.RedisCache"`."""

import functools
import hashlib
from typing import Any

from django.core.cache.backends import redis as backend

from ..client.routing import isolation
from . import Redis

__all__ = ["RedisCache"]


@functools.cache
def _in_memory(location: str) -> Any:
    """The client for isolated tests. It has redis-py's methods."""
    from ..client.blocking import connect

    return connect(f"memory://{hashlib.sha256(location.encode()).hexdigest()[:16]}")


class _Client(backend.RedisCacheClient):  # type: ignore[misc]
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # Django asks for a client in every call, and making one takes as long as a round trip.
        self._client = functools.cache(Redis)

    def get_client(self, key: Any = None, *, write: bool = False) -> Any:
        if isolation.is_on():
            return _in_memory(f"{self._servers[0]} {self._pool_options.get('db')}")
        return super().get_client(key, write=write)


class RedisCache(backend.RedisCache):  # type: ignore[misc]
    """`django.core.cache.backends.redis.RedisCache`, with the same options and stored values."""

    def __init__(self, server: Any, params: Any) -> None:
        super().__init__(server, params)
        self._class = _Client
