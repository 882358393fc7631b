"""What only the servers of the previous release need. Each release empties this module and fills it again.

The previous release, commit e86580b9, sends no release number. It is recognised by fields that the
releases before it lack.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from ..limits import LIBRARIES_ASK_MS
from ..protocol.releases import OLDER, OLDEST_PEER, check_release

# --- what its servers expect from ours --------------------------------------------------------------
WORKER_REPORT: Final = {"reaches": True, "sweeps": True, "joins": True}
"""Its supervisor copies these into the directory, where they stand for its release."""
RELAY_REPORT: Final = {"stores_role": True}
"""Without this, its supervisor deletes the stored role."""
PING: Final = {"any_size": True, "knows_links": True}
"""Without these, its hub lowers the limit of messages and counts as a client of ours."""
ANY_SIZE: Final = b"?any-size\0"
"""Its hub sends large messages only to hubs that subscribe to this."""

# --- how its servers are recognised -----------------------------------------------------------------
PACKAGE_PROBE: Final = "import importlib.util as u; u.find_spec('shmcache.protocol.shm.held') and print(1)"
"""A program that prints nothing with the packages of older releases."""


def release_if(has_its_field: object) -> int:
    """The release of a server that has sent no number."""
    return OLDEST_PEER if has_its_field else OLDER


def release_of_shard(joins: bool, generation: int) -> int:
    """Its supervisor sets `joins` when a worker of its release first reports a generation."""
    return release_if(joins or not generation)


def release_of_topology(answer: Mapping[str, Any]) -> int:
    is_starting = not all(shard["endpoints"] for shard in answer["shards"])
    return release_if(answer.get("joins") or ("joins" in answer and is_starting))


def defers_reads(topology: Mapping[str, Any]) -> bool:
    """Its router refuses the deferred reads of a bundle, so the client would need a second request."""
    return "release" in topology


def release_of_agent(state: Mapping[str, Any]) -> int:
    """Until its relay has reported, the relays' handshake has to decide."""
    return release_if(state["relay"] is None or "is_stopping" in state["relay"])


def check_primary(replica_release: int, coordinates: object) -> None:
    """Its replicas forward writes to a primary of any release. `coordinates` is all that they say of it.

    Our replicas check their primary themselves. What they say may date from before their upgrade.
    """
    if replica_release == OLDEST_PEER:
        check_release(release_if(coordinates), "the primary to which this replica forwards writes")


# --- function libraries, which its log does not carry -----------------------------------------------
def withholds_libraries(upstream_release: int) -> bool:
    """Only its relay sends no number. A rolling restart replaces the workers before the relay."""
    return not upstream_release


def lacks_libraries(asked_with: str | None, digest: str | None) -> bool:
    """Its replicas send a digest when they ask for libraries, and ours in the handshake. None: unknown."""
    return asked_with not in (None, digest)


class LibraryPoller:
    """Copies the libraries of its primary, for as long as one link lasts."""

    def __init__(self, ask: Callable[[], Any], apply: Callable[[bytes], Any], log: Any) -> None:
        """`ask` returns the future of a `LibraryData`, and `apply` the workers' `Batch`."""
        self._ask, self._apply, self._log = ask, apply, log
        self._due, self._last_error = 0.0, ""
        self._asked: Any = None
        self._applying: Any = None

    @property
    def is_asking(self) -> bool:
        return self._asked is not None

    def ask(self) -> None:
        self._asked = self._ask()

    def tick(self, now: float) -> None:
        if self._asked is not None and (reply := self._asked.result) is not None:
            self._asked, error = None, str(reply) if isinstance(reply, Exception) else ""
            if error and error != self._last_error:
                self._log.warning("cannot copy the function libraries from the primary", reason=error)
            if not error and reply.data:
                # The next question acknowledges them.
                self._applying, self._due = self._apply(reply.data), 0.0
            self._last_error = error
        if now >= self._due and (self._applying is None or self._applying.is_done):
            self._due = now + LIBRARIES_ASK_MS / 1000
            self.ask()
