"""One client: its requests in, its replies out in their order, whoever answers them."""

import asyncio
import contextlib
import socket
import time
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ..._engine import FastPath, Scope
from ...client.routes import Attachment
from ...client.session import BATCH_COMMANDS_MAX
from ...errors import CommandFailed, ShmcacheError
from ...limits import (
    READ_AGAIN_MS,
    RESP_FAST_PATH_PACKETS,
    RESP_LOGGED_CHARACTERS_MAX,
    RESP_OUTPUT_HIGH_BYTES,
    RESP_PENDING_BYTES_MAX,
    RESP_PENDING_COMMANDS_MAX,
    RESP_READ_AGAIN_S_MAX,
    RESP_STEP_BYTES,
    RESP_STEP_COMMANDS,
    RESP_UNREAD_HIGH_BYTES,
    RESP_UNREAD_LOGIN_BYTES_MAX,
)
from ...protocol.commands import plan, slot_of_key, slots_of_keys
from ...protocol.subcommands import full_name
from ...protocol.waits import wait_at, wait_ms
from . import blocking, busy, databases, leasing, local_reads, monitoring, transactions
from .acl.guard import PROTECTED
from .arguments import address
from .eager import Begun
from .entries import Entry, Part, Parts, Places, Run, out_or_pending
from .groups import BEGINNINGS, take_transaction
from .packed import go_short
from .replies import ENCODERS, NO_REPLY, Encoder, no_reply
from .requests import Command, Requests
from .rows import Row, find, not_subscribed, unknown, wrong_arity
from .shapes import SHAPED2, SHAPED3, encoder_for

if TYPE_CHECKING:
    from .gateway import Gateway

_FLUSH_BYTES: Final = 64 * 1024


