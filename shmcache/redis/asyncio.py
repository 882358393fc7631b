"""`redis.asyncio` with shared-memory reads: `from shmcache.redis.asyncio import Redis`."""

import contextlib
from typing import TYPE_CHECKING, Any

import redis.asyncio

from .._engine import LOCAL_READS
from ..client.transport.turns import end_turn, is_turn_over
from .isolation import refuse_if_isolated
from .permits import GREETING, LocalReads, attach, is_greeting_due, local_reads, read

__all__ = ["LocalReads", "Redis", "from_url"]


class Redis(redis.asyncio.Redis):
    """`redis.asyncio.Redis`, which answers reads from shared memory if the server is a local shmcache."""

    async def execute_command(self, *args: Any, **options: Any) -> Any:
        # The commands of a single connection run in the order in which its tasks have asked.
        if args[0] in LOCAL_READS and not self._single_conn_lock.locked():
            reply = read(self, "_writer", args, options)
            if reply is not NotImplemented:
                if is_turn_over():
                    await end_turn()
                return await reply if hasattr(reply, "__await__") else reply
        refuse_if_isolated()
        return await super().execute_command(*args, **options)  # type: ignore[no-untyped-call]

    async def _send_command_parse_response(
        self, conn: Any, command_name: Any, *args: Any, **options: Any
    ) -> Any:
        reply = await super()._send_command_parse_response(conn, command_name, *args, **options)  # type: ignore[no-untyped-call]
        if is_greeting_due(conn, "_writer", command_name):
            # redis-py disconnects after any other error.
            with contextlib.suppress(redis.RedisError):
                try:
                    await conn.send_command(*GREETING, check_health=False)
                    line = await conn.read_response(disable_decoding=True)
                except redis.ResponseError:
                    line = b""
                attach(conn, "_writer", line)
        return reply

    # Type checkers keep redis-py's signature.
    if not TYPE_CHECKING:

        def pipeline(self, *args, **kwargs):
            refuse_if_isolated()
            return super().pipeline(*args, **kwargs)

    def local_reads(self) -> LocalReads:
        """How the reads of the pool's idle connections were answered."""
        return local_reads(self)


def from_url(url: str, **kwargs: Any) -> Redis:
    """As `redis.asyncio.from_url`."""
    client: Any = Redis.from_url(url, **kwargs)
    return client  # type: ignore[no-any-return]
