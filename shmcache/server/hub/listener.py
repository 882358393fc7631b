"""Where the hub listens: one pair of sockets (control, messages) for this host, another for all others.

Two pairs, because CURVE is a property of a whole ZeroMQ socket and unix sockets stay plain; and because of the
way that a request came by depends what it may ask for.
"""

from collections.abc import Sequence
from typing import Any, Final, cast

import zmq

from ...limits import CHANNEL_MESSAGE_BYTES_MAX, CHANNEL_NAME_BYTES_MAX, CHANNEL_RECEIVE_MESSAGES
from ...protocol.connections.security import Security
from ..common.network.callers import KeyedSocket
from ..common.network.sockets import ConnectionCounter, keep_alive, limit_router, listen
from ..common.network.unfinished import Poll, Unfinished, polling
from ..common.paths import remove_socket
from ..common.settings import HubSettings
from .backlogs import Backlogs

FRAME_BYTES_MAX: Final = CHANNEL_MESSAGE_BYTES_MAX + (1 << 20)
"""Independent of `channel_message_size`: ZeroMQ answers a larger frame by disconnecting, without an error."""
TOPIC_BYTES_MAX: Final = CHANNEL_NAME_BYTES_MAX + 2
SUBSCRIBED: Final = 1
Socket = zmq.Socket[bytes]


class Side:
    """A ROUTER for requests and an XPUB for messages. `local`: by unix sockets, so file permissions guard it."""

    def __init__(
        self, context: "zmq.Context[Socket]", settings: HubSettings, endpoints: Sequence[str], security: Security, poll: Poll, log: Any
    ) -> None:
        """`HubCore` reads the ROUTER, and `poll` tells of that."""
        self._settings, self._endpoints, self._security = settings, endpoints, security
        self.local = endpoints[0].startswith("ipc://")
        self.control = context.socket(zmq.ROUTER)
        limit_router(self.control, FRAME_BYTES_MAX)
        self.control.rcvhwm = CHANNEL_RECEIVE_MESSAGES
        self.control.router_handover = 1
        self.out = cast(KeyedSocket, context.socket(zmq.XPUB, KeyedSocket))
        limit_router(self.out, TOPIC_BYTES_MAX + 64)
        self.out.sndhwm = settings.queue_messages
        # Every subscription is heard of, not only the first of its topic: they are counted.
        self.out.setsockopt(zmq.XPUB_VERBOSER, 1)
        for socket in (self.control, self.out):
            keep_alive(socket)
        self.connections = ConnectionCounter(self.out)
        self.counters = (self.connections, ConnectionCounter(self.control))
        self.requests = Unfinished(poll, self.counters[1], FRAME_BYTES_MAX, log)
        self.topics = Unfinished(polling(self.out), self.connections, TOPIC_BYTES_MAX, log)
        self.backlogs = Backlogs(settings.queue_messages, log)
        self.source: set[int] = set()
        """The descriptor of the current message at `out`. Those about an ended connection have none."""

    def bind(self) -> list[str]:
        """Listen; returns the endpoints with the ports in force. Raises zmq.ZMQError, ConfigError."""
        control, out = self._endpoints
        self._security.server(self.control, control)
        self.out.secure(self._security, out, self.connections)
        return [listen(self.control, control, self._settings.gid), listen(self.out, out, self._settings.gid)]

    def subscription(self, message: list[bytes]) -> tuple[bool, bytes] | None:
        """What a message at `out` changes of somebody's subscriptions; None if it is not about that."""
        self.topics.heard |= self.source
        change, fd = message[0], self.source.pop() if self.source else None
        if not change or change[0] > SUBSCRIBED:
            return None
        added = change[0] == SUBSCRIBED
        if fd is not None:
            self.backlogs.note_subscription(fd, change[1:], added)
        return added, change[1:]

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening."""
        for unfinished in (self.requests, self.topics):
            unfinished.close()
        for socket in (self.control, self.out):
            socket.close(linger=1000)
        if self.local:
            for endpoint in self._endpoints:
                remove_socket(endpoint)
