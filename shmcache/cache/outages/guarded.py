"""Clients that do not wait for an outage twice, for rate limits and for the locks of Django's backend."""

import time
from collections.abc import Coroutine
from typing import Any

from ...client import aio
from ...client.blocking import Client
from ...client.core import NOT_READ
from ...client.requests.arguments import Key, plain
from ...client.transport.turns import end_turn, is_turn_over
from ..background import run
from ..state import uncounted
from .cache_client import CacheClient, check_pipeline, first_key, keys_at_server
from .outage import UNREACHED, Outage


class GuardedClient(CacheClient):
    """It also notices outages by itself."""

    def __init__(self, outage: Outage | None = None, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._outage = outage or Outage(Client(**arguments))

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        began = time.monotonic()
        try:
            return super()._run(args, timeout)
        except UNREACHED as error:
            run(self._outage.note(self, error, began, [first_key(args)]))
            raise

    def _open_steps(self, timeout: float | None = None) -> Any:
        self._check()
        return super()._open_steps(timeout)


class LockClient(GuardedClient):
    """The reads of a lock are neither hits nor misses."""

    def get(self, name: Key, *, timeout: float | None = None) -> Any:
        return self._run(("GET", name), timeout)

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        return super()._run(uncounted(args), timeout)


class _AsyncCachePipeline(aio.Pipeline):
    _client: AsyncCacheClient

    async def execute(self, raise_on_error: bool = True, *, timeout: float | None = None) -> list[Any]:
        if (outage := self._client._outage).down is not None:
            await outage.revisit(keys := keys_at_server(self), self._client)
            check_pipeline(self, outage, keys)
        return await super().execute(raise_on_error, timeout=timeout)


class AsyncCacheClient(aio.Client[bytes]):
    """As `CacheClient`."""

    _outage: Outage

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Coroutine[Any, Any, Any]:
        return (self._run_async if self._outage.down is None else self._run_in_outage)(args, timeout)

    def pipeline(self, transaction: bool = False, shard_hint: None = None) -> aio.Pipeline:
        return _AsyncCachePipeline(self, transaction)

    async def _run_in_outage(self, args: tuple[Any, ...], timeout: float | None) -> Any:
        if is_turn_over():
            await end_turn()
        if (result := self._read_now(plain(args))) is not NOT_READ:
            return result
        await self._outage.revisit([first_key(args)], self)
        self._outage.check(first_key(args))
        return await self._run_async(args, timeout)


class AsyncGuardedClient(AsyncCacheClient):
    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._outage = Outage(Client(**arguments))

    async def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        began = time.monotonic()
        try:
            return await super()._run(args, timeout)
        except UNREACHED as error:
            await self._outage.note(self, error, began, [first_key(args)])
            raise
