"""A backend for dogpile.cache: `make_region().configure("shmcache")` (docs/guides/backends.md)."""

import logging
from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

from dogpile.cache.api import NO_VALUE, CacheBackend, CachedValue, CacheMutex

from .cache.backend import BackendCache, Mutex, ProjectCache, namespace
from .client.routing.url import OPTIONS

__all__ = ["Backend"]

_ARGUMENTS: Final = {"url", "prefix", "ttl", "start", "when_down", "pickle", "near", "timeout", "ack", "max_staleness", "data_dir", "memory", *OPTIONS}


def _stored(value: Any) -> Any:
    """A CachedValue itself would need pickle. Serializers and proxies pass other types."""
    return tuple(value) if isinstance(value, CachedValue) else (value,)


def _restored(stored: Any) -> Any:
    match stored:
        case (payload, metadata):
            return CachedValue(payload, metadata)
        case (value,):
            return value
    return NO_VALUE


class Backend(CacheBackend):
    """A dogpile.cache backend: `make_region().configure("shmcache")`.

    `arguments` holds the arguments of `shmcache.Cache`.
    """

    def __init__(self, arguments: Mapping[str, Any]) -> None:
        # dogpile.cache requires that a backend accepts arguments of other backends.
        if unknown := arguments.keys() - _ARGUMENTS:
            logging.getLogger("shmcache").warning("shmcache: unknown arguments are ignored: %r", sorted(unknown))
        known = {name: value for name, value in arguments.items() if name in _ARGUMENTS}
        self._cache = BackendCache(**known) if "prefix" in known else ProjectCache(prefix=namespace("dogpile", None), **known)

    def get_mutex(self, key: str) -> CacheMutex:
        # CacheMutex recognizes a class by its methods.
        return cast(CacheMutex, Mutex(self._cache, key))

    def get(self, key: str) -> Any:
        return _restored(self._cache.get(key))

    def get_multi(self, keys: Iterable[str]) -> list[Any]:
        found = self._cache.get_many(wanted := list(keys))
        return [_restored(found.get(key)) for key in wanted]

    def set(self, key: str, value: Any) -> None:
        self._cache.set(key, _stored(value))

    def set_multi(self, mapping: Mapping[str, Any]) -> None:
        self._cache.set_many({key: _stored(value) for key, value in mapping.items()})

    def delete(self, key: str) -> None:
        self._cache.delete(key)

    def delete_multi(self, keys: Iterable[str]) -> None:
        self._cache.delete_many(keys)
