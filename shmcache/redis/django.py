"""Django's Redis backend with shared-memory reads: `"BACKEND": "shmcache.redis.django.RedisCache"`."""

import functools
from typing import Any

from django.core.cache.backends import redis as backend

from . import Redis

__all__ = ["RedisCache"]


class _Client(backend.RedisCacheClient):  # type: ignore[misc]
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # Django asks for a client in every call, and making one takes as long as a round trip.
        self._client = functools.cache(Redis)


class RedisCache(backend.RedisCache):  # type: ignore[misc]
    """`django.core.cache.backends.redis.RedisCache`, with the same options and stored values."""

    def __init__(self, server: Any, params: Any) -> None:
        super().__init__(server, params)
        self._class = _Client
