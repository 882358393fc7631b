"""The attempts to get a connection whose server has answered. No I/O, no clock of its own."""

import math
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

from ..._engine import SESSION_PREFIX, is_interrupt
from ...errors import NotAuthorized, ShmcacheError
from ...limits import CLIENT_DIAL_AGAIN_S, HANDSHAKE_MS_MAX
from ...protocol.releases import OLDER, RELEASE
from ...protocol.wire import control_messages
from ..routing.policy import retry_delay, tries_again
from .remote_clock import ServerClock

Message = Sequence[bytes]
"""`[hop ..., header, payload]`."""
_TOKEN_BYTES: Final = 16


class Link(Protocol):
    """One TCP or Unix connection. It only moves bytes, never waits, and never reconnects."""

    has_ended: bool
    poll_s: float
    """How soon to call it again, if its descriptor does not signal everything. Otherwise infinite."""

    @property
    def largest_owed(self) -> int:
        """The bytes of the largest request that may be unanswered."""

    def connect(self) -> bool:
        """Continue the handshake, and return whether it is complete. Raises OSError, also NotAuthorized."""

    def send(self, message: Message) -> bool:
        """False: the server will not get it."""

    def receive(self) -> Sequence[Message]: ...

    def traffic(self) -> tuple[int, int, bool] | None:
        """As `_engine.TcpWatch.traffic`."""

    def close(self) -> None: ...


@dataclass(slots=True, eq=False, repr=False)
class Peer[L: Link]:
    """A link, and what its server has said in answer to the hello."""

    link: L
    token: bytes
    began_at: float
    """Of the handshake, and then of the hello."""
    is_greeted: bool = False
    clock: ServerClock | None = None
    router: bytes | None = None
    """Identifies the router process. None: the server keeps no session."""
    node: str = ""
    """Identifies the instance among those behind one address. Empty: it has not said."""
    epoch: int = 0
    epoch_at: float = 0.0
    """When that node's epoch began, on the own clock."""
    message_bytes: int = 0
    """A larger request ends the link. 0: the server has not said."""
    release: int = RELEASE
    """The server's. It is taken for this release if the server answers the greeting with an error."""


def clock_in(result: Any) -> int | None:
    return result["us"] if isinstance(result, dict) and isinstance(result.get("us"), int) else None


class Dialer[L: Link]:
    """A slow attempt goes on beside the next one: its network may be slow, or its address dead."""

    def __init__(
        self, open_link: Callable[[bytes, int], L], clock: Callable[[], float], *, greets: bool
    ) -> None:
        """`open_link` gets the token and the number of earlier attempts. It raises OSError."""
        self._open_link, self._clock, self._greets = open_link, clock, greets
        self.attempts: list[Peer[L]] = []
        self.error: OSError | None = None
        """Of an attempt that has failed in the latest `advance`."""
        self.next_at = -math.inf
        """When the next attempt may begin."""
        self._count = 0

    def advance(self, now: float, *, may_begin: bool) -> Peer[L] | None:
        """Returns the first attempt that has succeeded, and then closes the others."""
        self.error = None
        for peer in [*self.attempts]:
            if self._has_succeeded(peer, now):
                return peer
        if not may_begin or now < self.next_at or isinstance(self.error, NotAuthorized):
            return None
        token = SESSION_PREFIX + os.urandom(_TOKEN_BYTES) if self._greets else b""
        self.next_at = now + CLIENT_DIAL_AGAIN_S * 2 ** len(self.attempts)
        self._count += 1
        try:
            self.attempts.append(peer := Peer(self._open_link(token, self._count - 1), token, now))
        except OSError as error:
            self._fail(error, now)
            return None
        return peer if self._has_succeeded(peer, now) else None

    def _has_succeeded(self, peer: Peer[L], now: float) -> bool:
        try:
            if not self._shake_hands(peer, now):
                if now > peer.began_at + HANDSHAKE_MS_MAX / 1000:
                    raise TimeoutError("no handshake")
                return False
        except OSError as error:
            self.attempts.remove(peer)
            peer.link.close()
            self._fail(error, now)
            return False
        self.attempts.remove(peer)
        self.close()
        return True

    def _shake_hands(self, peer: Peer[L], now: float) -> bool:
        if not peer.is_greeted:
            if not peer.link.connect():
                return False
            if not self._greets:
                return True
            peer.is_greeted, peer.began_at = True, now
            # With id 0, because the requests that wait for this link have their ids already.
            peer.link.send(control_messages.request("clock", {"open": True}))
        if not (replies := peer.link.receive()):
            if peer.link.has_ended:
                raise ConnectionResetError("the server closed the connection")
            return False
        result = control_messages.read_reply([*replies[0]])
        if isinstance(result, ShmcacheError) and tries_again(result):
            raise ConnectionAbortedError(str(result))
        if (theirs_us := clock_in(result)) is not None:
            peer.clock = ServerClock(theirs_us, peer.began_at, self._clock())
            peer.router, peer.message_bytes = result.get("router"), result.get("message_bytes", 0)
            peer.node, peer.epoch = result.get("node", ""), result.get("epoch", 0)
            peer.epoch_at = self._clock() - (theirs_us - result.get("epoch_us", 0)) / 1e6
        if isinstance(result, dict):
            peer.release = result.get("release", OLDER)
        return True

    def _fail(self, error: OSError, now: float) -> None:
        if is_interrupt(error):
            raise error
        self.error, self.next_at = error, min(self.next_at, now + retry_delay(self._count))

    def close(self) -> None:
        self._count, self.next_at = 0, -math.inf
        while self.attempts:
            self.attempts.pop().link.close()