def _keep_alive(own: socket.socket, seconds: int) -> None:
    """Have TCP ask a client that is silent for so long; three times without an answer, and it is gone. As Redis."""
    own.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in ((socket.TCP_KEEPIDLE, seconds), (socket.TCP_KEEPINTVL, max(1, seconds // 3)), (socket.TCP_KEEPCNT, 3)):
        # The kernel takes no more than this.
        own.setsockopt(socket.IPPROTO_TCP, option, min(value, 32_767))


async def _nothing() -> None:
    """Done when its turn comes."""


class Connection(asyncio.Protocol):
    """Reads, decides, writes. What the commands of one client change is kept here."""

    def __init__(self, gateway: "Gateway") -> None:
        self.gateway = gateway
        self.id = self.side = 0
        """`side`: which of the two lanes to a shard its commands take."""
        self.name = b""
        self.library = {b"LIB-NAME": b"", b"LIB-VER": b""}
        self.resp = 2
        self.database = 0
        self.user = "default"
        self.is_authenticated = False
        self.restricted = True
        """Each command has to be looked at: it has not logged in, or may not do everything."""
        self.peer = self.local = ""
        self.descriptor = -1
        self.created = self.heard = 0.0
        self.last_command = "NULL"
        self.last_read = b""
        self.wrote_last = False
        """The last packet went the short way whole, and began with what goes to the shards; and nothing of the connection has come in the next one's way."""
        self.no_evict = self.no_touch = False
        self.reads_stale = False
        """It has sent READONLY to a cluster node."""
        self.transport: Any = None
        self.requests = Requests()
        self.pending: deque[Entry] = deque()
        self.path: FastPath | None = None
        """Who serves it now, if it is on the fast path."""
        self.packets_needed = self.packets_left = RESP_FAST_PATH_PACKETS
        """Packets before it enters the fast path; how many of them are still to come."""
        self.pushes: list[bytes] = []
        """What came for it while it was there."""
        self.out: list[bytes] = []
        self.backlog: deque[Command] = deque()
        """Commands that were read and are not begun."""
        self.unread: deque[bytes] = deque()
        """What came behind them, as it came."""
        self.unread_bytes = 0
        self.transaction: transactions.Transaction | None = None
        self.tokens: dict[tuple[bytes, int], None] = {}
        """Keys and tokens of its leases, the oldest first."""
        self.watched: Any = None
        self.subscriber: Any = None
        self.tracking: Any = None
        """What it asked for by CLIENT TRACKING."""
        self.is_monitor = False
        self.muted = False
        self.mute_next = 0
        """CLIENT REPLY SKIP: 2 before the command that it concerns, 1 at it."""
        self.careful = False
        """Each command has to be looked at, on the long way."""
        self.may_go_short = False
        self.scope: Scope | None = None
        """What may go the short way, if that is not everything."""
        self.busy = False
        """A command is being carried out that later ones must wait for."""
        self.is_blocked = False
        """That one waits for what others do: as long as it takes."""
        self.awaited: frozenset[bytes] = frozenset()
        """The keys that the last command named which may wait for one."""
        self.task: asyncio.Task[None] | None = None
        self._drained: asyncio.Future[None] | None = None
        self.owed_bytes = 0
        """Of the commands that are with the workers, about."""
        self.is_stalled = False
        """Its client does not read as fast as it is answered."""
        self._unsent_since = 0.0
        """When more than the soft limit began to wait for it."""
        self._is_resting = False
        """It is the others' turn; then it goes on."""
        self._is_disturbed = False
        self._disturbed_since = 0.0
        """When it first met keys that are being written, at the read that comes next."""
        self._is_paused = self.is_closing = False
        self._is_leaving = False
        """See `close_when_idle`."""
        self._has_ended = False
        """The client sends nothing more."""
        self._complaint = ""

    # --- asyncio.Protocol ---------------------------------------------------------------------------
    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.set_write_buffer_limits(high=RESP_OUTPUT_HIGH_BYTES)
        self.created = self.heard = self.gateway.loop.time()
        self.peer, self.local = (address(transport.get_extra_info(name)) for name in ("peername", "sockname"))
        own = transport.get_extra_info("socket")
        if own is not None:
            self.descriptor = own.fileno()
        if own is not None and own.family == socket.AF_UNIX:
            # Whoever connects there has no name.
            self.peer = self.local
        elif own is not None:
            own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.gateway.keepalive_s:
                _keep_alive(own, self.gateway.keepalive_s)
        if not self.gateway.admit(self):
            transport.write(b"-ERR max number of clients reached\r\n")
            transport.close()
            self.is_closing = True
        elif not self.gateway.guard.welcome(self):
            transport.write(PROTECTED)
            transport.close()
            self.is_closing = True

    def connection_lost(self, error: Exception | None) -> None:
        self.is_closing = True
        self.gateway.forget(self)
        leasing.leave_all(self)
        if self.task is not None:
            self.task.cancel()
        if self.subscriber is not None:
            self.subscriber.close()
        self.backlog.clear()
        self._forget_unread()
        self.pending.clear()

    def eof_received(self) -> bool:
        if (not self.pending and not self.busy and not self.has_more) or self.id in self.gateway.blocked:
            # Who waits for a key and is gone must not be served.
            return False
        if self.gateway.node is not None and self.gateway.node.is_holding(self):
            # Its client has timed out, and may send the held write again on another connection.
            return False
        # What it asked for before is still answered.
        self._has_ended, self.wrote_last = True, False
        return True

    def pause_writing(self) -> None:
        self.is_stalled, self.wrote_last = True, False

    def resume_writing(self) -> None:
        self.is_stalled = False
        self._resume()

    def data_received(self, data: bytes) -> None:
        self.gateway.bytes_in += len(data)
        self._receive(data)

    def _receive(self, data: bytes) -> None:
        """Serve bytes that are counted already, here or by the fast path."""
        self.packets_left -= 1
        if self.packets_left < 0 and self.is_resting:
            data = self.requests.joined(data)
            if self.gateway.fast_paths.enter(self, data):
                return
        if self.is_closing or self._complaint:
            return
        self.heard = self.gateway.loop.time()
        if self.backlog or self.unread or self.busy or self.is_stalled or len(data) > RESP_STEP_BYTES or (self.pending and self._awaits_workers):
            return self._take_later(data)
        if self._take(data):
            return
        if self.has_more:
            self._resume()
        else:
            self.flush()

    def _take_later(self, data: bytes) -> None:
        """Lay aside what has come, and go on as far as may be."""
        self.wrote_last = False
        if self.requests.lacks(len(data)):
            # It is all of one large argument.
            self.unread.append(data)
        else:
            self.unread.extend([data[at : at + RESP_STEP_BYTES] for at in range(0, len(data), RESP_STEP_BYTES)])
        self.unread_bytes += len(data)
        if self._is_resting:
            return self.flush()
        self._resume()
        if self.unread_bytes > (RESP_UNREAD_LOGIN_BYTES_MAX if self.requests.is_strict else self.gateway.unread_bytes_max):
            self._give_up("its query buffer is over the limit")

    def _take(self, data: bytes) -> bool:
        """Begin what stands there, the short way as far as that goes; whether that was all, and there is nothing to flush."""
        gateway = self.gateway
        if gateway.guard.turn[0] != gateway.guard.seen:
            gateway.guard.follow()
            if self.is_closing:
                return False
        if gateway.node is not None:
            gateway.node.check()
            if self.is_closing:
                return False
        if self.may_go_short and not (gateway.is_careful or self.is_stalled) and self.requests.is_clean:
            data = self.requests.joined(data)
            if data.startswith(BEGINNINGS) and take_transaction(self, data):
                return True
            rest = go_short(self, data)
            if not rest:
                return True
            if self._is_disturbed or (len(rest) < len(data) and (self.is_stalled or gateway.is_late)):
                self.unread.appendleft(rest)
                self.unread_bytes += len(rest)
                return False
            data = rest
        self.wrote_last = False
        commands, self._complaint = self.requests.feed(data)
        self.owed_bytes += len(data)
        if len(commands) > RESP_STEP_COMMANDS:
            self.backlog.extend(commands)
        elif commands:
            self._run(commands)
        if self.requests.is_strict and not self._complaint:
            self._complaint = self.requests.excess
        if self._complaint:
            self._forget_unread()
        return False

    def reads_again(self, *, is_next: bool) -> bool:
        """Whether a read waits until its keys are written, and is tried again: several owners would answer it, or it and those behind it, at different moments.

        `is_next`: it was not tried before.
        """
        now = self.gateway.loop.time()
        if is_next or not self._disturbed_since:
            self._disturbed_since = now
        self._is_disturbed = self.gateway.slots.shards > 1 and now < self._disturbed_since + RESP_READ_AGAIN_S_MAX
        return self._is_disturbed

    # --- commands -----------------------------------------------------------------------------------
    @property
    def command_name(self) -> str:
        """The last command, as CLIENT LIST shows it."""
        if self.last_read:
            # Taken apart only when somebody asks.
            row = find(self.last_read.split(b"\r\n", 3)[2])
            return row.name.lower() if row is not None else "NULL"
        return self.last_command.lower() if self.last_command != "NULL" else "NULL"

    def _run(self, commands: list[Command]) -> None:
        """Begin all of them, as far as may be; the rest goes to the backlog."""
        gateway = self.gateway
        if gateway.guard.turn[0] != gateway.guard.seen:
            gateway.guard.follow()
        node = gateway.node
        if node is not None:
            node.check()
            if self.is_closing:
                return
        gateway.commands += len(commands)
        attachment = gateway.attachment()
        pending, out, resp = self.pending, self.out, self.resp
        size = 0
        run: list[Any] = []
        encoders: list[Encoder] = []
        at = 0
        try:
            for at, args in enumerate(commands):
                row = find(args[0])
                runs = row is not None and row.runs and not (len(args) > 5 and wait_at(row.name, args))
                if runs and row is not None and row.takes(args) and attachment is not None and not (self.careful or gateway.is_careful):
                    if not row.local or pending or run:
                        # Consecutive ones go together.
                        args[0] = name = row.name  # type: ignore[call-overload]
                        encoders.append(ENCODERS[resp] if name not in (SHAPED3 if resp == 3 else SHAPED2) else encoder_for(resp, name, args))
                        run.append(args)
                        continue
                elif run:
                    self._send_run(run, encoders)
                    run, encoders = [], []
                if gateway.is_careful and row is not None and gateway.holds(self, row, args):
                    self._begin(gateway.wait_as_blocked(row, args), self.encode, quiet=True)
                    return self.backlog.extendleft(reversed(commands[at:]))
                if gateway.is_careful and node is not None and row is not None and node.holds(self, row, args):
                    self._begin(node.hold(self, row, args), self.encode)
                    return self.backlog.extendleft(reversed(commands[at:]))
                if (self.careful or gateway.is_careful) and self._step_carefully(row, args, attachment):
                    if self.busy or self.is_closing:
                        return self.backlog.extendleft(reversed(commands[at + 1 :]))
                elif row is None:
                    out_or_pending(self, unknown(args))
                elif not row.takes(args):
                    out_or_pending(self, gateway.refuses(row, args, wrong_arity(row.name)))
                elif row.handler is not None:
                    self._handle(row, args)
                    resp = self.resp
                    if self.busy or self.is_closing:
                        return self.backlog.extendleft(reversed(commands[at + 1 :]))
                else:
                    args[0] = name = row.name  # type: ignore[call-overload]
                    encode = ENCODERS[resp] if name not in (SHAPED3 if resp == 3 else SHAPED2) else encoder_for(resp, name, args)
                    if self.database:
                        encode = databases.leaving(name, encode)
                    if row.local and not pending and attachment is not None and (not self.database or name not in databases.OF_ALL_KEYS):
                        reply = local_reads.answer(gateway, attachment, args, encode)
                        if reply:
                            out.append(reply)
                            size += len(reply)
                            if size > _FLUSH_BYTES:
                                size = 0
                                self.write()
                                if self._is_held or gateway.is_late:
                                    return self.backlog.extendleft(reversed(commands[at + 1 :]))
                            continue
                        attachment = gateway.attachment()
                    self._send(row, args, encode, attachment)
                    if self.busy:
                        return self.backlog.extendleft(reversed(commands[at + 1 :]))
        except Exception:
            # Our bug, or something that nobody has thought of: it concerns this command only.
            if run:
                self._send_run(run, encoders)
            out_or_pending(self, self._failure(commands[at]))
            return self.backlog.extendleft(reversed(commands[at + 1 :]))
        if run:
            self._send_run(run, encoders)
        self.last_read = b""
        row = find(commands[-1][0]) if type(commands[-1][0]) is bytes else None
        self.last_command = full_name(row.name, commands[-1]) if row is not None else str(commands[-1][0])

    def _send(self, row: Row, args: list[Any], encode: Encoder, attachment: Attachment | None) -> None:
        """To the shard, or shards, that it concerns."""
        gateway = self.gateway
        if self.restricted or self.database or gateway.monitors:
            args = gateway.guard.signed(self, row, args, self.database)
            encode = monitoring.showing(gateway, args, encode)
        if row.name in databases.OF_ALL_KEYS:
            return self._begin(databases.of_whole(gateway, self.database, args), encode)
        if row.name in leasing.NAMES:
            encode = leasing.noting(self, args, encode)
        if len(args) > 5 and wait_ms([args]):
            self.last_command, self.last_read, self.is_blocked = row.name, b"", True
            return self._begin(leasing.wait(self, args), encode)
        if attachment is None:
            # There is no map to go by: wait for the instance first.
            return self._begin(gateway.command_steps(args), encode)
        if row.blocking:
            self.last_command, self.last_read = row.name, b""
            self.is_blocked = True
            return self._begin(blocking.wait(self, row, args), encode)
        slots = gateway.slots
        if row.single:
            return self._send_run([args], [encode])
        entry = Entry(self, encode)
        try:
            planned = plan(args, slots, by_shard=True)
        except ShmcacheError as error:
            return out_or_pending(self, error, encode)
        if planned.is_across:
            # Several shards do it together: nothing else of this client may be under way.
            return self._begin(gateway.command_steps(args), encode)
        self.pending.append(entry)
        parts = Parts(entry, planned)
        for number, part in enumerate(planned.parts):
            gateway.lanes.add(part.shard, part.slot, [part.args], Part(parts, number), self.side)

    def _send_run(self, commands: list[Any], encoders: list[Encoder]) -> None:
        """Consecutive commands with one key each: one entry for all of them, one item for each shard."""
        lanes, slots = self.gateway.lanes, self.gateway.slots
        for begin in range(0, len(commands), BATCH_COMMANDS_MAX):
            piece = commands[begin : begin + BATCH_COMMANDS_MAX]
            run = Run(self, encoders[begin : begin + BATCH_COMMANDS_MAX])
            self.pending.append(run)
            if slots.shards == 1:
                lanes.add(0, slot_of_key(piece[0][1]), piece, run, self.side)
                continue
            of_keys = slots_of_keys([args[1] for args in piece])
            shards = [slots.shard_of[slot] for slot in of_keys]
            for shard in dict.fromkeys(shards):
                places = [place for place, other in enumerate(shards) if other == shard]
                lanes.add(shard, of_keys[places[0]], [piece[place] for place in places], Places(run, places), self.side)

    def _step_carefully(self, row: Row | None, args: Command, attachment: Attachment | None) -> bool:
        """What only holds in some states; whether that was all."""
        gateway = self.gateway
        if self.mute_next:
            self.mute_next -= 1
            self.muted = bool(self.mute_next)
            if not self.mute_next and not self.muted:
                self.refresh()
        if gateway.is_busy:
            # It may have ended since somebody looked.
            gateway.lanes.note_busy()
        if gateway.is_busy and row is not None and row.takes(args) and (error := busy.refusal(self, row, args)) is not None:
            out_or_pending(self, gateway.refuses(row, args, error))
            return True
        if self.restricted and row is not None and row.takes(args):
            error = gateway.guard.stops(self, row, args)
            if error is not None:
                out_or_pending(self, error)
                return True
        if gateway.node is not None and row is not None and (error := gateway.node.admit(self, row, args)) is not None:
            out_or_pending(self, gateway.refuses(row, args, error))
            return True
        if gateway.is_careful and row is not None:
            gateway.note(self, row, args)
        if self.subscriber is not None and self.resp == 2 and self.subscriber.count and (row is None or not row.always):
            out_or_pending(self, not_subscribed(args))
            return True
        database = self.database if self.transaction is None else self.transaction.database
        if database and row is not None and row.takes(args):
            databases.enter(database, row, args)
        if self.transaction is not None and (row is None or not row.at_once or not row.takes(args)):
            out_or_pending(self, transactions.queue(self, row, args))
            return True
        if self.muted and row is not None and row.handler is None and row.takes(args):
            args[0] = row.name  # type: ignore[call-overload]
            self._send(row, args, no_reply, attachment)
            return True
        if self.tracking is not None and row is not None and row.takes(args):
            return bool(self.tracking.step(row, args, attachment))
        return False

    def _handle(self, row: Row, args: list[Any]) -> None:
        self.last_command, self.last_read = full_name(row.name, args), b""
        assert row.handler is not None
        if row.quick is not None and row.quick(self, args):
            return
        begun = time.perf_counter_ns()
        try:
            value = row.handler(self, args)
        except ShmcacheError as error:
            value = error
        if row.is_async:
            return self._begin(value, None)
        self.gateway.calls.note(self.last_command, time.perf_counter_ns() - begun, failed=isinstance(value, ShmcacheError))
        if value is not NO_REPLY:
            out_or_pending(self, value)

    def _begin(self, work: Coroutine[Any, Any, Any], encode: Encoder | None, *, quiet: bool = False) -> None:
        """Carry out something that takes time; later commands wait for it."""
        self.busy = True
        # What it says before its first pause comes behind the replies that are there.
        self.write()
        self.gateway.in_turn(partial(self._start, work, encode, quiet))

    def _start(self, work: Coroutine[Any, Any, Any], encode: Encoder | None, quiet: bool) -> None:
        if self.transport.is_closing():
            # It has gone before its turn came.
            return work.close()
        self.task = self.gateway.loop.create_task(self._carry_out(work if self.pending else Begun(work), encode, quiet))

    async def _carry_out(self, work: Coroutine[Any, Any, Any] | Begun, encode: Encoder | None, quiet: bool) -> None:
        begun = 0
        try:
            while self.pending:
                self._drained = self.gateway.loop.create_future()
                await self._drained
            begun = time.perf_counter_ns()
            value = await work
        except ShmcacheError as error:
            value = error
        except asyncio.CancelledError:
            work.close()
            return
        except Exception:
            value = self._failure([self.last_command.encode()])
        self.busy, self.is_blocked, self.task = False, False, None
        if encode is None:
            # A handler's own; all else is the shards', which count it.
            self.gateway.calls.note(self.last_command, time.perf_counter_ns() - begun, failed=isinstance(value, ShmcacheError))
        if self.is_closing and self.transport.is_closing():
            return
        if value is not NO_REPLY and not quiet:
            out_or_pending(self, value, encode)
        self._resume()

    def _failure(self, args: list[Any]) -> CommandFailed:
        """What a client is told whose command failed in a way that it should not. To be called where that is caught."""
        self.gateway.log.exception("a command failed", command=str(args[0])[:RESP_LOGGED_CHARACTERS_MAX], client=self.peer)
        return CommandFailed("ERR", "internal error; see the server's log")

    # --- replies ------------------------------------------------------------------------------------
    def encode(self, value: Any) -> bytes:
        """In the protocol that the client speaks now."""
        return ENCODERS[self.resp](value)

    def push(self, value: Any) -> None:
        """Send what is no reply to a command."""
        self.push_data(self.encode(value))

    def push_data(self, data: bytes) -> None:
        """The same, encoded."""
        if self.transport.is_closing():
            return
        if self.path is not None:
            # Not between two parts of a reply.
            self.pushes.append(data)
            return self.path.remove(self.id)
        self.transport.write(data)
        self._check_unsent()

    def _check_unsent(self) -> None:
        """Close it if more waits to be read by its client than may."""
        gateway, waiting = self.gateway, self.transport.get_write_buffer_size()
        if waiting <= gateway.unsent_bytes_low:
            self._unsent_since = 0.0
            return
        listens = self.is_monitor or (self.subscriber is not None and self.subscriber.count)
        limit = gateway.unsent_limits["pubsub" if listens else "normal"]
        now = gateway.loop.time()
        if not limit.soft_bytes or waiting <= limit.soft_bytes:
            self._unsent_since = 0.0
        elif not self._unsent_since:
            self._unsent_since = now
        is_over = waiting > min(limit.hard_bytes or waiting, gateway.output_bytes_max)
        if is_over or (self._unsent_since and now - self._unsent_since > limit.seconds):
            gateway.unread += 1
            self._give_up(f"it does not read its {'messages' if listens else 'replies'}")

    def _give_up(self, reason: str) -> None:
        """Close it at once."""
        if not self.transport.is_closing():
            self.gateway.log.warning(f"client closed: {reason}", client=self.peer)
            self.is_closing = True
            self.transport.abort()

    def refresh(self) -> None:
        """After any change of what the short way for commands does not look at."""
        self.wrote_last = False
        if self.path is not None:
            self.path.remove(self.id)
        is_special = bool(
            self.transaction is not None
            or (self.subscriber is not None and self.subscriber.count)
            or self.muted
            or self.mute_next
            or (self.tracking is not None and self.tracking.looks)
        )
        is_limited = self.restricted or self.database != 0
        self.careful = is_special or is_limited
        self.scope = self.gateway.guard.scope(self) if is_limited and not is_special else None
        self.may_go_short = not is_special and (self.scope is not None or not is_limited)

    @property
    def is_resting(self) -> bool:
        """Whether it may enter the fast path: nothing of it is under way, and it gets nothing but replies."""
        return (
            self.may_go_short
            and not (self.pending or self.out or self.busy or self.has_more or self.is_stalled or self._is_paused or self._has_ended)
            and not (self._complaint or self.is_closing or self._is_leaving or self.watched)
            and self.tracking is None
            and self.subscriber is None
            and self.requests.is_clean
            # Replies that the transport still has would be overtaken.
            and not self.transport.get_write_buffer_size()
            and self.transport.get_extra_info("sslcontext") is None
        )

    def come_back(self, unsent: bytes, ask_again: Callable[[], None] | None, rest: bytes) -> None:
        """It has left the fast path: with replies that are not sent, a packet to be asked for again, and what came behind that."""
        self.out.append(unsent)
        if ask_again is not None:
            ask_again()
            # What comes behind waits for its replies.
            self._begin(_nothing(), self.encode, quiet=True)
        self.write()
        pushes, self.pushes = self.pushes, []
        for data in pushes:
            self.push_data(data)
        if self.transport.is_closing():
            return
        self.transport.resume_reading()
        if rest and not self.is_closing:
            self._receive(rest)
        else:
            self.flush()

    def answer_only(self, entry: Entry, data: bytes) -> bool:
        """Send these replies if it is all that this client waits for, which it nearly always is; whether that was so."""
        pending = self.pending
        if (
            len(pending) != 1
            or pending[0] is not entry
            or self.busy or self.has_more or self.out or self.is_stalled or self._is_paused or self._has_ended or self._complaint or self.is_closing or self._is_leaving
        ):  # fmt: skip
            return False
        pending.clear()
        self.owed_bytes = 0
        self.transport.write(data)
        self.gateway.bytes_out += len(data)
        if len(data) > _FLUSH_BYTES:
            self.flush()
        return True

    def deliver(self) -> None:
        """Some of the replies that were waited for are there."""
        pending, out = self.pending, self.out
        if len(pending) == 1 and (pending[0].data is None or self.answer_only(pending[0], pending[0].data)):
            return
        while pending and pending[0].data is not None:
            out.append(pending.popleft().data)  # type: ignore[arg-type]
        if not pending and self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self._resume()

    @property
    def has_more(self) -> bool:
        """Whether something has come that is not begun."""
        return bool(self.backlog or self.unread)

    @property
    def _awaits_workers(self) -> bool:
        """Whether they have as much to do for it as they may. That ends whatever the client does."""
        pending = self.pending
        return len(pending) >= RESP_PENDING_COMMANDS_MAX or (self.owed_bytes > RESP_PENDING_BYTES_MAX and bool(pending))

    @property
    def _is_held(self) -> bool:
        """Whether what has come has to wait.

        A client that does not read is waited for, but not if it has more and more to say: it may begin to read when it has said all.
        """
        return self.busy or self.is_closing or self._awaits_workers or (self.is_stalled and self.unread_bytes <= RESP_PENDING_BYTES_MAX)

    def _resume(self) -> None:
        """Go on with what has come, until it is the next connection's turn."""
        self._is_resting = self._is_disturbed = False
        while self.has_more and not self._is_held:
            if self.backlog:
                self._run([self.backlog.popleft() for _ in range(min(len(self.backlog), RESP_STEP_COMMANDS))])
            else:
                data = self.unread.popleft()
                self.unread_bytes -= len(data)
                self._take(data)
            self.write()
            if self._is_disturbed:
                self._is_resting = True
                loop, pause = self.gateway.loop, READ_AGAIN_MS / 1000
                # Most are written sooner than a clock of milliseconds rings.
                loop.call_later(pause if loop.time() > self._disturbed_since + pause else 0, self._resume)
                break
            self._disturbed_since = 0.0
            if self.gateway.is_late:
                # Also if that was all: there may be more in the socket.
                self._is_resting = True
                self.gateway.loop.call_soon(self._resume)
                break
        self.flush()

    def _forget_unread(self) -> None:
        self.unread.clear()
        self.unread_bytes = 0

    def write(self) -> None:
        """Send the replies that are there."""
        if self.out and not self.transport.is_closing():
            data = self.out[0] if len(self.out) == 1 else b"".join(self.out)
            if self.is_closing or self._is_leaving:
                # The last reply and the end go out together: in between, a pool of connections would take this one for a living one.
                self._cork(1)
            self.transport.write(data)
            self.gateway.bytes_out += len(data)
            self._check_unsent()
        self.out.clear()

    def flush(self) -> None:
        """Write what is there, read on or not, close if it is over."""
        self.write()
        if self.is_closing:
            self.backlog.clear()
            self._forget_unread()
        if not self.pending and not self.busy:
            self.owed_bytes = 0
            if not self.has_more:
                if self._is_leaving and self.transaction is None and self.requests.is_clean and not self.requests.waiting_bytes:
                    self.is_closing = True
                if self._complaint and not self.is_closing:
                    self.transport.write(b"-ERR Protocol error: %b\r\n" % self._complaint.encode())
                    self.is_closing = True
                if (self.is_closing or self._has_ended) and not self.transport.is_closing():
                    self._close()
        # Who waits for others, or does not read, is read from all the same: it may first want to say all.
        wait = self._is_resting or (self.unread_bytes > RESP_UNREAD_HIGH_BYTES and ((self.busy and not self.is_blocked) or self._awaits_workers))
        if wait != self._is_paused and not self.transport.is_closing():
            self._is_paused = wait
            self.wrote_last &= not wait
            (self.transport.pause_reading if wait else self.transport.resume_reading)()

    def end(self) -> None:
        """Its user is gone or has lost rights that it uses: close it when what is written now has been sent."""
        self.is_closing, self.wrote_last = True, False
        if not self.transport.is_closing():
            self.gateway.loop.call_soon(self.transport.close if self.busy else self.flush)

    def close_after_reply(self) -> None:
        """QUIT: what comes after it is not looked at any more."""
        self.is_closing = True

    def close_when_idle(self) -> None:
        """Close it at the first `flush` after all that has arrived is answered, but not within a request or a transaction."""
        self._is_leaving, self.wrote_last = True, False

    def _close(self) -> None:
        """End it behind what is written."""
        self.transport.close()
        if self.transport.get_extra_info("sslcontext") is not None:
            # It stays open until the client has ended its side, too.
            self.gateway.loop.call_later(0.001, self._cork, 0)

    def _cork(self, is_held: int) -> None:
        """Have the kernel keep what does not fill a packet, until the end or until it is told otherwise."""
        own = self.transport.get_extra_info("socket")
        if own is not None:
            with contextlib.suppress(OSError):
                own.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, is_held)
