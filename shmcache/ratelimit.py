"""Importing this module adds `shm://` to the `limits` library (docs/guides/rate-limits.md).

The storages are the library's own Redis storages around our clients.
"""

from typing import Any, Final
from urllib.parse import quote

import limits

try:
    import limits.aio.storage
    import limits.storage
    from limits.aio.storage.redis.redispy import RedispyBridge
except ImportError as error:
    raise ImportError(
        f"shmcache.ratelimit needs limits 5.8 or later, not {limits.__version__}: pip install 'limits>=5.8'"
    ) from error

from .cache.arguments import Seconds, milliseconds
from .cache.fingerprints.functions import fingerprint_of
from .cache.outages.guarded import AsyncGuardedClient, GuardedClient
from .client.routing import isolation
from .client.routing.projects import current_project
from .client.routing.url import MEMORY
from .errors import ConfigError, DataError, ShmcacheError
from .limits import CACHE_BATCH_KEYS, CLIENT_TIMEOUT_S
from .protocol.shm.runs import run_instance
from .protocol.shm.search import limits_instance

__all__ = ["AsyncStorage", "Storage"]

_AUTOMATIC: Final = "shm://"
_FIXED: Final = "/fixed"
"""The library gives fixed and moving windows one key, so hits would fail after a change of strategy."""
_MOVING_WINDOW_HIT: Final = b"""
local hits, now, limit, window, cost = KEYS[1], ARGV[1], tonumber(ARGV[2]), ARGV[3], tonumber(ARGV[4])
local displaced = cost > limit and now or redis.call('LINDEX', hits, limit - cost)
if displaced and tonumber(displaced) >= now - window then return 0 end
local batch, length = {}, 0
for at = 1, math.min(cost, 1000) do batch[at] = now end
for left = cost, 1, -1000 do length = redis.call('LPUSH', hits, unpack(batch, 1, math.min(left, 1000))) end
if length > limit then redis.call('LTRIM', hits, 0, limit - 1) end
redis.call('EXPIRE', hits, window)
return 1
"""
"""It keeps the library's list of times, newest first, but formats no floats and trims only a full list."""


def _automatic_url() -> str:
    """SHMCACHE_URL names a cache, which evicts. It only counts where no real instance may be used."""
    cache_url = isolation.address_of(None, starts=True) or ""
    if cache_url.startswith(f"shm://{isolation.TEST_SERVER}"):
        return cache_url
    return MEMORY + limits_instance() if cache_url.startswith(MEMORY) else _started_url()


def _started_url() -> str:
    return f"shm://{run_instance() or limits_instance()}"


def _settings(
    uri: str, key_prefix: str | None, timeout: Seconds, unknown: dict[str, object]
) -> tuple[str, dict[str, Any]]:
    """The start of all keys, and the arguments of a client. Raises ConfigError."""
    if unknown:
        raise ConfigError(
            f"unknown storage options: {', '.join(unknown)}; use key_prefix, timeout or wrap_exceptions"
        )
    if not isinstance(key_prefix, str | None):
        raise ConfigError(f"key_prefix must be a str, not {type(key_prefix).__name__}")
    try:
        timeout_s = milliseconds(timeout, "timeout", 0.001) / 1000
    except DataError as error:
        raise ConfigError(str(error)) from None
    url = uri.removeprefix("async+").removeprefix("shm+")
    if url.startswith(_AUTOMATIC) and not url.removeprefix(_AUTOMATIC).strip("/"):
        url = _automatic_url()
        key_prefix = key_prefix or fingerprint_of(run_instance() or current_project()).hex()[:12]
    arguments = {"url": url, "timeout": timeout_s, "start": url == _started_url()}
    # Quoted, a prefix is no pattern, no hash tag, and not the start of another prefix.
    return f"limits:{quote(key_prefix or '')}:", arguments


