"""Bounds the queues of an XPUB socket's subscribers in bytes.

ZeroMQ limits a queue only in frames, does not show its size, and cannot skip one subscriber. So the hub adds
up the frames that match each connection's subscriptions, subtracts what the kernel has delivered, and ends a
connection that is too far behind. The subscriber reconnects by itself and sees the gap.
"""

import contextlib
import fcntl
import os
import select
import socket
import termios
import time
from collections import Counter
from collections.abc import Iterator, Set
from dataclasses import dataclass, field
from typing import Any, Final

from ...limits import CHANNEL_QUEUE_BYTES_MAX
from ...protocol.wire.channels import LINK, PROBE
from ..common.network.tcp import traffic_of

STEP_BYTES: Final = 4 << 20
"""The backlogs are updated each time that the hub has sent this much."""
_IDLE_S: Final = 1.0
"""A connection whose socket is empty, and has carried nothing for this long, has no backlog."""


@dataclass(eq=False)
class _Subscriber:
    fd: int
    inode: int
    """Tells a connection from a later one with the same descriptor."""
    prefixes: set[bytes] = field(default_factory=set)
    backlog_bytes: int = 0
    largest_bytes: int = 0
    """Of the frames in the backlog."""
    acked_bytes: int = 0
    active_at: float = 0.0

    @contextlib.contextmanager
    def connection(self) -> Iterator[socket.socket]:
        """A copy of ZeroMQ's descriptor. Raises OSError if the connection has ended."""
        copy = os.dup(self.fd)
        if os.fstat(copy).st_ino != self.inode:
            os.close(copy)
            raise ConnectionError
        with socket.socket(fileno=copy) as connection:
            yield connection

    def subtract_delivered(self, now: float) -> None:
        with self.connection() as connection:
            traffic = traffic_of(connection)
            if traffic is None and connection.family != socket.AF_UNIX:
                # gVisor has no TIOCOUTQ either. ZeroMQ keeps the socket full while it has a backlog.
                poller = select.poll()
                poller.register(connection, select.POLLOUT)
                is_drained = bool(poller.poll(0))
            else:
                is_drained = not any(fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))
        if traffic is not None:
            if delivered := traffic.acked_bytes - self.acked_bytes:
                self.acked_bytes += delivered
                self.backlog_bytes -= delivered
                self.active_at = now
            # The socket is also empty while ZeroMQ encrypts a frame.
            is_drained &= now - self.active_at >= _IDLE_S
        if is_drained or self.backlog_bytes <= 0:
            self.backlog_bytes = self.largest_bytes = 0


class Backlogs:
    def __init__(self, queue_frames: int, log: Any) -> None:
        self._queue_frames, self._log = queue_frames, log
        self._by_fd: dict[int, _Subscriber] = {}
        self._by_prefix: dict[bytes, set[_Subscriber]] = {}
        self._lengths: Counter[int] = Counter()
        """Of the keys of `_by_prefix`."""

    def note_subscription(self, fd: int, prefix: bytes, is_added: bool) -> None:
        if prefix[:1] == PROBE:
            return
        try:
            inode = os.fstat(fd).st_ino
        except OSError:
            return
        subscriber = self._by_fd.get(fd)
        if subscriber is None or subscriber.inode != inode:
            self._forget(fd)
            subscriber = self._by_fd[fd] = _Subscriber(fd, inode)
        if is_added:
            subscriber.prefixes.add(prefix)
            self._lengths[len(prefix)] += prefix not in self._by_prefix
            self._by_prefix.setdefault(prefix, set()).add(subscriber)
        elif prefix in subscriber.prefixes:
            subscriber.prefixes.remove(prefix)
            self._remove(subscriber, prefix)

    def tick(self, connected: Set[int], now: float) -> None:
        for fd in self._by_fd.keys() - connected:
            self._forget(fd)
        for subscriber in [one for one in self._by_fd.values() if one.backlog_bytes > STEP_BYTES]:
            self._check(subscriber, now)

    def update(self, sent: list[tuple[bytes, int, int]]) -> None:
        """`sent`: from `HubCore.take_sent`."""
        now = time.monotonic()
        changed: set[_Subscriber] = set()
        for topic, total, largest in sent:
            start = topic + LINK
            matched = {one for length in self._lengths for one in self._by_prefix.get(start[:length], ())}
            for subscriber in matched:
                subscriber.backlog_bytes += total
                subscriber.largest_bytes = max(subscriber.largest_bytes, largest)
                subscriber.active_at = now
            changed |= matched
        for subscriber in changed:
            self._check(subscriber, now)

    def _check(self, subscriber: _Subscriber, now: float) -> None:
        with contextlib.suppress(OSError):
            subscriber.subtract_delivered(now)
            # ZeroMQ has dropped the frames beyond its own limit.
            most = (self._queue_frames + 1) * subscriber.largest_bytes
            subscriber.backlog_bytes = min(subscriber.backlog_bytes, most)
            if subscriber.backlog_bytes > CHANNEL_QUEUE_BYTES_MAX:
                self._disconnect(subscriber)

    def _disconnect(self, subscriber: _Subscriber) -> None:
        with contextlib.suppress(OSError), subscriber.connection() as connection:
            connection.shutdown(socket.SHUT_RDWR)
            self._log.warning(
                "disconnecting a subscriber: its queue is over the limit", limit_bytes=CHANNEL_QUEUE_BYTES_MAX
            )
        self._forget(subscriber.fd)

    def _forget(self, fd: int) -> None:
        if (subscriber := self._by_fd.pop(fd, None)) is not None:
            for prefix in subscriber.prefixes:
                self._remove(subscriber, prefix)

    def _remove(self, subscriber: _Subscriber, prefix: bytes) -> None:
        self._by_prefix[prefix].remove(subscriber)
        if not self._by_prefix[prefix]:
            del self._by_prefix[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]
