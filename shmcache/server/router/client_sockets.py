"""The router's ROUTER sockets: for each native thread a plain one and one with CURVE, as far as needed.

CURVE is a property of a whole ZeroMQ socket, and Unix sockets stay plain. The threads share each TCP port
by SO_REUSEPORT, and the first thread also has the Unix socket.
"""

import socket as sockets
from collections.abc import Callable, Iterator
from typing import Any

import psutil
import zmq

from ...errors import ConfigError
from ...limits import LISTEN_BACKLOG_CONNECTIONS, ROUTER_IO_THREADS_PER_LOOP
from ...protocol.connections.host_addresses import host_and_port, host_of
from ...protocol.connections.security import Security
from ..common.network.sockets import ConnectionCounter, keep_alive, limit_router, listen
from ..common.network.tcp import bound_socket
from ..common.network.unfinished import Poll, Unfinished
from ..common.paths import remove_socket
from ..common.settings import RouterSettings

TakeHeard = Callable[[int], tuple[list[int], bool]]
"""`_engine.Router.take_heard`."""


def _host_to_bind(endpoint: str) -> str:
    """As in ZeroMQ, the host may be `*` or a network interface."""
    host = host_of(endpoint)
    if host == "*":
        return "0.0.0.0"
    addresses = psutil.net_if_addrs().get(host, ())
    return next((one.address for one in addresses if one.family == sockets.AF_INET), host)


def _listeners(endpoint: str, count: int) -> Iterator[sockets.socket]:
    """Raises ConfigError."""
    host, port = _host_to_bind(endpoint), int(endpoint.rpartition(":")[2].replace("*", "0"))
    try:
        # SO_REUSEPORT alone would let two instances of one user share a port, and their clients.
        with bound_socket(host, port, shared=False) as sole:
            port = sole.getsockname()[1]
            for _ in range(count):
                with bound_socket(host, port, shared=count > 1) as listener:
                    listener.listen(LISTEN_BACKLOG_CONNECTIONS)
                    listener.setblocking(False)
                    yield listener
    except OSError as error:
        raise ConfigError(f"cannot listen at {endpoint}: {error.strerror or error}") from None


class Front:
    """One ROUTER socket. After `Fronts.hand_over`, only its native thread may use it."""

    def __init__(
        self, socket: "zmq.Socket[bytes]", thread: int, message_bytes: int, poll: Poll, log: Any
    ) -> None:
        self.socket, self.thread = socket, thread
        limit_router(socket, message_bytes)
        keep_alive(socket)
        # A host that restarts its client within the same port must not be locked out by the dead
        # connection's identity.
        socket.router_handover = 1
        # A reply that cannot be sent has to close its session.
        socket.router_mandatory = 1
        self.connections = ConnectionCounter(socket, is_secured=socket.get(zmq.MECHANISM) == zmq.CURVE)
        self.unfinished = Unfinished(poll, self.connections, message_bytes, log)

    def adopt(self, listener: sockets.socket) -> str:
        """Returns the endpoint with the port in force."""
        endpoint = f"tcp://{host_and_port(*listener.getsockname()[:2])}"
        self.socket.set(zmq.IPV6, int(listener.family == sockets.AF_INET6))
        self.socket.set(zmq.USE_FD, listener.detach())
        bound = listen(self.socket, endpoint, -1)
        self.socket.set(zmq.USE_FD, -1)
        return bound


class Fronts:
    """All of them, as one. A socket's number is its position."""

    def __init__(
        self,
        context: "zmq.Context[zmq.Socket[bytes]]",
        settings: RouterSettings,
        security: Security,
        log: Any,
    ) -> None:
        self._context, self._settings, self._security, self._log = context, settings, security, log
        self._fronts: dict[tuple[int, bool], Front] = {}
        """By thread, and whether it has CURVE."""
        self.take_heard: TakeHeard = lambda _number: ([], False)
        has_tcp = any(endpoint.startswith("tcp://") for endpoint in settings.listen)
        self._io_threads = settings.io_threads if has_tcp else 1
        self.threads = -(-self._io_threads // ROUTER_IO_THREADS_PER_LOOP)
        # This must precede the context's first socket.
        context.set(zmq.IO_THREADS, self._io_threads)

    def bind(self) -> list[str]:
        """Listen; returns the endpoints with the ports in force. Raises zmq.ZMQError, ConfigError."""
        return list(map(self._bind, self._settings.listen))

    def _bind(self, endpoint: str) -> str:
        if not endpoint.startswith("tcp://"):
            return listen(self._front(0, endpoint).socket, endpoint, self._settings.gid)
        fronts = [self._front(thread, endpoint) for thread in range(self.threads)]
        listeners = _listeners(endpoint, len(fronts))
        bound = [front.adopt(listener) for front, listener in zip(fronts, listeners, strict=True)]
        return bound[0]

    def _front(self, thread: int, endpoint: str) -> Front:
        key, number = (thread, self._security.needs_curve(endpoint)), len(self._fronts)
        if key not in self._fronts:
            socket = self._context.socket(zmq.ROUTER)
            try:
                self._security.server(socket, endpoint)
            except ConfigError:
                socket.close()
                raise
            # pyzmq takes the 64 bits as a signed number.
            mask = sum(1 << io for io in range(thread, self._io_threads, self.threads))
            socket.affinity = int.from_bytes(mask.to_bytes(8), signed=True)
            self._fronts[key] = Front(
                socket, thread, self._settings.message_bytes, lambda: self.take_heard(number), self._log
            )
        return self._fronts[key]

    def hand_over(self) -> list[tuple[int, int]]:
        """Each socket's thread and address, for `_engine.Router`."""
        return [(front.thread, front.socket.underlying) for front in self._fronts.values()]

    def bells(self) -> dict[int, Callable[[], None]]:
        """Descriptors that announce new and ended connections, and what to call then."""
        return {front.connections.fileno(): front.connections.update for front in self._fronts.values()}

    @property
    def has_tcp_peers(self) -> bool:
        """They need `update` regularly: ZeroMQ does not report an unfinished message or handshake."""
        return any(front.connections.tcp_since for front in self._fronts.values())

    def update(self) -> None:
        """Take note of connections that came and went, and end those that only send."""
        for front in self._fronts.values():
            front.connections.update()
            front.unfinished.look()

    def end(self, revoke: Callable[[int], list[int]]) -> None:
        """End the connections that `revoke` names for the number of a socket with CURVE."""
        for number, ((_, has_curve), front) in enumerate(self._fronts.items()):
            if has_curve:
                front.connections.end(revoke(number))

    def figures(self) -> dict[str, int]:
        """Connections for the statistics."""
        counters = [front.connections for front in self._fronts.values()]
        return {
            "clients": sum(counter.count for counter in counters),
            "tcp_clients": sum(len(counter.tcp_since) for counter in counters),
            "denied": self._security.denied,
            "handshakes_failed": sum(counter.failed for counter in counters),
        }

    def tcp_since(self) -> dict[int, float]:
        """When each connection by tcp was accepted, by its descriptor."""
        counters = (front.connections for front in self._fronts.values())
        return {fd: since for counter in counters for fd, since in counter.tcp_since.items()}

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening. The threads have stopped."""
        for front in self._fronts.values():
            front.connections.close()
            front.socket.close(linger=1000)
        self._security.close()
        for endpoint in self._settings.listen:
            if endpoint.startswith("ipc://"):
                remove_socket(endpoint)
