"""The control connection to another instance's hub.

That hub is found through its router, and looked up again when it stops answering.
"""

import time
from functools import partial
from typing import Any

import zmq

from ...errors import ConfigError, ProtocolError
from ...limits import CHANNEL_LINK_LOST_S, CHANNEL_LINK_S, HIGH_WATER_MESSAGES
from ...protocol.connections.families import connect
from ...protocol.connections.host_addresses import Unresolved
from ...protocol.connections.security import Security
from ...protocol.wire import codec, frames
from ...protocol.wire.channels import seen_from
from ..common.poller import Selector

Socket = zmq.Socket[bytes]
_UNUSABLE = (zmq.ZMQError, ConfigError, Unresolved)


class HubConnection:
    _PEER = "the upstream hub"
    """For log messages."""
    _CONNECTED = "connected to an upstream hub"

    def __init__(
        self,
        context: "zmq.Context[Socket]",
        selector: Selector,
        security: Security,
        message_bytes: int,
        log: Any,
    ) -> None:
        self._context, self._selector, self._security, self._log = context, selector, security, log
        self._message_bytes = message_bytes
        self.endpoints: list[str] = []
        self._turn = 0
        self._router: Socket | None = None
        self._control: Socket | None = None
        self._asked_at = self._heard_at = 0.0
        self.up = False
        self.unforwarded = self.forwarded = 0

    def set_routers(self, endpoints: list[str]) -> None:
        """Connect to the instance behind these routers (one is used), or to none."""
        if endpoints != self.endpoints:
            self._drop()
            self.endpoints, self._turn, self._asked_at = list(endpoints), 0, 0.0

    def figures(self) -> dict[str, Any]:
        return {
            "endpoints": self.endpoints,
            "up": self.up,
            "forwarded": self.forwarded,
            "unforwarded": self.unforwarded,
        }

    def tick(self, now: float) -> None:
        """Ask the router for the hub, or the hub whether it is still there."""
        if not self.endpoints or now - self._asked_at < CHANNEL_LINK_S:
            return
        self._asked_at = now
        if self._control is not None:
            if not self._is_lost(now):
                self._call(self._control, "ping")
                return
            self._log.warning(f"lost the connection to {self._PEER}", endpoint=self.endpoints[self._turn])
            self._drop()
        if self._router is not None:
            self._close(self._router)
            self._turn = (self._turn + 1) % len(self.endpoints)
        endpoint = self.endpoints[self._turn]
        try:
            self._router = self._open(zmq.DEALER, endpoint)
        except _UNUSABLE as error:
            self._router = None
            self._log.warning(f"cannot connect to {self._PEER}", endpoint=endpoint, reason=str(error))
            return
        self._call(self._router, "channels", wait=True)

    def _is_lost(self, now: float) -> bool:
        return now - self._heard_at > CHANNEL_LINK_LOST_S

    def _received(self, socket: Socket, message: list[bytes]) -> None:
        if socket is self._router:
            self._found(_result(message))
        elif socket is self._control and (answer := _result(message)) is not None:
            self._heard_at = time.monotonic()
            self._answered(answer)

    def _found(self, answer: Any) -> None:
        match answer:
            case {"endpoints": [str(control), str(messages)]}:
                router = self.endpoints[self._turn]
            case _:
                return
        assert self._router is not None
        self._close(self._router)
        self._router = None
        try:
            self._control = self._open(zmq.DEALER, seen_from(control, router))
            self._opened(seen_from(messages, router))
        except _UNUSABLE as error:
            self._log.warning(
                f"the endpoint of {self._PEER} is unusable", endpoint=control, reason=str(error)
            )
            self._drop()
            return
        self._heard_at = time.monotonic()
        self._call(self._control, "ping", wait=True)

    def _opened(self, messages: str) -> None:
        """The hub was found, and sends its messages at this endpoint."""

    def _answered(self, answer: Any) -> None:
        """The result of a control call. Only that of `ping` is a dict."""
        if isinstance(answer, dict) and not self.up:
            self.up = True
            self._log.info(self._CONNECTED, endpoint=self.endpoints[self._turn])

    def _drop(self) -> None:
        for socket in (self._router, self._control):
            if socket is not None:
                self._close(socket)
        self._router = self._control = None
        self.up = False

    def _open(self, kind: int, endpoint: str) -> Socket:
        socket = self._context.socket(kind)
        socket.linger = 0
        socket.maxmsgsize = 2 * self._message_bytes + (1 << 20)
        socket.rcvhwm = socket.sndhwm = HIGH_WATER_MESSAGES
        socket.reconnect_ivl, socket.reconnect_ivl_max = 50, 1000
        try:
            self._secure(socket, endpoint)
            connect(socket, endpoint)
        except _UNUSABLE:
            socket.close(linger=0)
            raise
        self._selector.add(socket, partial(self._received, socket))
        return socket

    def _secure(self, socket: Socket, endpoint: str) -> None:
        """A hub has its router's key, which may be listed only under the router's name or port."""
        try:
            self._security.client(socket, endpoint)
        except ConfigError:
            if not self._security.client(socket, self.endpoints[self._turn]):
                raise

    def _close(self, socket: Socket) -> None:
        self._selector.remove(socket)
        socket.close(linger=0)

    def _call(self, socket: Socket, call: str, wait: bool = False, **arguments: Any) -> bool:
        """Send a control call. Without `wait`, only while the connection is up."""
        if not wait and not self.up:
            return False
        header = frames.pack_header(flags=frames.CONTROL, request_id=1)
        try:
            socket.send_multipart([header, codec.encode_control(call, arguments)], zmq.NOBLOCK)
        except zmq.Again:
            return False
        self._selector.used(socket)
        return True

    def close(self) -> None:
        self._drop()


def _result(message: list[bytes]) -> Any:
    """The result of a control call; None if it was refused or is malformed."""
    try:
        if len(message) != 2 or frames.unpack_header(message[0]).flags & frames.ERROR:
            return None
        results = codec.decode_results(message[1])
    except ProtocolError:
        return None
    return results[0] if results and not isinstance(results[0], Exception) else None
