"""Where a worker's requests come in: lines of the router and of clients on this host, and a ROUTER socket for others that speak ZeroMQ.

The engine answers plain batches on lines by itself (`_engine.Lines`); what comes out here is what needs the worker. A message is
[route ..., header, payload]; the route of a line is its number.
"""

import contextlib
import os
import select
import signal
import socket
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import zmq

from ... import _engine
from ...limits import LINES_MAX, LISTEN_BACKLOG_CONNECTIONS, TICK_MS_DORMANT, WORKER_WAKEUPS_MIN
from ...protocol.connections.socket_files import private_socket
from ...protocol.wire.lines import SCHEME, accept_line, line_endpoint
from ...protocol.wire.needs import ack_level, parse_ack
from ..common.network.sockets import ConnectionCounter, limit_router, listen, send_now
from ..common.paths import bell_path, remove_socket
from ..common.role import raise_descriptor_limit
from ..common.settings import WorkerSettings

Message = list[Any]

_RUNG: Final = select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET
_DESCRIPTORS_KEPT: Final = 256
"""For everything but lines."""
_NOW: Final = int(zmq.NOBLOCK)


class Doors:
    """All that one worker listens at."""

    def __init__(self, owner: _engine.Owner, settings: WorkerSettings, log: Any) -> None:
        self._owner, self._settings, self._log = owner, settings, log
        self._context = zmq.Context(io_threads=1)
        self._router = self._context.socket(zmq.ROUTER)
        limit_router(self._router, settings.message_bytes)
        self._connections = ConnectionCounter(self._router)
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        pause_ms = min(TICK_MS_DORMANT, settings.timeout_ms // WORKER_WAKEUPS_MIN or TICK_MS_DORMANT)
        self.lines = _engine.Lines(settings.message_bytes, pause_ms, settings.epoch, ack_level(parse_ack(settings.ack)))
        self.lines.set_tailer_path(*str(bell_path(settings.folder, settings.instance, "\0")).split("\0"))
        self._lines_max = min(LINES_MAX, raise_descriptor_limit() - _DESCRIPTORS_KEPT)
        self._passed: deque[Message] = deque()
        self._epoll = select.epoll()
        self._heard: dict[int, Callable[[], None]] = {}
        self._is_router_unread = True
        """The socket's descriptor tells of a change once: until the socket was found empty nothing is waited for (see common/network/poller.py)."""
        self._is_routers_turn = False
        self.is_accepting = True
        self.served = 0
        """Messages that were answered without coming out of `next`."""

    def bind(self) -> None:
        """Listen at the shard's endpoints; a dead predecessor's socket files are replaced."""
        endpoint, gid = self._settings.endpoint, self._settings.gid
        listen(self._router, endpoint, gid)
        path = Path(line_endpoint(endpoint).removeprefix(SCHEME))
        remove_socket(str(path))
        with private_socket(path, gid):
            self._listener.bind(str(path))
        self._listener.listen(LISTEN_BACKLOG_CONNECTIONS)
        self.watch(self._listener.fileno(), self._accept)
        self.watch(self._router.fileno(), self._on_router)
        self.watch(self._connections.fileno(), self._connections.update)

    def hear_signals(self) -> None:
        """Have `next` return after a signal, so that its handler runs."""
        reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(writing, warn_on_full_buffer=False)

        def heard() -> None:
            os.read(reading, select.PIPE_BUF)

        self.watch(reading, heard)

    def stay_until(self, path: str | None) -> bool:
        """See `_engine.Lines.stays_until`. False if the engine does not stay."""
        self.lines.stays_until = path
        return path is not None

    @property
    def is_staying(self) -> bool:
        """False once the engine has found the path of `stay_until`."""
        return self.lines.stays_until is not None

    def watch(self, fd: int, heard: Callable[[], None]) -> None:
        """Have `next` return, after `heard`, also when this descriptor becomes readable."""
        self._heard[fd] = heard
        self._epoll.register(fd, select.EPOLLIN)

    def unwatch(self, fd: int) -> None:
        """Forget a descriptor, before it is closed."""
        del self._heard[fd]
        self._epoll.unregister(fd)

    def _on_router(self) -> None:
        self._is_router_unread = True

    def _accept(self) -> None:
        try:
            accepted = accept_line(self._listener, self.lines, self._lines_max)
        except (OSError, _engine.EngineError) as error:
            self._log.warning("cannot open a client's shared-memory channel", reason=str(error))
            # Whoever waits there would wake this process again at once: `update` looks again.
            self._epoll.modify(self._listener.fileno(), 0)
            self.is_accepting = False
            return
        if accepted is not None:
            self._epoll.register(accepted, _RUNG)

    @property
    def connections(self) -> int:
        """Clients that are connected, by whichever way."""
        return self._connections.count + len(self.lines)

    def update(self) -> None:
        """Take note of connections that came and went. To be called now and then."""
        self._connections.update()
        if not self.is_accepting:
            self._epoll.modify(self._listener.fileno(), select.EPOLLIN)
            self.is_accepting = True

    def next(self, wait_ms: int, mode: int) -> Message | None:
        """A message that the worker has to answer; None after others were answered, something was heard, or nothing came for so long.

        `mode`: what the engine may do by itself, see `_engine.Lines.serve`.
        """
        while True:
            if self._passed:
                return self._turn_about()
            may_wait = not self._is_router_unread
            passed, served, others = self.lines.serve(self._owner, mode, self._epoll.fileno(), wait_ms if may_wait else 0)
            self.served += served
            self.flush()
            self._passed.extend(map(list, passed))
            for fd in others:
                if (heard := self._heard.get(fd)) is not None:
                    heard()
            if passed and mode != _engine.LINES_HELD and self._owner.prepared:
                # A coordinator has left a part prepared. The first message says so, and nothing may overtake it.
                return self._passed.popleft()
            if passed:
                continue
            if (message := self._from_router()) is not None:
                return message
            if may_wait or served or others:
                return None

    def _turn_about(self) -> Message:
        """What a line brought, or the socket: neither keeps the other waiting."""
        self._is_routers_turn = not self._is_routers_turn
        message = self._from_router() if self._is_routers_turn else None
        return self._passed.popleft() if message is None else message

    def _from_router(self) -> Message | None:
        if self._is_router_unread:
            try:
                return self._router.recv_multipart(_NOW)
            except zmq.Again:
                self._is_router_unread = False
        return None

    def flush(self) -> None:
        """After a call of `lines` that may have written or answered: wake the log's readers, and send the socket's replies."""
        self.lines.wake_tailers(self._owner)
        for message in self.lines.take_outbox():
            self.send(message)

    def send(self, message: Message) -> None:
        """Send a reply. A peer that is gone or does not read loses it; nobody waits for one."""
        route = message[0]
        if type(route) is int:
            return self.lines.reply(route, message[-2], message[-1])
        self._is_router_unread = True
        with contextlib.suppress(zmq.ZMQError):
            send_now(self._router, message)

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening."""
        self._connections.close()
        self._listener.close()
        self._epoll.close()
        self._router.close(linger=1000)
        self._context.term()
        remove_socket(self._settings.endpoint)
        remove_socket(line_endpoint(self._settings.endpoint).removeprefix(SCHEME))
