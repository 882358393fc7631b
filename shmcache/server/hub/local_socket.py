"""The hub's plain unix socket: requests, subscriptions and messages of those on this host (protocol/streams.py).

Each connection has a queue of its own, as a ZeroMQ socket has: what comes when it is full is dropped for that one.
"""

import os
import socket as sockets
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from ...errors import ProtocolError
from ...limits import (
    CHANNEL_STREAM_READ_BYTES,
    CHANNEL_STREAM_TOPICS_MAX,
    CHANNEL_STREAMS_MAX,
    LISTEN_BACKLOG_CONNECTIONS,
)
from ...protocol.channels import END, NONCE_BYTES, PROBE
from ...protocol.streams import (
    FRAME,
    REPLY,
    REQUEST,
    SUBSCRIBE,
    UNSUBSCRIBE,
    Records,
    record,
    split_request,
)
from ..common.logs import say_unaccepted
from ..common.paths import remove_socket
from ..common.poller import Selector
from .table import TOPIC_BYTES_MAX, is_whole

_TOPIC_BYTES_MAX: Final = TOPIC_BYTES_MAX + 64


def _end_of_probe(topic: bytes) -> int:
    return topic.find(END, 1 + NONCE_BYTES) + 1


def _may_be_wanted(topic: bytes) -> bool:
    """Whether it is a whole topic or a probe."""
    if topic[:1] == PROBE:
        return _end_of_probe(topic) == len(topic) <= _TOPIC_BYTES_MAX
    return len(topic) <= TOPIC_BYTES_MAX and is_whole(topic)


class _Peer:
    """One connection."""

    __slots__ = ("fd", "records", "socket", "topics", "waiting")

    def __init__(self, socket: sockets.socket, bytes_max: int) -> None:
        self.socket, self.fd = socket, socket.fileno()
        self.records = Records(bytes_max)
        self.topics: dict[bytes, int] = {}
        """How often it is subscribed to each: a gateway is once for each of its clients."""
        self.waiting: deque[bytes | memoryview] = deque()


