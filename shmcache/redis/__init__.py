"""redis-py with shared-memory reads: `from shmcache.redis import Redis` (docs/guides/local-reads.md)."""

import contextlib
from typing import TYPE_CHECKING, Any

try:
    import redis
except ImportError as error:
    raise ImportError("shmcache.redis needs redis-py: pip install redis") from error

from .._engine import LOCAL_READS
from .isolation import refuse_if_isolated
from .permits import GREETING, LocalReads, attach, is_greeting_due, local_reads, read

__all__ = ["LocalReads", "Redis", "from_url"]


class Redis(redis.Redis):
    """`redis.Redis`, which answers reads from shared memory if the server is a shmcache on this host."""

    def execute_command(self, *args: Any, **options: Any) -> Any:
        if args[0] in LOCAL_READS and (reply := read(self, "_sock", args, options)) is not NotImplemented:
            return reply
        refuse_if_isolated()
        return super().execute_command(*args, **options)  # type: ignore[no-untyped-call]

    def _send_command_parse_response(self, conn: Any, command_name: Any, *args: Any, **options: Any) -> Any:
        reply = super()._send_command_parse_response(conn, command_name, *args, **options)  # type: ignore[no-untyped-call]
        if is_greeting_due(conn, "_sock", command_name):
            # redis-py disconnects after any other error; for Sentinel, only if it is told to.
            with contextlib.suppress(redis.RedisError):
                try:
                    conn.send_command(*GREETING, check_health=False)
                    line = conn.read_response(disable_decoding=True, disconnect_on_error=True)
                except redis.ResponseError:
                    line = b""
                attach(conn, "_sock", line)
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
    """As `redis.from_url`."""
    client: Any = Redis.from_url(url, **kwargs)
    return client  # type: ignore[no-any-return]
