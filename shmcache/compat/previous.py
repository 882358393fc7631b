"""What only the servers of the previous release need (docs/internals/releases.md)."""

from ..protocol.releases import OLDEST_PEER


def flags_heartbeats(release: int) -> bool:
    """Whether a replica can subscribe to this upstream's heartbeats without its records."""
    return release > OLDEST_PEER
