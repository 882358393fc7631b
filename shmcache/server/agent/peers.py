"""The agent's connections to the other agents of its set."""

import contextlib
import time
from collections.abc import Callable, Iterable
from typing import Any

import zmq

from ...errors import ConfigError
from ...limits import AGENT_CALL_BYTES_MAX, AGENT_RECONNECT_S
from ...protocol.connections.families import connect
from ...protocol.connections.host_addresses import Unresolved, hosts_of, prefetch
from ...protocol.connections.security import Security
from ...protocol.wire.control import read_reply, seal, unseal
from ..common.poller import Selector
from ..common.sockets import send_now


class _Connection:
    def __init__(self, address: str) -> None:
        self.address = address
        self.socket: zmq.Socket[bytes] | None = None
        self.alive_at = 0.0
        """When it last answered, or was opened."""
        self.is_unresolved = False
        """Whether it waits for an address."""


class Peers:
    """A peer that does not answer is resolved and connected again, which also ends TCP's backoff."""

    def __init__(
        self, context: Any, selector: Selector, security: Security, take: Callable[[Any], None], log: Any
    ) -> None:
        """`take` gets the result of each call that is answered."""
        self._context, self._selector, self._security = context, selector, security
        self._take, self._log = take, log
        self._connections: dict[str, _Connection] = {}
        self._last_error = ""

    def connect(self, addresses: Iterable[str]) -> None:
        """Keep connections to exactly these agents."""
        wanted = set(addresses)
        for address in self._connections.keys() - wanted:
            self._close(self._connections.pop(address))
        for address in wanted - self._connections.keys():
            self._connections[address] = _Connection(address)
            self._open(self._connections[address])
        for connection in self._connections.values():
            if connection.is_unresolved and prefetch(hosts_of([connection.address])):
                self._open(connection)

    def send(self, message: list[bytes]) -> None:
        """To all of them. A peer that cannot take it at once misses it."""
        for connection in self._connections.values():
            if time.monotonic() - connection.alive_at > AGENT_RECONNECT_S:
                self._open(connection)
            if connection.socket is not None:
                with contextlib.suppress(zmq.Again):
                    send_now(connection.socket, seal(message))
                self._selector.used(connection.socket)

    def _open(self, connection: _Connection) -> None:
        self._close(connection)
        connection.alive_at, connection.is_unresolved = time.monotonic(), False
        dealer = self._context.socket(zmq.DEALER)
        dealer.linger, dealer.sndhwm, dealer.maxmsgsize = 0, 1, AGENT_CALL_BYTES_MAX
        try:
            self._security.client(dealer, connection.address)
            connect(dealer, connection.address, 0)
        except Unresolved:
            dealer.close()
            connection.is_unresolved = True
            return
        except (ConfigError, zmq.ZMQError) as error:
            dealer.close()
            if str(error) != self._last_error:
                self._last_error = str(error)
                self._log.error("cannot connect to an agent", agent=connection.address, reason=str(error))
            return
        connection.socket = dealer
        self._selector.add(dealer, lambda message: self._on_reply(connection, message))

    def _on_reply(self, connection: _Connection, message: list[bytes]) -> None:
        if (inner := unseal(message)) is not None:
            connection.alive_at = time.monotonic()
            self._take(read_reply(inner))

    def _close(self, connection: _Connection) -> None:
        if connection.socket is not None:
            self._selector.remove(connection.socket)
            connection.socket.close()
            connection.socket = None
