"""The client of a cache, whose commands fail at once while the cache knows of an outage."""

from typing import Any

from ...client.blocking import Client
from ...client.core import NOT_READ
from ...client.requests.arguments import plain
from ...protocol.commands import SINGLE_KEY
from ..background import run
from .outage import Outage


def first_key(args: tuple[Any, ...]) -> bytes | None:
    keys = args[3:4] if args[0] == "EVALSHA" else args[1:2] if args[0] in SINGLE_KEY else ()
    return next((key if isinstance(key, bytes) else str(key).encode() for key in keys), None)


class CacheClient(Client[bytes]):
    """Pipelines are not refused, because the probes that end an outage are pipelines."""

    _outage: Outage

    def _check(self, key: bytes | None = None) -> None:
        run(self._outage.revisit([key]))
        self._outage.check(key)

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        if self._outage.down is not None:
            # Shared memory needs no worker.
            if (result := self._read_now(plain(args))) is not NOT_READ:
                return result
            self._check(first_key(args))
        return Client._run(self, args, timeout)
