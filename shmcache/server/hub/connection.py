"""The control connection to another instance's hub.

That hub is found through its router, and looked up again when it stops answering.
"""

import time
from collections import deque
from typing import Any, Final

import zmq

from ...errors import ReleaseMismatch
from ...limits import (
    CHANNEL_LINK_BYTES_PER_S_MIN,
    CHANNEL_LINK_LOST_S,
    CHANNEL_LINK_S,
    CHANNEL_RECEIVE_MESSAGES,
)
from ...protocol.wire.channels import seen_from
from ...protocol.wire.control import read_reply
from ...protocol.wire.frames import request_id_of
from ..common.network.connection import OPEN_ERRORS, Connection, Network
from ..common.network.poller import Take
from .listener import FRAME_BYTES_MAX
from .requests import PING, Forwarded, check_ping

_ENTRY_OVERHEAD_BYTES: Final = 256


def size_of(entry: Forwarded) -> int:
    """What a message counts for in batches and queues."""
    return len(entry[1]) + len(entry[2]) + _ENTRY_OVERHEAD_BYTES


class HubConnection:
    _PEER = "the upstream hub"
    """For log messages."""
    _CONNECTED = "connected to an upstream hub"

    def __init__(self, network: Network, log: Any) -> None:
        self._network, self._log = network, log
        self.endpoints: list[str] = []
        self._turn = 0
        self._router: Connection | None = None
        self._control: Connection | None = None
        self._asked_at = self._heard_at = 0.0
        self.up = False
        self._unanswered: deque[tuple[int, int]] = deque()
        """Request id and size of each call with messages."""
        self._unanswered_bytes = 0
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
                self._call("ping", **PING)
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
        return now - self._heard_at > self._timeout_s

    @property
    def _timeout_s(self) -> float:
        size = self._unanswered[0][1] if self._unanswered else 0
        return CHANNEL_LINK_LOST_S + size / CHANNEL_LINK_BYTES_PER_S_MIN

    def _on_control(self, message: list[bytes]) -> None:
        if (answer := _result(message)) is not None:
            self._heard_at = time.monotonic()
            # Answers keep their order, so earlier calls have left the queue too.
            while self._unanswered and self._unanswered[0][0] <= request_id_of(message[0]):
                self._unanswered_bytes -= self._unanswered.popleft()[1]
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
        self._control.call("ping", PING)

    def _opened(self, messages: str) -> None:
        """The hub was found, and sends its messages at this endpoint."""

    def _answered(self, answer: Any) -> None:
        """The result of a control call. Only that of `ping` is a dict."""
        if not isinstance(answer, dict):
            return
        try:
            check_ping(answer, f"{self._PEER} at {self.endpoints[self._turn]}")
        except ReleaseMismatch as error:
            self._log.warning(f"refusing {self._PEER}", reason=str(error))
            return self._drop()
        if not self.up:
            self.up = True
            self._log.info(self._CONNECTED, endpoint=self.endpoints[self._turn])

    def _drop(self) -> None:
        for connection in (self._router, self._control):
            if connection is not None:
                connection.close()
        self._router = self._control = None
        self._unanswered, self._unanswered_bytes = deque(), 0
        self.up = False

    def _open(self, endpoint: str, take: Take, kind: int = zmq.DEALER) -> Connection:
        connection = Connection(
            self._network,
            endpoint,
            take,
            kind=kind,
            router=self.endpoints[self._turn],
            maxmsgsize=FRAME_BYTES_MAX,
            rcvhwm=CHANNEL_RECEIVE_MESSAGES,
            # The callers limit messages in bytes. A limit here would silently drop subscriptions.
            sndhwm=0,
            reconnect_ivl=50,
            reconnect_ivl_max=1000,
        )
        connection.open()
        return connection

    def _call(self, call: str, **arguments: Any) -> bool:
        """Send a control call if the connection is up. Returns whether it was queued."""
        if not self.up or self._control is None or not self._control.call(call, arguments):
            return False
        if size := sum(map(size_of, arguments.get("messages", ()))):
            self._unanswered.append((self._control.request_id, size))
            self._unanswered_bytes += size
        return True

    def close(self) -> None:
        self._drop()


def _result(message: list[bytes]) -> Any:
    """The result of a control call; None if it was refused or is malformed."""
    result = read_reply(message) if len(message) == 2 else None
    return None if isinstance(result, Exception) else result
