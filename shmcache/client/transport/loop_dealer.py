"""A DEALER of libzmq in an asyncio loop, shared by all tasks: for CURVE, and for probes of cluster nodes.

The socket's descriptor is edge-triggered, so every look at the socket and every send must be followed by
taking all that is there.
"""

import asyncio
import math
from typing import Any

import zmq

from ..._engine import Line, LinePool
from ...protocol.connections import libzmq
from ..routing.access import Access
from ..routing.endpoints import PROBE, REFUSED, unmarked
from ..routing.exchange import refusal_of
from .loop_inbox import Inbox, deliver
from .sockets import MORE_NOW, close_dealer, open_dealer

_READABLE, _NOW = int(zmq.POLLIN), int(zmq.DONTWAIT)
"""As int: combining pyzmq's enums takes a microsecond."""


class LoopDealer:
    """One DEALER in one loop, and who waits for which reply."""

    def __init__(
        self, endpoint: str, loop: asyncio.AbstractEventLoop, access: Access | None, pool: LinePool
    ) -> None:
        """`pool` lends the socket to the dispatcher while it is connected."""
        self.socket, self.watch = open_dealer(endpoint, access)
        self._pool = pool
        self._line = (
            Line.of_dealer(self.socket.underlying, self.socket, math.inf) if libzmq.is_native() else None
        )
        self.use = unmarked(endpoint)[1]
        self.waiting: dict[int, Inbox] = {}
        self.refused = False
        """Dead for good: whoever begins a call needs a new one."""
        self._loop = loop
        if self.watch is not None:
            loop.add_reader(self.watch.fd, self._look)
        self._fd = self.socket.fileno()
        loop.add_reader(self._fd, self.drain)

    def send(self, request_id: int, header: bytes, payload: bytes, inbox: Any) -> bool:
        if self.watch is not None and not self.watch.is_connected:
            self._look()
            # The refusal may have come before this request, and the dead socket may still accept it.
            if self._report_refusal(request_id, inbox):
                self.waiting[request_id] = inbox
                return True
            if not self.watch.is_connected:
                self.socket.follow()
        try:
            self.socket.send(header, MORE_NOW)
            self.socket.send(payload)
        except zmq.Again:
            if self.watch is not None:
                self._look()
            self.drain()
            return False
        self.expect(request_id, inbox)
        self.drain()
        self._pool.take()
        if self._line is not None and (self.watch is None or self.watch.is_connected):
            self._pool.give(self._line)
        return True

    def expect(self, request_id: int, inbox: Any) -> None:
        self.waiting[request_id] = inbox

    def drain(self) -> None:
        if (line := self._line) is not None:
            for found in line.take_replies(True)[0]:
                deliver(self.waiting, *found)
            return
        while not self.socket.closed and self.socket.get(zmq.EVENTS) & _READABLE:  # type: ignore[operator]
            try:
                frames = self.socket.recv_multipart(_NOW)
            except zmq.Again:
                return
            if len(frames) == 2:
                deliver(self.waiting, *frames)

    def _look(self) -> None:
        assert self.watch is not None
        if self.watch.refusal() is not None and not self.refused:
            self.refused = True
            for request_id, inbox in self.waiting.items():
                self._report_refusal(request_id, inbox)
        if not self.watch.is_connected:
            self._pool.take()

    def _report_refusal(self, request_id: int, inbox: Inbox) -> bool:
        """End a request if the server refuses the connection, unless a write may have got through."""
        assert self.watch is not None
        if not self.refused or (refusal := self.watch.refusal()) is None:
            return False
        if self.use == PROBE:
            inbox.put(refusal_of(request_id, REFUSED, str(refusal)))
        elif self.watch.connected_once:
            return False
        else:
            inbox.refuse(refusal)
        return True

    def close(self) -> None:
        self._pool.take()
        line, self._line = self._line, None
        if line is not None:
            line.part()
        if not self._loop.is_closed():
            self._loop.remove_reader(self._fd)
            if self.watch is not None:
                self._loop.remove_reader(self.watch.fd)
        close_dealer(self.socket, self.watch)
