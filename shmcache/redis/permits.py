"""Keeps a permit on each connection of redis-py, and reads under that of the connection that is next in line.

That connection is idle, so it has the state that the command would find: database, user, protocol.
`socket` is the name of a connection's attribute that changes when it reconnects.
"""

import time
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import redis
from redis.client import EMPTY_RESPONSE, NEVER_DECODE

from .._engine import LOCAL_READS, READER_VERSION, Permit

GREETING: Final = ("CLIENT", "SHM", READER_VERSION)
_RETRY_S: Final = 60.0
"""After a handshake that ended the connection. Some proxies close it at an unknown command."""
_HAS_SETS: Final = redis.VERSION < (5, 1)
"""Its parsers return the sets of RESP3 as `set`, and `Permit` does not."""


class LocalReads(NamedTuple):
    """How reads were answered since their connections were opened."""

    local: int
    """From shared memory."""
    sent: int
    """Tried, and then sent. A connection's first read, which precedes its handshake, is not counted."""
    reason: str
    """Why the last one was sent; empty if none was."""


def _idle(client: Any) -> Sequence[Any]:
    """The client's idle connections, the next one last. A blocking pool has None for those not made yet."""
    if client.connection is not None:
        return (client.connection,)
    pool = client.connection_pool
    if (idle := getattr(pool, "_available_connections", None)) is None:
        idle = getattr(getattr(pool, "pool", None), "queue", None)
    return idle if type(idle) is list else ()


def read(client: Any, socket: str, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """The command's result, or NotImplemented if it must be sent."""
    idle = _idle(client)
    try:
        connection = idle[-1]
        own_socket, permit, decodes = connection._shmcache_permit
        if getattr(connection, socket) is not own_socket:
            return NotImplemented
        reply = permit.read(args, decodes and NEVER_DECODE not in options)
        # Another thread may have taken the connection and changed its state.
        if reply is NotImplemented or idle[-1] is not connection:
            return NotImplemented
    except IndexError, AttributeError:
        return NotImplemented
    # The name is in upper case already, and redis-py's own lookup takes as long as the read.
    if (callback := dict.get(client.response_callbacks, args[0])) is None:
        return reply
    for own in ("keys", NEVER_DECODE, EMPTY_RESPONSE):
        options.pop(own, None)
    return callback(reply, **options)


def is_greeting_due(connection: Any, socket: str, command: Any) -> bool:
    """Whether to make the handshake after this command's reply."""
    own_socket, state = getattr(connection, socket, None), getattr(connection, "_shmcache_permit", None)
    if own_socket is None or (state is not None and state[0] is own_socket):
        return False
    if command not in LOCAL_READS:
        if command.upper() in ("MULTI", b"MULTI"):
            # The handshake would become part of the transaction.
            attach(connection, socket, b"")
        return False
    if time.monotonic() < getattr(connection, "_shmcache_retry_at", 0):
        return False
    connection._shmcache_retry_at = time.monotonic() + _RETRY_S
    return True


def attach(connection: Any, socket: str, line: Any) -> None:
    """Take the reply to the handshake."""
    encoder = connection.encoder
    is_plain = (encoder.encoding, encoder.encoding_errors) == ("utf-8", "strict")
    is_usable = isinstance(line, bytes) and not (_HAS_SETS and str(connection.protocol) == "3")
    permit = Permit(line if is_usable else b"", None if is_plain else encoder)
    connection._shmcache_permit = getattr(connection, socket), permit, bool(encoder.decode_responses)
    connection._shmcache_retry_at = 0


def local_reads(client: Any) -> LocalReads:
    """The sums over the client's idle connections."""
    states = (getattr(connection, "_shmcache_permit", None) for connection in list(_idle(client)))
    stats = [state[1].stats() for state in states if state is not None]
    reasons = [reason for *_, reason in stats if reason] if stats else ["no handshake was made"]
    return LocalReads(
        sum(own[0] for own in stats), sum(own[1] for own in stats), reasons[-1] if reasons else ""
    )
