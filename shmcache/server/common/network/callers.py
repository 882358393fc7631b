"""Which CURVE key a message came with, for the listening sockets that Python reads."""

from collections.abc import Callable
from typing import Any, Final

import zmq

from ....protocol.connections.security import Security
from .sockets import ConnectionCounter

_SOURCE: Final = int(zmq.SRCFD)


class KeyedSocket(zmq.Socket[bytes]):
    """For `Selector`, which receives a message as frames and hands it on at once.

    ZeroMQ tells a connection's key only with its messages. It sends nothing to one that has sent none.
    """

    key: str = ""
    """The public key of the latest message's sender, as the authenticator names it; empty without CURVE."""
    is_revoked: bool = False
    """Whether that key has lost its right to this socket."""
    _keys: dict[int, bytes]
    """By descriptor. One may have been reused since, by a connection that has sent nothing yet."""
    _has_lost: Callable[[bytes], bool] | None = None
    _connections: ConnectionCounter

    def secure(
        self,
        security: Security,
        endpoint: str,
        connections: ConnectionCounter,
        admits: Callable[[bytes], bool] | None = None,
    ) -> None:
        """Instead of `Security.server`. A key loses its connections once it is revoked or not admitted."""
        if security.server(self, endpoint):
            self._keys, self._connections = {}, connections
            self._has_lost = lambda key: key in security.revoked or (admits is not None and not admits(key))
            security.sweeps.add(self._sweep)

    def recv(self, *arguments: Any, **options: Any) -> Any:
        frame = super().recv(*arguments, **options)
        if self._has_lost is not None and not frame.more:
            try:
                self.key, fd = frame.get("User-Id"), frame.get(_SOURCE)
            except zmq.ZMQError:
                # An XPUB's own message about a subscriber that has gone.
                return frame
            self._keys[fd] = key = self.key.encode()
            self.is_revoked = self._has_lost(key)
            if self.is_revoked:
                del self._keys[fd]
                self._connections.end([fd])
        return frame

    def _sweep(self) -> None:
        assert self._has_lost is not None
        lost = set(filter(self._has_lost, set(self._keys.values())))
        self._connections.end([fd for fd, key in self._keys.items() if key in lost])
        self._keys = {fd: key for fd, key in self._keys.items() if key not in lost}
