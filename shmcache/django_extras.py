"""The methods and options that django-redis adds to Django's cache API (docs/guides/backends.md)."""

import functools
import math
import time
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from django.conf import settings
from django.core.cache.backends.base import BaseCache

from .cache.backend import BackendCache
from .cache.outages.marks import escaped
from .cache.outages.outage import UNREACHED, is_outage
from .client.lock import Lock
from .errors import OutcomeUnknown

_Backend = TypeVar("_Backend", bound="RedisExtras")
_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")


def tolerant(
    method: Callable[Concatenate[_Backend, _Arguments], _Result],
) -> Callable[Concatenate[_Backend, _Arguments], _Result]:
    """With IGNORE_EXCEPTIONS, the method returns None during an outage."""

    @functools.wraps(method)
    def call(self: _Backend, /, *args: _Arguments.args, **kwargs: _Arguments.kwargs) -> _Result:
        try:
            return method(self, *args, **kwargs)
        except (*UNREACHED, OutcomeUnknown) as error:
            if not (self._ignores_exceptions and is_outage(error)):
                raise
            self._cache._state.warn("the cache cannot be reached, and IGNORE_EXCEPTIONS is set", error)
            return cast(_Result, None)

    return call


def _seconds(timeout: Any, per_second: int = 1) -> Any:
    if isinstance(timeout, timedelta):
        return timeout.total_seconds()
    return timeout / per_second if isinstance(timeout, int | float) else timeout


def _seconds_until(when: datetime | float, per_second: int = 1) -> float:
    return (when.timestamp() if isinstance(when, datetime) else when / per_second) - time.time()


class RedisExtras(BaseCache):  # type: ignore[misc]
    def __init__(self, params: Mapping[str, Any]) -> None:
        super().__init__(params)
        default = settings.configured and getattr(settings, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False)
        self._ignores_exceptions = params.get("OPTIONS", {}).get("IGNORE_EXCEPTIONS", default)

    @property
    def _cache(self) -> BackendCache:
        raise NotImplementedError

    def _pattern(self, pattern: str, version: int | None, prefix: str | None = None) -> str:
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
        for name in self._cache.keys(self._pattern(search, version)):
            yield name.removeprefix(before).removesuffix(after)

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
