"""The control connection to another instance's hub.

That hub is found through its router, and looked up again when it stops answering.
"""

import time
from typing import Any

import zmq

from ...limits import CHANNEL_LINK_LOST_S, CHANNEL_LINK_S, HIGH_WATER_MESSAGES
from ...protocol.wire.channels import seen_from
from ...protocol.wire.control import read_reply
from ..common.network.connection import OPEN_ERRORS, Connection, Network
from ..common.network.poller import Take


class HubConnection:
    _PEER = "the upstream hub"
    """For log messages."""
    _CONNECTED = "connected to an upstream hub"

    def __init__(self, network: Network, message_bytes: int, log: Any) -> None:
        self._network, self._message_bytes, self._log = network, message_bytes, log
        self.endpoints: list[str] = []
        self._turn = 0
        self._router: Connection | None = None
        self._control: Connection | None = None
        self._asked_at = self._heard_at = 0.0
        self.up = False
        self.unforwarded = self.forwarded = 0

    def set_routers(self, endpoints: list[str]) -> None:
        """Connect to the instance behind these routers (one is used), or to none."""
        if endpoints != self.endpoints:
            self._drop()
            self.endpoints, self._turn, self._asked_at = list(endpoints), 0, 0.0

    def figures(self) -> dict[str, Any]:
        return {
            "endpoints": self.endpoints,
            "up": self.up,
            "forwarded": self.forwarded,
            "unforwarded": self.unforwarded,
        }

    def tick(self, now: float) -> None:
        """Ask the router for the hub, or the hub whether it is still there."""
        if not self.endpoints or now - self._asked_at < CHANNEL_LINK_S:
            return
        self._asked_at = now
        if self._control is not None:
            if not self._is_lost(now):
                self._call("ping")
                return
            self._log.warning(f"lost the connection to {self._PEER}", endpoint=self.endpoints[self._turn])
            self._drop()
        if self._router is not None:
            self._router.close()
            self._turn = (self._turn + 1) % len(self.endpoints)
        endpoint = self.endpoints[self._turn]
        try:
            self._router = self._open(endpoint, self._on_router)
        except OPEN_ERRORS as error:
            self._router = None
            self._log.warning(f"cannot connect to {self._PEER}", endpoint=endpoint, reason=str(error))
            return
        self._router.call("channels", {})

    def _is_lost(self, now: float) -> bool:
        return now - self._heard_at > CHANNEL_LINK_LOST_S

    def _on_control(self, message: list[bytes]) -> None:
        if (answer := _result(message)) is not None:
            self._heard_at = time.monotonic()
            self._answered(answer)

    def _on_router(self, message: list[bytes]) -> None:
        match _result(message):
            case {"endpoints": [str(control), str(messages)]}:
                router = self.endpoints[self._turn]
            case _:
                return
        assert self._router is not None
        self._router.close()
        self._router = None
        try:
            self._control = self._open(seen_from(control, router), self._on_control)
            self._opened(seen_from(messages, router))
        except OPEN_ERRORS as error:
            self._log.warning(
                f"the endpoint of {self._PEER} is unusable", endpoint=control, reason=str(error)
            )
            self._drop()
            return
        self._heard_at = time.monotonic()
        self._control.call("ping", {})

    def _opened(self, messages: str) -> None:
        """The hub was found, and sends its messages at this endpoint."""

    def _answered(self, answer: Any) -> None:
        """The result of a control call. Only that of `ping` is a dict."""
        if isinstance(answer, dict) and not self.up:
            self.up = True
            self._log.info(self._CONNECTED, endpoint=self.endpoints[self._turn])

    def _drop(self) -> None:
        for connection in (self._router, self._control):
            if connection is not None:
                connection.close()
        self._router = self._control = None
        self.up = False

    def _open(self, endpoint: str, take: Take, kind: int = zmq.DEALER) -> Connection:
        connection = Connection(
            self._network,
            endpoint,
            take,
            kind=kind,
            router=self.endpoints[self._turn],
            maxmsgsize=2 * self._message_bytes + (1 << 20),
            rcvhwm=HIGH_WATER_MESSAGES,
            sndhwm=HIGH_WATER_MESSAGES,
            reconnect_ivl=50,
            reconnect_ivl_max=1000,
        )
        connection.open()
        return connection

    def _call(self, call: str, **arguments: Any) -> bool:
        """Send a control call if the connection is up. Returns whether it was queued."""
        return self.up and self._control is not None and self._control.call(call, arguments)

    def close(self) -> None:
        self._drop()


def _result(message: list[bytes]) -> Any:
    """The result of a control call; None if it was refused or is malformed."""
    result = read_reply(message) if len(message) == 2 else None
    return None if isinstance(result, Exception) else result
