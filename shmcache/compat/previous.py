"""What only the servers of the previous release need (docs/internals/releases.md)."""

from .._engine import RECORDS_VERSION
from ..protocol.releases import OLDEST_PEER


def flags_heartbeats(release: int) -> bool:
    """Whether a replica can subscribe to this upstream's heartbeats without its records."""
    return release > OLDEST_PEER


def records_version(release: int) -> int:
    """The newest version of log records that all workers of an instance can apply."""
    return RECORDS_VERSION if release > OLDEST_PEER else 3
