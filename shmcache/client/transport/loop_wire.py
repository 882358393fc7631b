"""A plain connection to a router in an asyncio loop, shared by all tasks. It needs no thread of libzmq."""

import asyncio
import select
import time
from typing import Any

from ..._engine import EngineError, Line, LineGone, LinePool, is_interrupt
from ...errors import NotAuthorized
from ...limits import CLIENT_HEARTBEAT_S, CLIENT_HEARTBEATS_MAX, REQUEST_BYTES_SOFT_MAX
from ...protocol.wire.codec import encode_control
from ...protocol.wire.frames import CONTROL, pack_header
from ...protocol.wire.zmtp import Dialing
from ..routing.endpoints import unmarked
from ..routing.exchange import POLL_S
from .loop_inbox import Inbox, deliver, wait_for_reply


class LoopWire:
    """It connects again when it is used after its connection has ended."""

    refused = False

    def __init__(self, endpoint: str, loop: asyncio.AbstractEventLoop, pool: LinePool) -> None:
        """`pool` lends the connection to the dispatcher, unless requests wait for room in it."""
        self._endpoint, self._loop, self._pool = unmarked(endpoint)[0], loop, pool
        self.line: Line | None = None
        self.waiting: dict[int, Inbox] = {}
        self._dialing: Dialing | None = None
        self._connecting: dict[Inbox, None] = {}
        """The calls that wait for the handshake, in order."""
        self._fd = -1
        """The descriptor that the loop watches."""
        self._queued_bytes: int | None = None
        """What was sent since the kernel's buffer became full. None while it is not."""
        self._heartbeat: asyncio.TimerHandle | None = None
        self._silent_intervals = 0
        self._is_owed = False
        """No bytes have moved since the last request."""

    async def connect(self, until: float) -> None:
        """Wait briefly for a connection. Raises NotAuthorized if the router requires CURVE."""
        self._connecting[inbox := Inbox()] = None
        try:
            self._dial()
            if self._dialing is not None:
                await wait_for_reply(inbox, min(until, time.monotonic() + POLL_S))
        finally:
            del self._connecting[inbox]
        if inbox.refusal is not None:
            raise inbox.refusal

    def _dial(self) -> None:
        """Continue the handshake as far as that needs no waiting."""
        self._unwatch()
        try:
            dialing = self._dialing = self._dialing or Dialing(self._endpoint)
            self.line = dialing.line(0)
        except BaseException as error:
            self.close()
            if isinstance(error, NotAuthorized):
                for inbox in self._connecting:
                    inbox.refuse(error)
            elif not isinstance(error, OSError | EngineError) or is_interrupt(error):
                raise
            return
        if self.line is None:
            self._fd, event = dialing.awaited
            (self._loop.add_reader if event == select.POLLIN else self._loop.add_writer)(self._fd, self._dial)
            return
        self._end_dialing()
        self._fd = self.line.fileno()
        self._loop.add_reader(self._fd, self.drain, True)
        self._pool.give(self.line)

    def send(self, request_id: int, header: bytes, payload: bytes, inbox: Any) -> bool:
        if self.line is None or (self._queued_bytes or 0) > REQUEST_BYTES_SOFT_MAX:
            return False
        try:
            self.line.send(header, payload)
        except LineGone:
            self.drain(True)
            self.close()
            return False
        if self._queued_bytes is not None:
            self._queued_bytes += len(header) + len(payload)
        self.expect(request_id, inbox)
        self.drain()
        return True

    def expect(self, request_id: int, inbox: Any) -> None:
        self.waiting[request_id], self._is_owed = inbox, True
        if self._heartbeat is None:
            self._heartbeat = self._loop.call_later(CLIENT_HEARTBEAT_S, self._check_silence)

    def _check_silence(self) -> None:
        """A proxy answers TCP's keepalives, even if it has lost the router."""
        self._heartbeat = None
        if not self._is_owed:
            return
        self._silent_intervals += 1
        if self._silent_intervals > CLIENT_HEARTBEATS_MAX:
            return self.close()
        self._heartbeat = self._loop.call_later(CLIENT_HEARTBEAT_S, self._check_silence)
        if self._silent_intervals == 2:
            self.send(0, pack_header(CONTROL), encode_control("clock", {}), Inbox())
            self.waiting.pop(0, None)

    def drain(self, is_ready: bool = False) -> None:
        """It must follow each send, which may have read replies and left a part of the request."""
        if (line := self.line) is None:
            return
        replies, has_ended = line.take_replies(is_ready)
        if is_ready or replies:
            self._is_owed, self._silent_intervals = False, 0
        for header, payload in replies:
            deliver(self.waiting, header, payload)
        if has_ended:
            self.close()
        elif line.waits_to_write:
            if self._queued_bytes is None:
                self._queued_bytes = 0
                self._pool.take()
                self._loop.add_writer(self._fd, self.drain, True)
        elif self._queued_bytes is not None:
            self._queued_bytes = None
            self._pool.give(line)
            self._loop.remove_writer(self._fd)

    def _unwatch(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0 and not self._loop.is_closed():
            self._loop.remove_reader(fd)
            self._loop.remove_writer(fd)

    def _end_dialing(self) -> None:
        if self._dialing is not None:
            self._dialing.close()
        self._dialing = None
        for inbox in () if self._loop.is_closed() else self._connecting:
            inbox.wake()

    def close(self) -> None:
        self._unwatch()
        self._end_dialing()
        if self.line is not None:
            self._pool.take()
        if self._heartbeat is not None:
            self._heartbeat.cancel()
        self.line = self._queued_bytes = self._heartbeat = None
        self._silent_intervals = 0
