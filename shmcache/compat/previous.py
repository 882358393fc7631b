"""What only the servers of the previous release need. Each release empties this module and fills it again.

The previous release, commit e86580b9, sends no release number. It is recognised by fields that the
releases before it lack.
"""

from collections.abc import Mapping
from typing import Any, Final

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


def release_of_agent(state: Mapping[str, Any]) -> int:
    """Until its relay has reported, the relays' handshake has to decide."""
    return release_if(state["relay"] is None or "is_stopping" in state["relay"])


def check_primary(replica_release: int, coordinates: object) -> None:
    """Its replicas forward writes to a primary of any release. `coordinates` is all that they say of it.

    Our replicas check their primary themselves. What they say may date from before their upgrade.
    """
    if replica_release == OLDEST_PEER:
        check_release(release_if(coordinates), "the primary to which this replica forwards writes")
