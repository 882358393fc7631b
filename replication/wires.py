"""The interfaces between the code that talks to other relays and the relay process, which has the sockets."""

from collections.abc import Callable
from typing import Any, Protocol

Request = Callable[[list[bytes], str, dict[str, Any]], None]
"""(Route, call, arguments): a call to a replica, over the connection that the replica has made."""
Offload = Callable[[Callable[[], Any], Callable[[Any], None]], None]
"""(Work, done): calls `work` in another thread, and then `done` with its result in this one."""


def run_at_once(work: Callable[[], Any], done: Callable[[Any], None]) -> None:
    """An `Offload` without a thread."""
    done(work())


class Wires(Protocol):
    """The connections to one upstream."""

    def open(self, relay: str, log: str) -> None:
        """Connect to the upstream's relay, without subscribing to its logs."""

    def subscribe(self, shards: int) -> None:
        """Subscribe to the logs, always over a new connection."""

    def reconnect(self) -> None:
        """Connect to the upstream's relay again. Earlier requests get no reply."""

    def close(self) -> None: ...
    def ask_router(self, call: str, arguments: dict[str, Any]) -> int:
        """Returns the request id."""

    def ask(self, call: str, arguments: dict[str, Any]) -> int: ...
    def acknowledge(self, data: bytes) -> None: ...
    def ask_slice(self, lane: int, call: str, arguments: dict[str, Any]) -> int:
        """As `ask`, over a connection for slices. Requests with the same `lane` keep their order."""

    def close_slices(self) -> None:
        """Close those connections. Earlier requests get no reply, and the next one connects again."""

    def offload(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """See `Offload`."""


class Listener(Protocol):
    """Gets what arrives on `Wires`: see `Link`."""

    def answer(self, request_id: int, result: Any) -> None: ...
    def damaged(self, *, is_slice: bool = False) -> None: ...
    def log(self, message: bytes) -> None: ...