class Storage(limits.storage.RedisStorage):
    """A storage for `limits`, Flask-Limiter and slowapi (docs/guides/rate-limits.md).

    * `uri`: `shm://` for an auto-started instance that never evicts, `shm://NAME` or `shm+tcp://HOST:PORT`.
    * `key_prefix`: storages with the same prefix share their limits. With `shm://`, each project has its own.
    * `timeout`: seconds for one call.
    * `wrap_exceptions`: raise `limits.errors.StorageError` instead of a `ShmcacheError`.
    """

    STORAGE_SCHEME = ["shm", "shm+tcp"]  # noqa: RUF012
    DEPENDENCIES = {}  # noqa: RUF012
    SCRIPT_ACQUIRE_MOVING_WINDOW = _MOVING_WINDOW_HIT
    base_exceptions = ShmcacheError

    def __init__(
        self,
        uri: str = _AUTOMATIC,
        *,
        key_prefix: str | None = None,
        timeout: Seconds = CLIENT_TIMEOUT_S,
        wrap_exceptions: bool = True,
        **unknown: object,
    ) -> None:
        limits.storage.Storage.__init__(self, uri, wrap_exceptions=wrap_exceptions)
        self._prefix, arguments = _settings(uri, key_prefix, timeout, unknown)
        self.storage = GuardedClient(**arguments)
        self.initialize_storage(uri)

    def prefixed_key(self, key: str) -> str:
        return self._prefix + key

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return int(self.storage._run(_increment(self._prefix + key + _FIXED, expiry, amount))[0])

    def get(self, key: str) -> int:
        return super().get(key + _FIXED)

    def get_expiry(self, key: str) -> float:
        return super().get_expiry(key + _FIXED)

    def clear(self, key: str) -> None:
        super().clear(key)
        super().clear(key + _FIXED)

    def reset(self) -> int:
        """The library's script would block all projects, and reach only one set of a cluster."""
        cursor = count = 0
        while True:
            cursor, keys = self.storage.scan(cursor, self._prefix + "*", CACHE_BATCH_KEYS)
            count += self.storage.delete(*keys) if keys else 0
            if not cursor:
                return count


def _increment(name: str, expiry_s: int, amount: int) -> tuple[str | int, ...]:
    """Without SATURATE, a cost that overflows the counter would be admitted for free."""
    return ("INCREX", name, "BYINT", amount, "SATURATE", "EX", expiry_s, "ENX")


class _Bridge(RedispyBridge):
    """The overrides of `Storage`, for asyncio."""

    SCRIPT_ACQUIRE_MOVING_WINDOW = _MOVING_WINDOW_HIT
    base_exceptions = ShmcacheError

    def __init__(self, prefix: str, arguments: dict[str, Any]) -> None:
        self._prefix = prefix
        self.storage = AsyncGuardedClient(**arguments)
        self.register_scripts()

    def get_connection(self, readonly: bool = False) -> Any:
        return self.storage

    def prefixed_key(self, key: str) -> str:
        return self._prefix + key

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return int((await self.storage._run(_increment(self._prefix + key + _FIXED, expiry, amount)))[0])

    async def get(self, key: str) -> int:
        return await super().get(key + _FIXED)

    async def get_expiry(self, key: str) -> float:
        return await super().get_expiry(key + _FIXED)

    async def clear(self, key: str) -> None:
        await super().clear(key)
        await super().clear(key + _FIXED)

    async def lua_reset(self) -> int:
        cursor = count = 0
        while True:
            cursor, keys = await self.storage.scan(cursor, self._prefix + "*", CACHE_BATCH_KEYS)
            count += await self.storage.delete(*keys) if keys else 0
            if not cursor:
                return count


class AsyncStorage(limits.aio.storage.RedisStorage):
    """`Storage` for `limits.aio`, with the same arguments and counters. Its addresses begin with `async+`."""

    STORAGE_SCHEME = ["async+shm", "async+shm+tcp"]  # noqa: RUF012
    DEPENDENCIES = {}  # noqa: RUF012

    def __init__(
        self,
        uri: str = f"async+{_AUTOMATIC}",
        *,
        key_prefix: str | None = None,
        timeout: Seconds = CLIENT_TIMEOUT_S,
        wrap_exceptions: bool = True,
        **unknown: object,
    ) -> None:
        limits.aio.storage.Storage.__init__(self, uri, wrap_exceptions=wrap_exceptions)
        self.bridge = _Bridge(*_settings(uri, key_prefix, timeout, unknown))
