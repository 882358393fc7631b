"""The connections of one link: to the upstream's router, to its relay, and to its published logs."""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import zmq

from ...errors import ProtocolError
from ...limits import MESSAGE_BYTES_MAX, PUBLISH_QUEUE_FRAMES
from ...protocol.connections.host_addresses import Unresolved
from ...protocol.wire import codec, frames
from ...protocol.wire.control import read_reply
from ...replication.frames import topic
from ...replication.wires import Listener
from ..common.network.connection import Connection, Network

_NOW: Final = int(zmq.NOBLOCK)
_LATE_LINGER_MS: Final = 2000


class SocketWires:
    """Implements `Wires`. `link` returns the link, or None once the relay has dropped it."""

    def __init__(
        self,
        network: Network,
        address: str,
        link: Callable[[], Listener | None],
        on_request: Callable[[str, dict[str, Any], Callable[[str, dict[str, Any]], None]], None],
    ) -> None:
        self._network, self._link, self._on_request = network, link, on_request
        new = partial(
            Connection, network, maxmsgsize=2 * MESSAGE_BYTES_MAX, reconnect_ivl=50, reconnect_ivl_max=500
        )
        self._router = new(address, self._on_reply)
        self._relay = new("", self._on_reply, has_checksums=True, on_corrupt=self._on_corrupt)
        self._log = new("", self._on_log, kind=zmq.SUB, rcvhwm=PUBLISH_QUEUE_FRAMES)

    def open(self, relay: str, log: str) -> None:
        self._router.close()
        self._relay.endpoint, self._log.endpoint = relay, log
        _open(self._relay)

    def reconnect(self) -> None:
        _open(self._relay)

    def subscribe(self, shards: int) -> None:
        _open(self._log)
        if self._log.socket is not None:
            for shard in range(shards):
                self._log.socket.subscribe(topic(shard))

    def close(self) -> None:
        for connection in (self._router, self._relay, self._log):
            connection.close()

    def ask_router(self, call: str, arguments: dict[str, Any]) -> int:
        if self._router.socket is None:
            _open(self._router)
        self._router.call(call, arguments)
        return self._router.request_id

    def ask(self, call: str, arguments: dict[str, Any]) -> int:
        # A full queue is like a lost message: the link repeats a request that gets no reply.
        self._relay.call(call, arguments)
        return self._relay.request_id

    def acknowledge(self, data: bytes) -> None:
        # The hot path has no checksum frame, and leaves it to `look` to notify the selector.
        try:
            if self._relay.socket is not None:
                self._relay.socket.send(data, _NOW)
        except zmq.Again:
            pass

    def look(self) -> None:
        """Check whether a message arrived while acknowledgements were sent."""
        if self._relay.socket is not None:
            self._network.selector.used(self._relay.socket)

    def _on_corrupt(self) -> None:
        if (link := self._link()) is not None:
            link.damaged()

    def _on_reply(self, message: list[bytes]) -> None:
        link = self._link()
        if link is None or len(message) < 2:
            return
        try:
            header = frames.unpack_header(message[-2])
            if header.flags & frames.CONTROL:
                call, arguments = codec.decode_control(message[-1])
                return self._on_request(call, arguments, partial(self._answer_late, self._relay.endpoint))
        except ProtocolError:
            return
        link.answer(header.request_id, read_reply(message))

    def _answer_late(self, endpoint: str, call: str, fields: dict[str, Any]) -> None:
        """Answer over a new connection, because the role change has just closed the link's."""
        late = Connection(self._network, endpoint, lambda _: None, has_checksums=True, linger=_LATE_LINGER_MS)
        _open(late)
        late.call(call, fields)
        late.close()

    def _on_log(self, message: list[bytes]) -> None:
        if (link := self._link()) is not None:
            link.log(message[0])


def _open(connection: Connection) -> None:
    """Without an address the connection stays closed, until the link times out. Raises ConfigError."""
    with contextlib.suppress(Unresolved):
        connection.open()
