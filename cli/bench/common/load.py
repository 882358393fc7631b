"""A RESP load generator for what redis-benchmark cannot send: a fixed rate, mixes and transactions.

Packets are encoded beforehand and replies are only counted, by their lines, so most of its time is
system calls. The number of lines in each reply must therefore be known.
"""

import contextlib
import itertools
import select
import socket
import ssl
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from .contest import REPLY_S_MAX, RunFailed
from .launcher import HOST
from .timing import percentiles, without_garbage_collection

CLIENTS = 50
_MINUS, _NEWLINE = b"-\n"
RECEIVE_BYTES_MAX: Final = 1 << 16
"""More than a TLS record holds, so that no decrypted bytes stay hidden from epoll."""


@dataclass(frozen=True, slots=True)
class Result:
    seconds: float
    p99_us: float
    """From the time when a packet was due to the end of its reply."""
    lag_p99_us: float
    """From the time when a packet was due to the generator's turn to it. Part of `p99_us`."""
    busy: float
    """The generator's CPU time, as a share of one core."""
    own_ns: list[int]
    """With one connection and a fixed rate: for each packet, the time from sending it to its reply."""


@dataclass(slots=True)
class _Connection:
    socket: socket.socket
    due_ns: deque[int] = field(default_factory=deque)
    """Of each unanswered packet. Only the first has been sent."""
    lines: int = 0
    """Still missing from the reply."""
    in_line: bool = False


def encode(commands: Iterable[Sequence[str]]) -> bytes:
    return "".join(
        f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in commands
    ).encode("ascii")


def encode_for_memcached(commands: Iterable[Sequence[str]]) -> bytes:
    """Only SET, GET and MGET. In a pipeline, the meta command `mg` is much faster than `get` of one key."""

    def line(name: str, key: str, *rest: str) -> str:
        if name == "SET":
            return f"set {key} 0 0 {len(rest[0])}\r\n{rest[0]}\r\n"
        return f"mg {key} v\r\n" if name == "GET" else f"get {' '.join([key, *rest])}\r\n"

    return "".join(line(*words) for words in commands).encode("ascii")


@contextlib.contextmanager
def connections(
    port: int, count: int, tls: bool = False, greeting: Sequence[str] = ("PING",)
) -> Iterator[list[socket.socket]]:
    """Connections on which `greeting`, a command with a status reply, has succeeded. It may be empty."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the benchmark's own certificate
    with contextlib.ExitStack() as opened:
        sockets = []
        for _ in range(count):
            one = opened.enter_context(socket.create_connection((HOST, port), REPLY_S_MAX))
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls:
                one = opened.enter_context(context.wrap_socket(one))
            one.sendall(encode([greeting] if greeting else []))
            if greeting and not (reply := one.recv(RECEIVE_BYTES_MAX)).startswith(b"+"):
                raise RunFailed(f"{greeting[0]} got {reply!r}")
            one.setblocking(False)  # a timeout would cost a poll before each call
            sockets.append(one)
        yield sockets


def _send(to: socket.socket, packet: bytes) -> None:
    while True:
        try:
            sent = to.send(packet)
        except BlockingIOError, ssl.SSLWantWriteError:
            if not select.select([], [to], [], REPLY_S_MAX)[1]:
                raise RunFailed("timeout sending a request") from None
            continue
        if sent == len(packet):
            return
        packet = packet[sent:]


def drive(
    sockets: list[socket.socket], packets: list[bytes], lines: int | Sequence[int], count: int,
    per_s: float = 0, may_miss: bool = False,
) -> Result:  # fmt: skip
    """Sends `count` packets, cycling through `packets` and through the `lines` of their replies.

    With `per_s` the loop is open: packets fall due at that rate, on each connection in turn, whatever the
    server does. One that finds its connection busy waits, and the wait counts as latency. Without `per_s`,
    a connection's next packet is due when its reply arrives. With `may_miss`, a nil counts as two lines.
    """
    by_fd = {one.fileno(): _Connection(one) for one in sockets}
    next_connection, next_packet = itertools.cycle(by_fd.values()).__next__, itertools.cycle(packets).__next__
    next_lines = itertools.cycle([lines] if isinstance(lines, int) else lines).__next__
    clock, step_ns = time.perf_counter_ns, 1e9 / per_s if per_s else 0
    scheduled = count if per_s else min(count, len(sockets))
    latencies: list[int] = []
    lags: list[int] = []
    issued = 0
    with select.epoll() as poller, without_garbage_collection():
        for fd in by_fd:
            poller.register(fd, select.EPOLLIN)
        cpu_before = time.thread_time_ns()
        began = due = clock()
        while len(latencies) < count:
            # At most one packet for each connection, so that a backlog does not delay reading.
            for _ in sockets:
                if issued >= scheduled or (now := clock()) < due:
                    break
                connection = next_connection()
                if not connection.due_ns:
                    connection.lines = next_lines()
                    _send(connection.socket, next_packet())
                connection.due_ns.append(due)
                lags.append(now - due)
                issued += 1
                due = began + int(issued * step_ns)
            if issued >= scheduled:
                if not (events := poller.poll(REPLY_S_MAX)):
                    raise RunFailed("timeout waiting for a reply")
            elif not (events := poller.poll(0)) and (wait_ns := due - clock()) > 0:
                # epoll's timeout has whole milliseconds, and spinning would take a core from the server.
                select.select([poller], [], [], wait_ns / 1e9)
            for fd, _ in events:
                connection = by_fd[fd]
                try:
                    data = connection.socket.recv(RECEIVE_BYTES_MAX)
                except BlockingIOError, ssl.SSLWantReadError:
                    continue
                if not data or _MINUS in data:  # far faster than a search for two bytes
                    if not data or b"\n-" in data or (data[0] == _MINUS and not connection.in_line):
                        raise RunFailed(f"the server answered {data[:200]!r}")
                    connection.lines -= may_miss and data.count(b"$-1")
                connection.lines -= data.count(_NEWLINE)
                connection.in_line = data[-1] != _NEWLINE
                if connection.lines > 0:
                    continue
                if connection.lines:
                    raise RunFailed("a reply has too many lines")
                now = clock()
                latencies.append(now - connection.due_ns.popleft())
                if scheduled <= issued < count:
                    connection.due_ns.append(now)
                    issued += 1
                if connection.due_ns:
                    connection.lines = next_lines()
                    _send(connection.socket, next_packet())
        elapsed_ns, cpu_ns = clock() - began, time.thread_time_ns() - cpu_before
    p99_us, lag_p99_us = percentiles(latencies).p99_us, percentiles(lags).p99_us
    own_ns = []
    if per_s and len(sockets) == 1:
        # A packet is sent when the generator turns to it, or else when the reply before it arrives.
        waits = map(max, lags, [0, *(latency - int(step_ns) for latency in latencies)])
        own_ns = [latency - wait for latency, wait in zip(latencies, waits, strict=True)]
    return Result(elapsed_ns / 1e9, p99_us, lag_p99_us, cpu_ns / elapsed_ns, own_ns)
