"""A call to the relay of an instance that this one does not follow. Its router knows the relay's endpoint."""

import time
from collections.abc import Callable
from math import inf
from typing import Any

import zmq

from ...errors import CacheTimeout, ConfigError, ResponseError, Unavailable
from ...limits import DNS_REPEAT_S, LINEAGE_MS_MAX, MESSAGE_BYTES_MAX
from ...protocol.connections.host_addresses import Unresolved
from ...protocol.wire.control import read_reply
from ...replication.greeting import reachable
from ...replication.messages import Announce, Endpoints, Locate, Message, decode, encode
from ..common.network.connection import Connection, Network


class Question:
    """`take` gets the result or an exception, once. CacheTimeout means that not even the router answered."""

    def __init__(self, network: Network, address: str, call: Message, take: Callable[[Any], None]) -> None:
        self._call, self._take = call, take
        size = 2 * MESSAGE_BYTES_MAX
        self._router = Connection(network, address, self._on_router, maxmsgsize=size)
        self._relay = Connection(
            network, "", self._on_relay, has_checksums=True, router=address, maxmsgsize=size
        )
        # The peer may spend `patience_ms` on asking other instances.
        timeout_ms = getattr(call, "patience_ms", LINEAGE_MS_MAX) + LINEAGE_MS_MAX // 4
        self._until = time.monotonic() + timeout_ms / 1000
        self._retry_at = inf
        self._at_timeout: Exception = CacheTimeout("no answer")

    def start(self) -> None:
        self._retry_at = inf
        self._send(self._router, Locate())

    def tick(self, now: float) -> None:
        if now >= self._until:
            self._end(self._at_timeout)
        elif now >= self._retry_at:
            self.start()

    def _send(self, connection: Connection, call: Message) -> None:
        self._router.close()
        try:
            connection.open()
        except (ConfigError, zmq.ZMQError) as error:
            self._end(error)
        except Unresolved:
            # An announcement is repeated anyway, for ever if its host is gone.
            self._retry_at = inf if isinstance(self._call, Announce) else time.monotonic() + DNS_REPEAT_S
        else:
            connection.call(call.CALL, encode(call))

    def _on_router(self, message: list[bytes]) -> None:
        self._at_timeout = Unavailable("its relay does not answer")
        result = decode(Endpoints, read_reply(message))
        if isinstance(result, ResponseError) and result.code == "UNAVAILABLE":
            # Its relay is starting.
            self._retry_at = time.monotonic() + LINEAGE_MS_MAX / 16_000
        elif isinstance(result, Exception):
            self._end(result)
        else:
            self._relay.endpoint = reachable(result.relay, self._router.endpoint)
            self._send(self._relay, self._call)

    def _on_relay(self, message: list[bytes]) -> None:
        self._end(read_reply(message))

    def _end(self, result: Any) -> None:
        self._router.close()
        self._relay.close()
        self._take(result)
