"""ZeroMQ sockets of this process: one context, made anew in a forked child, which never touches its parent's
sockets. A local client does not import this module.
"""

from typing import TYPE_CHECKING, Final, cast

import zmq

from ...limits import CHANNEL_RECEIVE_MESSAGES, CLIENT_OUTSTANDING_MAX, CLIENT_POLL_MS, MESSAGE_BYTES_MAX
from ...protocol import forks
from ...protocol.connections.families import FollowingSocket
from ..routing.endpoints import unmarked

if TYPE_CHECKING:
    from ..routing.access import Access

RECONNECT_NEVER_MS: Final = 1 << 29
"""Six days. libzmq adds as much again at random, in 31 bits."""
_SOCKETS_MAX = 65535
_context: "zmq.Context[zmq.Socket[bytes]] | None" = None


def _after_fork() -> None:
    global _context
    if _context is not None:
        forks.leave_alone(_context)
        _context = None


forks.after_fork(_after_fork)


def _own_context() -> "zmq.Context[zmq.Socket[bytes]]":
    global _context
    if _context is None:
        _context = zmq.Context()
        _context.set(zmq.MAX_SOCKETS, _SOCKETS_MAX)
    return _context


class _UnfilteredSub(FollowingSocket):
    """An XSUB with the methods of a SUB, which would discard the unread messages of a topic that it leaves."""

    def subscribe(self, topic: str | bytes) -> None:
        self.send(b"\1" + cast(bytes, topic))

    def unsubscribe(self, topic: str | bytes) -> None:
        self.send(b"\0" + cast(bytes, topic))


def _new_socket(kind: int) -> FollowingSocket:
    socket_class = _UnfilteredSub if kind == zmq.XSUB else FollowingSocket
    return cast(FollowingSocket, _own_context().socket(kind, socket_class))


def new_dealer(identity: bytes) -> "zmq.Socket[bytes]":
    """A DEALER for one TCP connection. It drops what is unsent at close; `recv` waits CLIENT_POLL_MS."""
    socket = _new_socket(zmq.DEALER)
    socket.set(zmq.RCVTIMEO, CLIENT_POLL_MS)
    _prepare(socket, "tcp://", CLIENT_OUTSTANDING_MAX)
    # With IMMEDIATE, or with reconnects turned off, the end of the connection would discard unread replies.
    socket.set(zmq.RECONNECT_IVL, RECONNECT_NEVER_MS)
    socket.set(zmq.RECONNECT_IVL_MAX, 0)
    # As on plain connections, so that middleboxes remember an idle one.
    socket.set(zmq.TCP_KEEPALIVE_IDLE, 10)
    if identity:
        socket.set(zmq.ROUTING_ID, identity)
    return socket


def open_sub(endpoint: str, access: "Access | None" = None, *, dials: bool = True) -> FollowingSocket:
    """A subscriber's socket that connects in the background. Without `dials`, the caller starts that."""
    endpoint, _, server_key = unmarked(endpoint)
    socket = _new_socket(zmq.XSUB)
    _prepare(socket, endpoint, CHANNEL_RECEIVE_MESSAGES)
    # ZeroMQ silently drops the subscriptions beyond this limit.
    socket.set(zmq.SNDHWM, 0)
    # With a full queue it reads no heartbeats, so TCP has to detect a dead hub.
    socket.set(zmq.TCP_MAXRT, 30_000)
    if access is not None and endpoint.startswith("tcp://"):
        access.secure(socket, server_key)
    if dials:
        socket.dial(endpoint)
    return socket


def _prepare(socket: "zmq.Socket[bytes]", endpoint: str, queue_messages: int) -> None:
    socket.set(zmq.LINGER, 0)
    socket.set(zmq.SNDHWM, queue_messages)
    socket.set(zmq.RCVHWM, queue_messages)
    socket.set(zmq.MAXMSGSIZE, 2 * MESSAGE_BYTES_MAX)
    # A worker is back within a fraction of a second; the default waits 100 ms between attempts.
    socket.set(zmq.RECONNECT_IVL, 10)
    socket.set(zmq.RECONNECT_IVL_MAX, 200)
    if endpoint.startswith("tcp://"):
        socket.set(zmq.TCP_KEEPALIVE, 1)
