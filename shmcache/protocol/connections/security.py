"""CURVE for a process that serves: its keys, its authenticator, and which of its sockets use them."""

import contextlib
import os
import threading
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import zmq

from ...errors import ConfigError
from ...limits import REVOCATION_LOOK_S
from . import curve
from .allowed import AllowList

if TYPE_CHECKING:
    from ..wire.membership import NodeRecord


def _how(endpoint: str, mode: str) -> str:
    why = f"{endpoint} is not loopback, so other hosts can reach it"
    if mode == "on" and curve.is_loopback(endpoint):
        why = f"curve is on, also for {endpoint}, because of --curve on or the Redis port's password or ACL file"
    return (
        f"{why}: create a key pair with `shmcache keys generate server`, then pass --server-key server.key "
        "and the clients' public keys as --authorized DIRECTORY; or turn encryption off with --curve off"
    )


class Security:
    """One for each process and its ZeroMQ context.

    Call `server(socket, endpoint)` before `bind` and `client(socket, endpoint)` before `connect`. A socket
    is secured or plain as a whole: endpoints of both kinds need two sockets (`needs_curve` tells).
    """

    def __init__(
        self,
        mode: str,
        server_key: str = "",
        authorized: str = "",
        peer_keys: str = "",
        log: Any = None,
        nodes: "Callable[[], Iterable[NodeRecord]]" = tuple,
    ) -> None:
        """Reads nothing yet: an instance that only listens on loopback needs no keys. `nodes`: those of its cluster."""
        self._nodes = nodes
        self._mode, self._server_key, self._authorized, self._peer_keys = (
            mode,
            server_key,
            authorized,
            peer_keys,
        )
        self._log = log
        self._keys: curve.KeyPair | None = None
        self._allowed: AllowList | None = None
        self._authenticator: Any = None
        self._context: Any = None
        self._peers: AllowList | None = None
        self.lists: list[AllowList] = []
        """All that `watch` looks at."""
        self.sweeps: set[Callable[[], None]] = set()
        """Each ends what a revoked key has in progress. They are called again and again while there is one."""
        self._swept: frozenset[bytes] = frozenset()
        self._is_closed = threading.Event()

    def needs_curve(self, endpoint: str) -> bool:
        """Whether a socket at this endpoint is a secured one."""
        return curve.needs_curve(self._mode, endpoint)

    def check(self, listen: Iterable[str], connect: Iterable[str] = ()) -> None:
        """Read all that these endpoints need, once, before anything starts. Raises ConfigError."""
        for endpoint in listen:
            if self.needs_curve(endpoint):
                self._own_keys(endpoint)
                self._allow_list(endpoint)
        for endpoint in connect:
            if self.needs_curve(endpoint):
                self._own_keys(endpoint)
                self._peer(endpoint)

    def server(self, socket: "zmq.Socket[bytes]", endpoint: str) -> bool:
        """Prepare a socket for `bind(endpoint)`; returns whether it is secured. Raises ConfigError."""
        if not self.needs_curve(endpoint):
            return False
        keys, allowed = self._own_keys(endpoint), self._allow_list(endpoint)
        if self._authenticator is None:
            from zmq.auth.thread import ThreadAuthenticator

            # A thread that sleeps but for handshakes. One context has one authenticator.
            self._context = socket.context
            self._authenticator = ThreadAuthenticator(socket.context)
            self._authenticator.configure_curve_callback(curve.ZAP_DOMAIN, allowed)
            self._authenticator.start()
        assert self._context is socket.context, "all secured sockets of a process are of one context"
        curve.secure_server(socket, keys)
        return True

    def client(self, socket: "zmq.Socket[bytes]", endpoint: str, router: str = "") -> bytes:
        """Prepare a socket for `connect(endpoint)`; returns the peer's key, if any. Raises ConfigError.

        `router`: the peer's key may be known under this endpoint instead.
        """
        if not self.needs_curve(endpoint):
            return b""
        own, key = self._own_keys(endpoint), self._peer(endpoint, router)
        curve.secure_client(socket, own, key)
        self._watch_peers()
        return key

    def _watch_peers(self) -> None:
        """If `peer_keys` is a file or directory, and once it is valid."""
        if self._peers is None and os.path.exists(self._peer_keys):
            with contextlib.suppress(ConfigError):
                self._peers = AllowList(self._peer_keys, self._log, load=curve.load_peer_keys)
                self.lists.append(self._peers)

    def is_own_or_peer(self, key: bytes) -> bool:
        return (self._keys is not None and key == self._keys.public) or self._is_peer(key)

    def _is_peer(self, key: bytes) -> bool:
        self._watch_peers()
        return self._peers.keeps(key) if self._peers is not None else key.decode() == self._peer_keys

    def distrusts(self, key: bytes) -> bool:
        """Whether a key that `client` has returned has left the list that it came from."""
        if not any(key in one.revoked for one in self.lists) or self._is_peer(key):
            return False
        is_authorized = self._allowed is not None and self._allowed.keeps(key)
        return not (is_authorized and any(node.key == key.decode() for node in self._nodes()))

    @property
    def revoked(self) -> frozenset[bytes]:
        """The keys that have left `authorized`."""
        return self._allowed.revoked if self._allowed is not None else frozenset()

    def watch(self, add_bell: Callable[[int, Callable[[], None]], None]) -> None:
        """Have the process's loop run the `sweeps`. A thread reads the lists, because they may be long."""
        if not self._server_key:
            return
        bell = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)

        def look() -> None:
            while not self._is_closed.wait(REVOCATION_LOOK_S):
                for one in self.lists:
                    one.look()
                if self._swept or any(one.revoked for one in self.lists):
                    os.eventfd_write(bell, 1)

        def sweep() -> None:
            os.eventfd_read(bell)
            before, self._swept = self._swept, frozenset().union(*(one.revoked for one in self.lists))
            for one in list(self.sweeps):
                one()
            if keys := self._swept - before:
                self._log.warning("keys revoked", count=len(keys), key=min(keys).decode())

        add_bell(bell, sweep)
        threading.Thread(target=look, name="key lists", daemon=True).start()

    @property
    def denied(self) -> int:
        """Connections refused because their key is not on the list."""
        return self._allowed.denied if self._allowed is not None else 0

    def close(self) -> None:
        """End the authenticator, without which the context does not end."""
        self._is_closed.set()
        if self._authenticator is not None:
            self._authenticator.stop()
            self._authenticator = None

    def _own_keys(self, endpoint: str) -> curve.KeyPair:
        if not self._server_key:
            raise ConfigError(f"server_key: {_how(endpoint, self._mode)}")
        if self._keys is None:
            self._keys = curve.load_keypair(self._server_key)
        return self._keys

    def _allow_list(self, endpoint: str) -> AllowList:
        if not self._authorized:
            raise ConfigError(f"authorized: {_how(endpoint, self._mode)}")
        if self._allowed is None:
            self._allowed = AllowList(self._authorized, self._log)
            self.lists.append(self._allowed)
        return self._allowed

    def _peer(self, endpoint: str, router: str = "") -> bytes:
        known = curve.load_peers(self._peer_keys)
        key = curve.peer_key(known, endpoint) or curve.peer_key(known, router or endpoint)
        registered = {
            node.key.encode() for node in self._nodes() if (router or endpoint) in (node.router, node.agent)
        }
        if registered and key not in registered and self._authorized:
            # The nodes are changing their key. Write access to etcd is not enough to pose as one.
            key = next(iter(registered & curve.load_allowed(self._authorized).keys()), key)
        if key is None:
            raise ConfigError(
                f"peer_keys: no public key for {endpoint}: specify the peer's key, or a directory or file "
                f"with keys named by host ({curve.host_of(endpoint)}), or turn encryption off with --curve "
                "off"
            )
        return key


def security_settings(config: Any) -> dict[str, Any]:
    """The group [security] of a configuration as children get it, paths made absolute."""
    group = config.security
    peers = group.peer_keys
    return {
        "mode": group.curve,
        "server_key": group.server_key and os.path.abspath(group.server_key),
        "authorized": group.authorized and os.path.abspath(group.authorized),
        "peer_keys": os.path.abspath(peers) if peers and os.path.exists(peers) else peers,
    }
