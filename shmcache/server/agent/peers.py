"""The agent's connections to the other agents of its set."""

import time
from collections.abc import Callable, Iterable
from typing import Any

from ...limits import AGENT_CALL_BYTES_MAX, AGENT_RECONNECT_S
from ...protocol.connections.host_addresses import Unresolved, hosts_of, prefetch
from ...protocol.wire.control import read_reply
from ..common.network.connection import OPEN_ERRORS, Connection, Network


class _Peer(Connection):
    alive_at = 0.0
    """When it last answered, or was opened."""
    is_unresolved = False
    """Whether it waits for an address."""


class Peers:
    """A peer that does not answer is resolved and connected again, which also ends TCP's backoff."""

    def __init__(self, network: Network, take: Callable[[Any], None], log: Any) -> None:
        """`take` gets the result of each call that is answered."""
        self._network, self._take, self._log = network, take, log
        self._peers: dict[str, _Peer] = {}
        self._last_error = ""

    def connect(self, addresses: Iterable[str]) -> None:
        """Keep connections to exactly these agents."""
        wanted = set(addresses)
        for address in self._peers.keys() - wanted:
            self._peers.pop(address).close()
        for address in wanted - self._peers.keys():
            self._add(address)
        for peer in self._peers.values():
            if peer.is_unresolved and prefetch(hosts_of([peer.endpoint])):
                self._open(peer)

    def send(self, message: list[bytes]) -> None:
        """To all of them. A peer that cannot take it at once misses it."""
        for peer in self._peers.values():
            if time.monotonic() - peer.alive_at > AGENT_RECONNECT_S:
                self._open(peer)
            peer.send(message)

    def _add(self, address: str) -> None:
        def on_reply(message: list[bytes]) -> None:
            peer.alive_at = time.monotonic()
            self._take(read_reply(message))

        peer = self._peers[address] = _Peer(
            self._network, address, on_reply, has_checksums=True, sndhwm=1, maxmsgsize=AGENT_CALL_BYTES_MAX
        )
        self._open(peer)

    def _open(self, peer: _Peer) -> None:
        peer.alive_at, peer.is_unresolved = time.monotonic(), False
        try:
            peer.open(dns_timeout_s=0)
        except Unresolved:
            peer.is_unresolved = True
        except OPEN_ERRORS as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                self._log.error("cannot connect to an agent", agent=peer.endpoint, reason=str(error))
