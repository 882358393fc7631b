"""ZeroMQ sockets get IP addresses instead of host names, and are told whether those are IPv6."""

import contextlib
import socket as interfaces

import zmq

from ...limits import DNS_LISTEN_S, DNS_QUICK_S
from .host_addresses import Unresolved, host_of, resolved

_READABLE = int(zmq.POLLIN)


def _choose_family(socket: "zmq.Socket[bytes]", endpoint: str) -> None:
    if endpoint.startswith("tcp://"):
        socket.set(zmq.IPV6, int(endpoint.startswith("tcp://[")))


def bind(socket: "zmq.Socket[bytes]", endpoint: str) -> None:
    """The host may also be `*` or a network interface. Raises Unresolved, zmq.ZMQError."""
    if not _is_interface(host_of(endpoint)):
        endpoint = resolved(endpoint, DNS_LISTEN_S)[0]
    _choose_family(socket, endpoint)
    socket.bind(endpoint)


def _is_interface(host: str) -> bool:
    with contextlib.suppress(OSError, ValueError):
        return host == "*" or interfaces.if_nametoindex(host) > 0
    return False


def connect(socket: "zmq.Socket[bytes]", endpoint: str, timeout_s: float = DNS_QUICK_S) -> None:
    """For a socket that is replaced when its peer is silent. Raises Unresolved, zmq.ZMQError.

    `timeout_s`: as for `addresses_of`.
    """
    endpoint = resolved(endpoint, timeout_s)[0]
    _choose_family(socket, endpoint)
    socket.connect(endpoint)


class FollowingSocket(zmq.Socket[bytes]):
    """A socket that outlives its peer's address. While no address is known, sending raises zmq.Again."""

    _endpoint = ""
    dialed = ""
    """The endpoint with the address in use; empty while there is none."""

    @property
    def is_readable(self) -> bool:
        return bool(int(self.get(zmq.EVENTS)) & _READABLE)

    def dial(self, endpoint: str) -> None:
        """Instead of `connect`. Raises zmq.ZMQError."""
        self._endpoint = endpoint
        self.follow()

    def follow(self, timeout_s: float = DNS_QUICK_S) -> None:
        """Moves to another address if the name no longer has this one. That drops the queued messages."""
        try:
            candidates = resolved(self._endpoint, timeout_s)
        except Unresolved:
            return
        if self.dialed not in candidates:
            if self.dialed:
                # ZeroMQ has forgotten a connection whose handshake was refused.
                with contextlib.suppress(zmq.ZMQError):
                    self.disconnect(self.dialed)
            _choose_family(self, candidates[0])
            self.connect(candidates[0])
            self.dialed = candidates[0]
