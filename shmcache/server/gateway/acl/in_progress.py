"""What a client has in progress, as the commands whose permissions it still uses."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from ...._engine import split_database
from ....protocol.wire.channels import CHANNEL, PATTERN, SHARD
from ..rows import find
from .users import User

if TYPE_CHECKING:
    from ..connection import Connection, State

_SUBSCRIBES: Final = {CHANNEL: b"SUBSCRIBE", PATTERN: b"PSUBSCRIBE", SHARD: b"SSUBSCRIBE"}


def has_lost(client: "Connection", former: User, user: User, running: list[list[Any]]) -> bool:
    """Whether the client uses a permission that only `former` has. `running`: its commands in Python."""
    if client.tracking is not None and not user.reads_all_of(former):
        return True
    state = client.state
    if any(not user.allows_channel(name, kind == PATTERN) for kind, name in state.subscriptions):
        return True
    for command in (*running, *_lasting(client, state)):
        args = _as_sent(command)
        row = find(args[0]) if args else None
        # The port adds commands of its own, such as KEYSTAMP, which need no permission.
        if row is not None and row.takes(args) and user.denial(row, args) and not former.denial(row, args):
            return True
    return False


def _lasting(client: "Connection", state: "State") -> Iterator[list[bytes]]:
    yield from ([_SUBSCRIBES[kind], name] for kind, name in state.subscriptions)
    if state.pending:
        yield client.gateway.port.blocking_command(client.id)
    if client.is_monitor:
        yield [b"MONITOR"]
    if client.tracking is not None:
        yield [b"CLIENT", b"TRACKING", b"ON"]
    if client.is_closing and state.command == "SYNC":
        yield [b"SYNC"]


def _as_sent(command: list[Any]) -> list[bytes]:
    """Without the database's prefix of each key, and the map that tells a worker about the caller."""
    words = (word for word in command if not isinstance(word, dict))
    return [split_database(word)[1] if isinstance(word, bytes) else str(word).encode() for word in words]
