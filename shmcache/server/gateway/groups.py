"""Commands that are one message of their own: transactions, among them those that come whole. No I/O.

Most clients send MULTI, the commands and EXEC in one packet. If these are plain they are packed and answered by the engine as any others are, and
go the long way (`transactions.py`) only if something else comes back than plain replies.
"""

import time
from typing import TYPE_CHECKING, Any, Final, Protocol

from ...client.exchange import batch_bytes
from ...client.session import BATCH_COMMANDS_MAX
from ...errors import ResponseError, ShmcacheError
from ...limits import RESP_TIMEOUT_S
from ...protocol import frames
from .packed import PackedRun, commands_in
from .replies import ENCODERS, OK, QUEUED

if TYPE_CHECKING:
    from .connection import Connection

_MULTI: Final = b"*1\r\n$5\r\nMULTI\r\n"
_EXEC: Final = b"*1\r\n$4\r\nEXEC\r\n"
BEGINNINGS: Final = (_MULTI, _MULTI.lower())
_ENDS: Final = (_EXEC, _EXEC.lower())


class Taker(Protocol):
    """Where the results of some commands go."""

    def take(self, results: list[Any]) -> None: ...


class Group:
    """Commands whose results come together."""

    __slots__ = ("commands", "flags", "sink", "slot", "until")

    def __init__(self, slot: int, commands: list[Any], flags: int, sink: Taker) -> None:
        self.slot, self.commands, self.flags, self.sink = slot, commands, flags, sink
        self.until = time.monotonic() + RESP_TIMEOUT_S
        """As long the shards are asked that it needs."""


def refusal(results: list[Any]) -> ShmcacheError | None:
    """The error of a group that was refused as a whole, or whose outcome is unknown: that is no list of results."""
    is_refused = all(isinstance(result, ShmcacheError) and not isinstance(result, ResponseError) for result in results)
    return results[0] if results and is_refused else None


class PackedGroup(PackedRun):
    """A transaction that came whole, packed."""

    __slots__ = ("begun",)

    def __init__(self, connection: "Connection", slot: int, count: int, writes: bool, body: bytes) -> None:
        super().__init__(connection, slot, count, writes, body)
        self.begun = time.perf_counter_ns()

    def take_cut(self, data: bytes) -> None:
        """The replies to its commands, ready to be sent."""
        self._answer(b"*%d\r\n%b" % (self.count, data), failed=False)

    def group(self) -> Group:
        """The same as the long way has it."""
        return Group(self.slot, commands_in(self.body, self.count), frames.TRANSACTION, self)

    def take(self, results: list[Any]) -> None:
        error = refusal(results)
        self._answer(ENCODERS[self.form](results if error is None else error), failed=error is not None)

    def _answer(self, reply: bytes, *, failed: bool) -> None:
        connection = self.connection
        note = connection.gateway.calls.note
        note("MULTI", 0, failed=False)
        note("EXEC", time.perf_counter_ns() - self.begun, failed=failed)
        data = b"%b%b%b" % (OK, QUEUED * self.count, reply)
        if not connection.answer_only(self, data):
            super().take_cut(data)


def take_transaction(connection: "Connection", data: bytes) -> bool:
    """Send a packet that begins with MULTI to its shard, if it is all of a plain transaction; whether it was."""
    gateway = connection.gateway
    if connection.restricted or connection.watched or not data.endswith(_ENDS) or gateway.attachment_lately(connection.heard) is None:
        return False
    packer = gateway.packer
    assert packer is not None
    plain = data[len(_MULTI) : -len(_EXEC)]
    end, parts, order = packer.pack(plain, 0, connection.resp == 3, False, BATCH_COMMANDS_MAX, batch_bytes(gateway.route), connection.scope)
    if not plain or end < len(plain) or order is not None:
        return False
    shard, slot, count, writes, body = parts[0]
    if writes and (gateway.is_full() or (gateway.node is not None and gateway.node.is_read_only)):
        # It is refused at EXEC, or before.
        return False
    group = PackedGroup(connection, slot, count, writes, body)
    connection.pending.append(group)
    gateway.lanes.add_packed(shard, group, connection.side)
    gateway.commands += count + 2
    connection.owed_bytes += len(data)
    connection.last_read, connection.wrote_last = _EXEC, False
    return True
