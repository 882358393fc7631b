"""The client of a cache, whose commands fail at once while the cache knows of an outage."""

from typing import Any

from ...client.blocking import Client, Pipeline
from ...client.core import NOT_READ
from ...client.pipeline import PipelineCore
from ...client.requests.arguments import all_plain, plain
from ...protocol.commands import SINGLE_KEY
from ..background import run
from .outage import Outage


def first_key(args: tuple[Any, ...]) -> bytes | None:
    keys = args[3:4] if args[0] == "EVALSHA" else args[1:2] if args[0] in SINGLE_KEY else ()
    return next((key if isinstance(key, bytes) else str(key).encode() for key in keys), None)


def keys_at_server(pipeline: PipelineCore) -> list[bytes | None]:
    """The first key of each queued command; none if shared memory answers them all."""
    commands = all_plain(pipeline._commands)
    is_local = not pipeline._stamps and pipeline._read_now(commands, {command[0] for command in commands})
    return [] if is_local else list(map(first_key, commands))


def check_pipeline(pipeline: PipelineCore, outage: Outage, keys: list[bytes | None]) -> None:
    """Raise Unavailable, and execute nothing, if one of the keys is at a shard that is down."""
    if error := next(filter(None, map(outage.error_for, keys)), None):
        pipeline.reset()
        raise error


class CachePipeline(Pipeline):
    _client: CacheClient

    def execute(self, raise_on_error: bool = True, *, timeout: float | None = None) -> list[Any]:
        if (outage := self._client._outage).down is not None:
            run(outage.revisit(keys := keys_at_server(self)))
            check_pipeline(self, outage, keys)
        return super().execute(raise_on_error, timeout=timeout)


class CacheClient(Client[bytes]):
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

    def pipeline(self, transaction: bool = False, shard_hint: None = None) -> Pipeline:
        return CachePipeline(self, transaction)
