"""A TCP proxy on loopback that injects a fault at a chosen step of a request.

It reads no content, so it works with CURVE too. It recognises the request under test by its size.
"""

import collections
import contextlib
import select
import socket
import struct
import threading
from typing import NamedTuple

REQUEST_BYTES_MIN = 600
"""Handshakes, pings and the client's other own messages are shorter."""
REQUEST_STEPS = ("before request", "inside request", "after request", "before reply", "inside reply")
BREAKS = ("drop", "reset", "strand")
SLOWDOWNS = ("delay", "throttle")
SILENCES = ("stall", "forget")


class Fault(NamedTuple):
    step: str | int
    """One of REQUEST_STEPS, or a turn of a new connection: 0 is the connect, and each change of direction
    starts the next turn.
    """
    action: str
    """drop: closes both sides.
    reset: sends a TCP reset to both sides.
    strand: resets the client's side; the server gets the bytes in flight after `release`.
    delay: passes the bytes a little later.
    throttle: passes them in small pieces.
    stall: passes nothing on this connection until `release`.
    forget: never passes anything on this connection again, and closes neither side.
    pause: passes nothing on any connection until `release`.
    """


class Proxy:
    def __init__(self, endpoint, *, buffer_bytes=None):
        self.target = ("127.0.0.1", int(endpoint.rpartition(":")[2]))
        self.latency_s = 0
        self.bytes_per_s = None
        self.injected = []
        self.is_paused = False
        self.released, self.closed = threading.Event(), threading.Event()
        self._faults = collections.deque()
        self._lock = threading.Lock()
        self._links = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        if buffer_bytes:
            self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        self.url = f"tcp://127.0.0.1:{self._listener.getsockname()[1]}"
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def inject(self, *faults):
        """Each fault happens once, after those before it."""
        self._faults.extend(faults)

    def take_fault(self, steps):
        with self._lock:
            if not self._faults or self._faults[0].step not in steps:
                return None
            self.injected.append(self._faults.popleft())
            return self.injected[-1]

    def forget_all(self):
        for link in self._links:
            link.is_forgotten = True

    def release(self):
        """Delivers the bytes that were held, and cancels the faults that have not happened."""
        with self._lock:
            self._faults.clear()
        self.released.set()
        for link in self._links:
            link.holds_nothing.wait()

    def close(self):
        self.closed.set()
        self.released.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()
        for link in self._links:
            link.stop()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                link = _Link(self, self._listener.accept()[0])
                self._links.append(link)
                link.start()


def _readable(sockets, timeout_ms=None):
    poller = select.poll()
    for one in sockets:
        poller.register(one, select.POLLIN)
    ready = dict(poller.poll(timeout_ms))
    return [one for one in sockets if one.fileno() in ready]


class _Link(threading.Thread):
    """One connection. An OSError ends it."""

    def __init__(self, proxy, client):
        super().__init__(daemon=True)
        self.is_forgotten = False
        self.holds_nothing = threading.Event()
        self.holds_nothing.set()
        self._proxy, self._client, self._server = proxy, client, socket.socket()
        self._closing = threading.Lock()
        self._turn, self._last_source, self._awaits_reply = 0, None, False

    def run(self):
        with contextlib.suppress(OSError):
            self._connect()
            self._forward(b"", self._server, [0])
            while True:
                for source in _readable([self._client, self._server]):
                    self._carry(source)
        self._close(self._client, self._server)
        self.holds_nothing.set()

    def stop(self):
        for side in (self._client, self._server):
            with self._closing, contextlib.suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)
        self.join()

    def _connect(self):
        """Waits for a restarting router: a CURVE client takes repeated aborts for a wrong key."""
        while self._server.connect_ex(self._proxy.target):
            if self._proxy.closed.wait(0.1):
                raise ConnectionAbortedError
        for side in (self._client, self._server):
            side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def _close(self, *sides, resets=False):
        with self._closing:
            for side in sides:
                if resets:
                    side.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                side.close()

    def _carry(self, source):
        rate = self._proxy.bytes_per_s
        data = source.recv(rate // 20 if rate else 1 << 16)
        if self.is_forgotten:
            self._forget()
        if not data:
            raise ConnectionAbortedError
        if pause_s := self._proxy.latency_s + (len(data) / rate if rate else 0):
            self._proxy.closed.wait(pause_s)
        self._forward(
            data, self._server if source is self._client else self._client, self._steps(source, data)
        )

    def _steps(self, source, data):
        steps = []
        if source is not self._last_source:
            self._turn, self._last_source = self._turn + 1, source
            steps.append(self._turn)
        if source is self._client and len(data) >= REQUEST_BYTES_MIN:
            self._awaits_reply = True
            steps += REQUEST_STEPS[:3]
        elif source is self._server and self._awaits_reply:
            self._awaits_reply = False
            steps += REQUEST_STEPS[3:]
        return steps

    def _forward(self, data, target, steps):
        if self._proxy.is_paused:
            self._proxy.released.wait()
        if (fault := self._proxy.take_fault(steps)) is None:
            target.sendall(data)
            return
        passed = {"inside": len(data) // 2, "after": len(data)}.get(str(fault.step).split()[0], 0)
        target.sendall(data[:passed])
        self._act(fault.action, data[passed:], target)

    def _act(self, action, rest, target):
        match action:
            case "drop" | "reset":
                self._close(self._client, self._server, resets=action == "reset")
                raise ConnectionAbortedError
            case "strand":
                self.holds_nothing.clear()
                self._close(self._client, resets=True)
                self._deliver_late(rest, target)
                raise ConnectionAbortedError
            case "stall":
                self.holds_nothing.clear()
                self._deliver_late(rest, target)
            case "forget":
                self._forget()
            case "pause":
                self._proxy.is_paused = True
                self._proxy.released.wait()
                target.sendall(rest)
            case "delay":
                self._proxy.closed.wait(0.1)
                target.sendall(rest)
            case "throttle":
                size = len(rest) // 16 + 1
                for start in range(0, len(rest), size):
                    self._proxy.closed.wait(0.005)
                    target.sendall(rest[start : start + size])
            case _:
                raise ValueError(action)

    def _forget(self):
        self._proxy.closed.wait()
        raise ConnectionAbortedError

    def _deliver_late(self, rest, target):
        self._proxy.released.wait()
        target.sendall(rest)
        if rest and target is self._server:
            # If the server executes the late request, the write log has it before the reply comes.
            _readable([target], 200)
        self.holds_nothing.set()
