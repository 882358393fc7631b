"""Clients that do not wait for an outage twice, for rate limits and for the locks of Django's backend."""

import time
from collections.abc import Coroutine
from typing import Any

from ...client import aio
from ...client.blocking import Client, Pipeline
from ...client.requests.arguments import Key
from ...client.transport.turns import end_turn, is_turn_over
from ...protocol.commands import SINGLE_KEY
from ..drivers import run
from ..state import uncounted
from .outage import UNREACHED, Outage


def _first_key(args: tuple[Any, ...]) -> bytes | None:
    keys = args[3:4] if args[0] == "EVALSHA" else args[1:2] if args[0] in SINGLE_KEY else ()
    return next((key.encode() if isinstance(key, str) else key for key in keys), None)


class GuardedClient(Client[bytes]):
    def __init__(self, outage: Outage | None = None, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._outage = outage or Outage(Client(**arguments))

    def _check(self, key: bytes | None = None) -> None:
        run(self._outage.revisit([key]))
        self._outage.check(key)

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        if self._outage.down is not None:
            self._check(_first_key(args))
        began = time.monotonic()
        try:
            return super()._run(args, timeout)
        except UNREACHED as error:
            run(self._outage.note(self, error, began, [_first_key(args)]))
            raise

    def _open_steps(self, timeout: float | None = None) -> Any:
        self._check()
        return super()._open_steps(timeout)

    def pipeline(self, transaction: bool = False, shard_hint: None = None) -> Pipeline:
        if transaction:
            self._check()
        return super().pipeline(transaction)


class LockClient(GuardedClient):
    """The reads of a lock are neither hits nor misses."""

    def get(self, name: Key, *, timeout: float | None = None) -> Any:
        return self._run(("GET", name), timeout)

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        return super()._run(uncounted(args), timeout)


class AsyncGuardedClient(aio.Client[bytes]):
    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._outage = Outage(Client(**arguments))

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Coroutine[Any, Any, Any]:
        return self._run_guarded(args, timeout)

    async def _run_guarded(self, args: tuple[Any, ...], timeout: float | None) -> Any:
        if self._outage.down is not None:
            if is_turn_over():
                await end_turn()
            await self._outage.revisit([_first_key(args)], self)
            self._outage.check(_first_key(args))
        began = time.monotonic()
        try:
            return await self._run_async(args, timeout)
        except UNREACHED as error:
            await self._outage.note(self, error, began, [_first_key(args)])
            raise
