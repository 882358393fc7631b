"""Keeps the clients of `shmcache.redis` away from servers in an application's isolated tests."""

from ..client.routing.isolation import is_on
from ..errors import ConfigError


def refuse_if_isolated() -> None:
    """redis-py needs a socket, which `memory://` does not have."""
    if is_on():
        raise ConfigError(
            "shmcache_isolate cannot give shmcache.redis.Redis a memory:// cache, and its commands would "
            "reach a running server. In tests, use shmcache.connect(), the Django backend "
            "shmcache.redis.django.RedisCache, or redis.Redis with a server for tests"
        )
