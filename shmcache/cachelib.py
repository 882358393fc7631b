"""A backend for cachelib: `ShmCache()` (docs/guides/backends.md)."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from cachelib import BaseCache

from .cache.backend import BackendCache, namespace
from .client.routing.url import Url
from .limits import CACHE_TTL_S_MAX

__all__ = ["ShmCache"]

Timeout = int | timedelta | None


class ShmCache(BaseCache):
    """A cachelib cache. `url` and further keyword arguments are those of `shmcache.Cache`.

    A timeout of 0 means no expiry.
    """

    serializer: Any = None
    """One of cachelib's, in place of shmcache's own encoding. Its output is not sealed."""

    def __init__(
        self,
        url: Url | None = None,
        default_timeout: int | timedelta = 300,
        key_prefix: str | None = None,
        ignore_delete_many_errors: bool = True,
        **options: Any,
    ) -> None:
        super().__init__(default_timeout)
        self.ignore_delete_many_errors = ignore_delete_many_errors
        options.setdefault("prefix", namespace("cachelib", key_prefix))
        self._configured = BackendCache(url, **options)

    @property
    def _cache(self) -> BackendCache:
        return self._configured

    def _ttl(self, timeout: Timeout) -> float | None:
        seconds = self._normalize_timeout(timeout)
        return None if seconds == 0 else min(max(seconds, 0), CACHE_TTL_S_MAX)

    def _dumped(self, values: Mapping[str, Any]) -> Mapping[str, Any]:
        """Without those that the serializer refuses. Integers stay plain, for `inc`."""
        if self.serializer is None:
            return values
        dumped = {key: value if type(value) is int else self.serializer.dumps(value) for key, value in values.items()}
        return {key: data for key, data in dumped.items() if data is not None}

    def _loaded(self, stored: Any) -> Any:
        is_dumped = self.serializer is not None and isinstance(stored, bytes | str)
        return self.serializer.loads(stored) if is_dumped else stored

    def get(self, key: str) -> Any:
        return self._loaded(self._cache.get(key))

    def get_many(self, *keys: str) -> list[Any]:
        found = self._cache.get_many(keys)
        return [self._loaded(found.get(key)) for key in keys]

    def has(self, key: str) -> bool:
        return key in self._cache

    def set(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        values = self._dumped({key: value})
        return key in values and self._cache.store_one(key, values[key], self._ttl(timeout))

    def set_many(self, mapping: Mapping[str, Any], timeout: Timeout = None) -> list[Any]:
        values = self._dumped(mapping)
        dropped = self._cache.store(values, self._ttl(timeout))
        return [key for key in values if key not in dropped]

    def add(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        values = self._dumped({key: value})
        return key in values and self._cache.store_new(key, values[key], self._ttl(timeout))

    def inc(self, key: str, delta: int = 1) -> int:
        return self._cache.incr(key, delta)

    def dec(self, key: str, delta: int = 1) -> int:
        return self._cache.incr(key, -delta)

    def delete(self, key: str) -> bool:
        return self._cache.delete(key)

    def delete_many(self, *keys: str) -> list[Any]:
        """A missing key counts as deleted."""
        self._cache.delete_many(keys)
        return list(keys)

    def clear(self) -> bool:
        self._cache.clear()
        return True