class Streams:
    """All of them. `answer`: reply to a request; `subscription`: somebody wants a topic, or no longer."""

    def __init__(
        self,
        path: str,
        gid: int,
        request_bytes_max: int,
        queue_frames: int,
        answer: Callable[[list[bytes]], list[bytes] | None],
        subscription: Callable[[bool, bytes], None],
        selector: Selector,
    ) -> None:
        self._path, self._gid = path, gid
        self._bytes_max, self._queue_frames = request_bytes_max, queue_frames
        self._answer, self._subscription, self._selector = answer, subscription, selector
        self._listener = sockets.socket(sockets.AF_UNIX, sockets.SOCK_STREAM | sockets.SOCK_NONBLOCK)
        self._listening = False
        self._peers: dict[int, _Peer] = {}
        self._by_topic: dict[bytes, dict[int, _Peer]] = {}
        self._broken: list[_Peer] = []

    def bind(self) -> None:
        """Listen. Raises OSError."""
        remove_socket(self._path)
        self._listener.bind(self._path)
        if self._gid >= 0:
            os.chown(self._path, -1, self._gid)
            Path(self._path).chmod(0o660)
        self._listener.listen(LISTEN_BACKLOG_CONNECTIONS)
        self.listen()

    def __len__(self) -> int:
        return len(self._peers)

    def listen(self) -> None:
        """Take new connections (again, if there was no descriptor left for one)."""
        if not self._listening:
            self._selector.add_bell(self._listener.fileno(), self._accept)
            self._listening = True

    def _accept(self) -> None:
        try:
            while True:
                socket, _ = self._listener.accept()
                if len(self._peers) >= CHANNEL_STREAMS_MAX:
                    socket.close()
                    continue
                socket.setblocking(False)
                peer = self._peers[socket.fileno()] = _Peer(socket, self._bytes_max)
                self._selector.add_bell(peer.fd, partial(self._serve, peer))
        except BlockingIOError:
            pass
        except OSError as error:
            # No descriptor left: the tick tries again.
            say_unaccepted(str(error))
            self._selector.remove_bell(self._listener.fileno())
            self._listening = False

    def _serve(self, peer: _Peer) -> None:
        """Do what can be done now, without waiting."""
        if peer.waiting:
            self._drain(peer)
        try:
            data = peer.socket.recv(CHANNEL_STREAM_READ_BYTES)
            for kind, body in peer.records.feed(data):
                self._take(peer, kind, body)
            if not data:
                self._broken.append(peer)
        except BlockingIOError:
            pass
        except (OSError, ProtocolError):
            # There is no place in a broken stream from which one could go on.
            self._broken.append(peer)
        if self._broken:
            self._sweep()

    def _take(self, peer: _Peer, kind: int, body: bytes) -> None:
        if kind == REQUEST:
            reply = self._answer([b"", *split_request(body)])
            if reply is not None:
                self._put(peer, record(REPLY, reply[-2] + reply[-1]))
        elif kind == SUBSCRIBE and _may_be_wanted(body) and len(peer.topics) < CHANNEL_STREAM_TOPICS_MAX:
            peer.topics[body] = times = peer.topics.get(body, 0) + 1
            if times == 1:
                self._by_topic.setdefault(body, {})[peer.fd] = peer
            self._subscription(True, body)
        elif kind == UNSUBSCRIBE:
            self._unsubscribe(peer, body)
        else:
            raise ProtocolError("malformed client record")

    def _unsubscribe(self, peer: _Peer, topic: bytes) -> None:
        times = peer.topics.get(topic, 0)
        if times > 1:
            peer.topics[topic] = times - 1
        elif times:
            del peer.topics[topic]
            peers = self._by_topic[topic]
            del peers[peer.fd]
            if not peers:
                del self._by_topic[topic]
        if times:
            self._subscription(False, topic)

    # --- out ---------------------------------------------------------------------------------------
    def send(self, topic: bytes, frame: bytes) -> None:
        """Send a frame to all who want the topic that it begins with."""
        peers = self._by_topic.get(topic)
        if peers:
            data = record(FRAME, frame)
            for peer in peers.values():
                self._put(peer, data)

    def _put(self, peer: _Peer, data: bytes) -> None:
        waiting = peer.waiting
        if waiting:
            if len(waiting) < self._queue_frames:
                waiting.append(data)
            return
        try:
            sent = peer.socket.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self._broken.append(peer)
            return
        if sent < len(data):
            waiting.append(memoryview(data)[sent:])
            self._selector.also_when_writable(peer.fd, True)

    def _drain(self, peer: _Peer) -> None:
        waiting = peer.waiting
        try:
            while waiting:
                data = waiting[0]
                sent = peer.socket.send(data)
                if sent < len(data):
                    waiting[0] = memoryview(data)[sent:]
                    return
                waiting.popleft()
        except BlockingIOError:
            return
        except OSError:
            self._broken.append(peer)
            return
        self._selector.also_when_writable(peer.fd, False)

    def _sweep(self) -> None:
        """Forget the connections that are gone; not while their peers are being gone through."""
        while self._broken:
            peer = self._broken.pop()
            if self._peers.get(peer.fd) is peer:
                del self._peers[peer.fd]
                for topic, times in list(peer.topics.items()):
                    for _ in range(times):
                        self._unsubscribe(peer, topic)
                self._selector.remove_bell(peer.fd)
                peer.socket.close()

    def close(self) -> None:
        """Stop listening and close all connections."""
        for peer in self._peers.values():
            # What waits is sent as far as it goes at once.
            self._drain(peer)
        self._broken.extend(self._peers.values())
        for peer in self._broken:
            peer.socket.close()
        self._listener.close()
        remove_socket(self._path)
