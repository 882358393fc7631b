"""The connections of one link: to the upstream's router, to its relay, and to its published logs.

Slices have further connections to the relay, so that nothing else waits behind them.
"""

import contextlib
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import zmq

from ...errors import ProtocolError
from ...limits import ANSWER_S_MAX, MESSAGE_BYTES_MAX, PUBLISH_QUEUE_FRAMES
from ...protocol.connections.host_addresses import Unresolved
from ...protocol.wire import codec, frames
from ...protocol.wire.control import read_reply
from ...replication.frames import topic
from ...replication.wires import Listener
from ..common.network.connection import Connection, Network
from .threads import LOG_AFFINITY, Threads

_NOW: Final = int(zmq.NOBLOCK)
_LATE_LINGER_MS: Final = 2000


class SocketWires:
    """Implements `Wires`. `link` returns the link, or None once the relay has dropped it."""

    def __init__(
        self,
        network: Network,
        threads: Threads,
        address: str,
        link: Callable[[], Listener | None],
        on_request: Callable[[str, dict[str, Any], Callable[[str, dict[str, Any]], None]], None],
    ) -> None:
        self._network, self._link, self._on_request = network, link, on_request
        new = partial(
            Connection,
            network,
            router=address,
            maxmsgsize=2 * MESSAGE_BYTES_MAX,
            reconnect_ivl=50,
            reconnect_ivl_max=500,
        )
        self._router = new(address, self._on_reply)
        self._relay = new(
            "", self._on_reply, has_checksums=True, on_corrupt=self._on_corrupt, affinity=LOG_AFFINITY
        )
        self._log = new("", self._on_log, kind=zmq.SUB, rcvhwm=PUBLISH_QUEUE_FRAMES, affinity=LOG_AFFINITY)
        self._threads = threads
        options: dict[str, Any] = {
            "has_checksums": True,
            "has_attachments": True,
            "affinity": threads.slice_affinity,
        }
        self._lanes = [
            new(
                "",
                partial(self._on_slice, lane),
                on_corrupt=partial(self._on_corrupt, is_slice=True),
                **options,
            )
            for lane in range(threads.connections)
        ]
        self._silent_since: dict[int, float] = {}
        """By lane: its first request since its last reply."""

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
        self.close_slices()

    def close_slices(self) -> None:
        for connection in self._lanes:
            connection.close()
        self._silent_since.clear()

    def ask_slice(self, lane: int, call: str, arguments: dict[str, Any]) -> int:
        lane, now = lane % len(self._lanes), time.monotonic()
        connection = self._lanes[lane]
        # A corrupt length stalls one connection, and the replies on the others hide that from the link.
        if now - self._silent_since.setdefault(lane, now) > ANSWER_S_MAX or connection.socket is None:
            connection.endpoint, self._silent_since[lane] = self._relay.endpoint, now
            _open(connection)
        connection.call(call, arguments)
        return connection.request_id

    def offload(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self._threads.offload(work, done)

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

    def _on_corrupt(self, *, is_slice: bool = False) -> None:
        if (link := self._link()) is not None:
            link.damaged(is_slice=is_slice)

    def _on_slice(self, lane: int, message: list[bytes]) -> None:
        self._silent_since.pop(lane, None)
        if (link := self._link()) is not None:
            result = read_reply(message)
            if len(message) > 2 and isinstance(result, dict):
                result["records"] = message[-3]
            link.answer(frames.request_id_of(message[-2]), result)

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
        late = Connection(
            self._network,
            endpoint,
            lambda _: None,
            has_checksums=True,
            router=self._router.endpoint,
            linger=_LATE_LINGER_MS,
        )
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
