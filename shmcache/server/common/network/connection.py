"""A non-blocking ZeroMQ connection from a server process to another process, on this host or elsewhere.

It resolves the host name, applies CURVE, adds and verifies checksums, and numbers requests. It has no
timeouts: its owner decides when a peer has been silent for too long, and then calls `open` again.
"""

from collections.abc import Callable
from itertools import count
from typing import Any, Final, NamedTuple

import zmq

from ....errors import ConfigError
from ....limits import DNS_QUICK_S
from ....protocol.connections.families import connect
from ....protocol.connections.host_addresses import Unresolved
from ....protocol.connections.security import Security
from ....protocol.wire import control
from .poller import Selector, Take
from .sockets import send_now

OPEN_ERRORS: Final = (ConfigError, Unresolved, zmq.ZMQError)
"""What `Connection.open` raises: no key for the peer, no address for its name, an invalid endpoint."""
_request_ids: Final = count(1)


class Network(NamedTuple):
    """What the connections of one process share."""

    context: "zmq.Context[Any]"
    selector: Selector
    security: Security


class Connection:
    """Closed until `open`. A message that cannot be queued at once is not sent."""

    _SOCKET_CLASS: "type[zmq.Socket[bytes]]" = zmq.Socket

    def __init__(
        self,
        network: Network,
        endpoint: str,
        take: Take,
        *,
        kind: int = zmq.DEALER,
        has_checksums: bool = False,
        has_attachments: bool = False,
        on_corrupt: Callable[[], None] = lambda: None,
        router: str = "",
        **options: int,
    ) -> None:
        """`take` gets each message. `options` are ZeroMQ's socket options.

        `router`: the peer's key may be listed under this endpoint instead of its own.
        """
        self.endpoint, self._network, self._take, self._kind = endpoint, network, take, kind
        self._has_checksums, self._on_corrupt = has_checksums, on_corrupt
        self._has_attachments = has_attachments
        self._router, self._options = router, {"linger": 0} | options
        self.socket: zmq.Socket[bytes] | None = None
        self._peer_key = b""
        self.request_id = 0
        """Of the latest `call`. It is unique in this process."""

    def open(self, dns_timeout_s: float = DNS_QUICK_S) -> None:
        """Connect, or reconnect to the name's present address. Raises OPEN_ERRORS, and is then closed."""
        self.close()
        socket = self._network.context.socket(self._kind, self._SOCKET_CLASS)
        try:
            for name, value in self._options.items():
                setattr(socket, name, value)
            self._peer_key = self._network.security.client(socket, self.endpoint, self._router)
            self._connect(socket, dns_timeout_s)
        except OPEN_ERRORS:
            socket.close(linger=0)
            raise
        self.socket = socket
        if self._peer_key:
            self._network.security.sweeps.add(self._sweep)
        take = self._verify if self._has_checksums else self._take
        self._network.selector.add(socket, take, has_attachments=self._has_attachments)

    def _connect(self, socket: Any, dns_timeout_s: float) -> None:
        connect(socket, self.endpoint, dns_timeout_s)

    def _sweep(self) -> None:
        if self._network.security.distrusts(self._peer_key):
            self._end_revoked()

    def _end_revoked(self) -> None:
        """To its owner, the peer is silent."""
        self.close()

    def _verify(self, message: list[bytes]) -> None:
        if (inner := control.unseal(message)) is None:
            self._on_corrupt()
        else:
            self._take(inner)

    def call(self, name: str, arguments: dict[str, Any]) -> bool:
        """Send a control call. Returns whether it was queued."""
        self.request_id = next(_request_ids)
        return self.send(control.request(name, arguments, self.request_id))

    def send(self, message: list[bytes]) -> bool:
        """Returns whether the message was queued."""
        if self.socket is None:
            return False
        try:
            send_now(self.socket, control.seal(message) if self._has_checksums else message)
        except zmq.Again:
            return False
        finally:
            self._network.selector.used(self.socket)
        return True

    def close(self) -> None:
        if self.socket is not None:
            self._network.security.sweeps.discard(self._sweep)
            self._network.selector.remove(self.socket)
            self.socket.close()
            self.socket = None
