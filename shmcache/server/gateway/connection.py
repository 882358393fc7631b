"""What Python keeps of a client. Its socket, and all that commands with keys need, are the port's."""

import asyncio
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from ..._engine import glob_matches
from ...protocol.wire.channels import CHANNEL, PATTERN, SHARD
from .replies import encode

if TYPE_CHECKING:
    from .commands.tracking_commands import Tracking
    from .gateway import Gateway

_WHEN_IDLE, _AFTER_REPLY, _NOW = range(3)
_KINDS: Final = (CHANNEL, PATTERN, SHARD)


class Totals(NamedTuple):
    """Of all connections. The port keeps them up to date (`census.rs`)."""

    clients: int
    buffer_bytes: int
    subscribed: int
    watching: int
    blocked: int
    tracking: int
    tracked_keys: int
    tracked_items: int
    tracked_prefixes: int
    largest_input_bytes: int
    """In the last second or two, as is the next."""
    largest_output_bytes: int
    watched_keys: int
    awaited_keys: int


class State(NamedTuple):
    """A connection as the port has it at one moment."""

    id: int
    database: int
    idle_s: float
    command: str
    input_bytes: int
    output_bytes: int
    pending: int
    queued: int
    """Commands in its transaction; -1 outside of one."""
    queued_bytes: int
    watched: list[bytes]
    topics: list[list[bytes]]
    """Channels, patterns and shard channels."""
    awaited: list[bytes] | None
    """The keys of its parked command."""
    tracking: tuple[bool, bool | None] | None
    """Whether its redirection is broken, and CLIENT CACHING."""
    library: list[bytes]
    """By CLIENT SETINFO: its name, its version, and its first name, which a wrapper may have replaced."""

    @property
    def subscriptions(self) -> list[tuple[bytes, bytes]]:
        """Kind and name of each."""
        return [(kind, name) for kind, names in zip(_KINDS, self.topics, strict=True) for name in names]

    def matching(self, channel: bytes) -> list[tuple[bytes, bytes]]:
        """The subscriptions that get the messages of an ordinary channel."""
        return [
            (kind, name)
            for kind, name in self.subscriptions
            if (glob_matches(name, channel) if kind == PATTERN else (kind, name) == (CHANNEL, channel))
        ]


class Connection:
    def __init__(self, gateway: "Gateway", id_: int, peer: str, local: str, descriptor: int) -> None:
        self.gateway, self.id = gateway, id_
        self.peer, self.local, self.descriptor = peer, local, descriptor
        self.has_tls = self.is_sentinel = False
        """The kind of port that it came by."""
        self.has_detecting_name = False
        """See `libraries.py`. It stays set, because a wrapper may rename the client later."""
        self.created = gateway.loop.time()
        self.name: bytes = b""
        self.resp = 2
        self.sync_wants: Literal["data", "functions", "stream"] = "data"
        """What REPLCONF has announced for SYNC."""
        self.user: str = "default"
        self.is_authenticated = self.is_monitor = self.no_evict = self.no_touch = False
        self.reads_stale = False
        """It has sent READONLY to a cluster node."""
        self._has_late_writes = False
        self.tracking: Tracking | None = None
        self.tokens: dict[tuple[bytes, int], None] = {}
        """Keys and tokens of its leases, the oldest first."""
        self.is_closing = self.is_closed = self.has_hung_up = False
        self.task: asyncio.Task[None] | None = None
        """It answers what the port has asked. The next five fields are of that command."""
        self.asked_ns = 0
        self.database = 0
        self.queued: list[list[bytes]] | None = None
        """None outside of a transaction. It has the transaction's commands only for EXEC."""
        self.is_in_exec = False
        self.slot: int | None = None
        """With `--resp-cluster`, if the command has keys."""
        self.held_for: object = None
        """The state of a slot move in which it was last held, and the loop's time at which that hold ends."""
        self.held_until = 0.0

    @property
    def state(self) -> State:
        found = self.gateway.states([self.id])
        return found.get(self.id) or State(self.id, 0, 0, "NULL", 0, 0, 0, -1, 0, [], [[], [], []], None, None, [b""] * 3)

    @property
    def mode(self) -> str:
        """As HELLO and INFO name it."""
        return "sentinel" if self.is_sentinel else self.gateway.mode

    def encode(self, value: Any) -> bytes:
        return encode(value, self.resp)

    def push(self, value: Any) -> None:
        """Send what is no reply to a command."""
        self.push_data(self.encode(value))

    def push_data(self, data: bytes) -> None:
        self.gateway.port.push(self.id, data)

    def refresh(self) -> None:
        """Tell the port of a new protocol, user or permissions."""
        guard = self.gateway.guard
        session = self.resp == 3, self.is_monitor, guard.needs_login(self), guard.rights(self)
        self.gateway.port.set_session(self.id, *session)

    def note_late_writes(self, began_at: float) -> None:
        """Before the reply to what began then. While a write of this client may be late, Python gets its reads."""
        late = self.gateway.route.late_writes
        has_any = late.is_pending and (self._has_late_writes or late.latest_at >= began_at)
        if has_any != self._has_late_writes:
            self._has_late_writes = has_any
            self.gateway.port.set_late_writes(self.id, has_any)

    def close_when_idle(self) -> None:
        """Close it once all that has arrived is answered, but not within a request or a transaction."""
        self.gateway.port.close(self.id, _WHEN_IDLE)

    def close_after_reply(self) -> None:
        """No further command begins."""
        self.is_closing = True
        self.gateway.port.close(self.id, _AFTER_REPLY)

    def abort(self) -> None:
        self.is_closing = True
        self.gateway.port.close(self.id, _NOW)
