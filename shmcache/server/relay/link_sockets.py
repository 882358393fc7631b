"""The connections of one link: to the upstream's router, to its relay, and to its published logs.

Slices have further connections to the relay, so that nothing else waits behind them.
"""

import contextlib
import time
from collections.abc import Callable
from functools import partial
from typing import Final

import zmq

from ...errors import ConfigError, ProtocolError
from ...limits import ANSWER_S_MAX, MESSAGE_BYTES_MAX, PUBLISH_QUEUE_FRAMES
from ...protocol.connections.host_addresses import Unresolved
from ...protocol.wire import codec, frames
from ...protocol.wire.control import read_reply, request
from ...replication.effects import Connect, Disconnect, Peer, Send, Subscribe
from ...replication.events import Corrupted, Event, Notified, Published, Replied, Unreachable
from ...replication.messages import CALLS, Message, decode, encode
from ..common.network.connection import Connection, Network
from .threads import LOG_AFFINITY, Threads

_NOW: Final = int(zmq.NOBLOCK)


class LinkSockets:
    def __init__(self, network: Network, threads: Threads, peer: Peer, step: Callable[[Event], None]) -> None:
        self._network, self._peer, self._step = network, peer, step
        new = partial(Connection, network, router=peer.address, maxmsgsize=2 * MESSAGE_BYTES_MAX)
        new = partial(new, reconnect_ivl=50, reconnect_ivl_max=500)
        self._router = new(peer.address, self._on_reply)
        self._log = new("", self._on_log, kind=zmq.SUB, rcvhwm=PUBLISH_QUEUE_FRAMES, affinity=LOG_AFFINITY)
        new = partial(new, "", has_checksums=True)
        self._relay = new(
            self._on_reply, on_corrupt=partial(step, Corrupted(peer, False)), affinity=LOG_AFFINITY
        )
        new = partial(new, on_corrupt=partial(step, Corrupted(peer, True)), affinity=threads.slice_affinity)
        self._lanes = [
            new(partial(self._on_slice, n), has_attachments=True) for n in range(threads.connections)
        ]
        self._prefixes: frozenset[bytes] = frozenset()
        self._silent_since: dict[int, float] = {}
        """By lane: its first request since its last reply."""

    def execute(self, effect: Connect | Subscribe | Disconnect | Send) -> None:
        match effect:
            case Connect(_, endpoint):
                self._router.close()
                self._open(self._relay, endpoint)
            case Subscribe(_, prefixes, endpoint):
                if endpoint:
                    self._prefixes = frozenset()
                    self._open(self._log, endpoint)
                if self._log.socket is not None:
                    for prefix in prefixes - self._prefixes:
                        self._log.socket.subscribe(prefix)
                    for prefix in self._prefixes - prefixes:
                        self._log.socket.unsubscribe(prefix)
                    self._network.selector.used(self._log.socket)
                self._prefixes = prefixes
            case Disconnect(_, only_slices):
                for connection in self._lanes + (
                    [] if only_slices else [self._router, self._relay, self._log]
                ):
                    connection.close()
                self._silent_since.clear()
            case Send(_, lane, request_id, call):
                if lane == "router" and self._router.socket is None:
                    self._open(self._router, self._peer.address)
                way = (
                    self._router if lane == "router" else self._relay if lane == "relay" else self._lane(lane)
                )
                # A full queue is like a lost message: the sender repeats a request that gets no reply.
                way.send(request(call.CALL, encode(call), request_id))

    def _open(self, connection: Connection, endpoint: str) -> None:
        """Without an address the connection stays closed, until its owner times out."""
        connection.endpoint = endpoint
        try:
            with contextlib.suppress(Unresolved):
                connection.open()
        except (ConfigError, zmq.ZMQError) as error:
            self._step(Unreachable(self._peer, str(error)))

    def _lane(self, lane: int) -> Connection:
        lane, now = lane % len(self._lanes), time.monotonic()
        # A corrupt length stalls one connection, and the replies on the others hide that from the link.
        if now - self._silent_since.setdefault(lane, now) > ANSWER_S_MAX or self._lanes[lane].socket is None:
            self._silent_since[lane] = now
            self._open(self._lanes[lane], self._relay.endpoint)
        return self._lanes[lane]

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

    def _on_slice(self, lane: int, message: list[bytes]) -> None:
        self._silent_since.pop(lane, None)
        self._on_reply(message)

    def _on_reply(self, message: list[bytes]) -> None:
        try:
            header = frames.unpack_header(message[-2] if len(message) > 1 else b"")
            name, arguments = codec.decode_control(message[-1]) if header.flags & frames.CONTROL else ("", {})
        except ProtocolError:
            return
        if not name:
            if isinstance(result := read_reply(message), dict) and len(message) > 2:
                result["records"] = message[-3]
            self._step(Replied(self._peer, header.request_id, result))
        elif name in CALLS and isinstance(call := decode(CALLS[name], arguments), Message):
            self._step(Notified(self._peer, call))

    def _on_log(self, message: list[bytes]) -> None:
        self._step(Published(self._peer, message[0]))
