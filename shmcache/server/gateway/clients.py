"""A gateway's clients. The port accepts them, and Python makes a `Connection` only when it needs one."""

import functools
import socket
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..._engine import TlsContext
from ...limits import LISTEN_BACKLOG_CONNECTIONS
from ...protocol.commands import REDIS_VERSION
from .arguments import address
from .connection import Connection
from .replies import encode

if TYPE_CHECKING:
    from .gateway import Gateway

_KEEPALIVE_S_MAX: Final = 32_767
"""The kernel takes no more."""
_ANY_ID: Final = 1 << 62


class Welcome(NamedTuple):
    """The terms on which the port admits clients."""

    logins: list[tuple[bool, bytes | None]]
    """For the data ports and the Sentinel ports: whether a client must log in, and its rights."""
    is_protected: bool
    """The data ports refuse other hosts."""
    clients_max: int
    tls: TlsContext | None
    hellos: list[list[bytes]]
    """See `hello_parts`."""


def hello_reply(resp: int, id_: int, mode: str, *, is_replica: bool) -> dict[bytes, Any]:
    role = {} if mode == "sentinel" else {b"role": b"slave" if is_replica else b"master"}
    server = {b"server": b"redis", b"version": REDIS_VERSION.encode(), b"proto": resp}
    return server | {b"id": id_, b"mode": mode.encode()} | role | {b"modules": []}


@functools.cache
def hello_parts(mode: str, *, is_replica: bool) -> list[list[bytes]]:
    """For the port: the reply in RESP2 and in RESP3, each before and after the client's id."""
    replies = (encode(hello_reply(resp, _ANY_ID, mode, is_replica=is_replica), resp) for resp in (2, 3))
    return [reply.split(b"%d" % _ANY_ID) for reply in replies]


class Arrival(NamedTuple):
    """A connection as the port has admitted it. The addresses are None on a Unix socket."""

    id: int
    peer: tuple[str, int] | None
    local: tuple[str, int] | None
    descriptor: int
    has_tls: bool
    is_sentinel: bool
    is_authenticated: bool
    resp3: bool
    age_s: float


class Clients:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._listeners: list[socket.socket] = []
        self._keepalive_s: int | None = None
        self.known: dict[int, Connection] = {}
        """Those that Python has met. The port reports only their ends."""

    def all(self) -> dict[int, Connection]:
        """By id."""
        gateway = self._gateway
        for arrival in sorted(map(Arrival._make, gateway.port.take_arrivals())):
            peer, local = (self._address(name) for name in (arrival.peer, arrival.local))
            client = self.known[arrival.id] = Connection(gateway, arrival.id, peer, local, arrival.descriptor)
            client.has_tls, client.is_sentinel = arrival.has_tls, arrival.is_sentinel
            client.is_authenticated = arrival.is_authenticated
            client.resp = 3 if arrival.resp3 else 2
            client.created -= arrival.age_s
        return self.known

    def get(self, id_: int) -> Connection | None:
        return self.known.get(id_) or self.all().get(id_)

    def sender(self, id_: int, peer: tuple[str, int] | None) -> tuple[str, bytes]:
        """Address and name of an event's client. The event has the `peer` of an unknown one."""
        client = self.known.get(id_)
        return (self._address(peer), b"") if client is None else (client.peer, client.name)

    def _address(self, name: tuple[str, int] | None) -> str:
        """A client of a Unix socket has no name, and is shown with the server's."""
        return address(name or self._gateway.settings.path)

    def listen(self, listener: socket.socket, *, has_tls: bool, is_sentinel: bool) -> None:
        """Have the port accept the clients of a bound socket."""
        self._listeners.append(listener)
        self._set_options(listener)
        listener.setblocking(False)
        listener.listen(LISTEN_BACKLOG_CONNECTIONS)
        self._gateway.port.listen(listener.fileno(), has_tls, is_sentinel)

    def keep_alive(self, seconds: int) -> None:
        """As in Redis, TCP probes a new client that is silent for so long, up to three times. 0: never."""
        if seconds != self._keepalive_s:
            self._keepalive_s = seconds
            for listener in self._listeners:
                self._set_options(listener)

    def _set_options(self, listener: socket.socket) -> None:
        """Accepted sockets inherit them."""
        if listener.family == socket.AF_UNIX:
            return
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bool(self._keepalive_s))
        options = {socket.TCP_NODELAY: 1}
        if seconds := self._keepalive_s:
            options |= {
                socket.TCP_KEEPIDLE: seconds,
                socket.TCP_KEEPINTVL: max(1, seconds // 3),
                socket.TCP_KEEPCNT: 3,
            }
        for option, value in options.items():
            listener.setsockopt(socket.IPPROTO_TCP, option, min(value, _KEEPALIVE_S_MAX))

    def close(self) -> None:
        for listener in self._listeners:
            listener.close()
