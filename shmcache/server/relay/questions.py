"""What a relay asks instances that it does not follow: their router says where their relay is, that one answers."""

import time
from collections.abc import Callable
from itertools import count
from typing import Any

import zmq

from ...errors import ConfigError, ResponseError
from ...limits import DNS_REPEAT_S, LINEAGE_MS_MAX, MESSAGE_BYTES_MAX
from ...protocol.connections.families import connect
from ...protocol.connections.host_addresses import Unresolved
from ...protocol.wire import codec, frames
from ...protocol.wire.control import read_reply, seal, unseal
from ...replication.greeting import reachable

Take = Callable[[Any], None]

_numbers = count(1)


class Question:
    """One of them, and the socket that it has at present."""

    def __init__(self, host: Any, address: str, call: str, arguments: dict[str, Any], take: Take) -> None:
        """`host` is the relay's process; `take` gets the answer, or an exception, once."""
        self._host, self._address, self._call, self._arguments, self._take = host, address, call, arguments, take
        patience_ms = int(arguments.get("patience_ms", LINEAGE_MS_MAX))
        # What whom it asks needs for asking others is not all that the answer needs.
        self.until = time.monotonic() + (patience_ms + LINEAGE_MS_MAX // 4) / 1000
        self.ask_again_at: float | None = None
        self._socket: Any = None

    def ask_router(self) -> None:
        """Begin."""
        self.ask_again_at = None
        self._send(self._address, "replication", {}, self._on_router)

    def _send(self, endpoint: str, call: str, arguments: dict[str, Any], on_message: Callable[[list[bytes]], None]) -> None:
        self._close()
        socket = self._host.context.socket(zmq.DEALER)
        socket.linger = 0
        socket.maxmsgsize = 2 * MESSAGE_BYTES_MAX
        try:
            self._host.security.client(socket, endpoint)
            connect(socket, endpoint)
        except ConfigError as error:
            socket.close()
            return self.end(error)
        except Unresolved:
            socket.close()
            self.ask_again_at = time.monotonic() + DNS_REPEAT_S
            return
        self._socket = socket
        self._host.selector.add(socket, on_message)
        message = [frames.pack_header(flags=frames.CONTROL, request_id=next(_numbers)), codec.encode_control(call, arguments)]
        # A router seals nothing.
        socket.send_multipart(message if call == "replication" else seal(message))

    def _on_router(self, message: list[bytes]) -> None:
        result = read_reply(message)
        if isinstance(result, ResponseError) and result.code == "UNAVAILABLE":
            # Its relay is just being started.
            self.ask_again_at = time.monotonic() + LINEAGE_MS_MAX / 16_000
        elif isinstance(result, Exception):
            self.end(result)
        else:
            self._send(reachable(str(result["relay"]), self._address), self._call, self._arguments, self._on_relay)

    def _on_relay(self, message: list[bytes]) -> None:
        # A damaged answer is none.
        if (inner := unseal(message)) is not None:
            self.end(read_reply(inner))

    def end(self, result: Any) -> None:
        """Give `take` what came of it."""
        self._close()
        self._host.questions.remove(self)
        self._take(result)

    def _close(self) -> None:
        if self._socket is not None:
            self._host.unwatch(self._socket)
            self._socket = None
