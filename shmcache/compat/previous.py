"""What only the servers of the previous release need (docs/internals/releases.md)."""

from typing import Final

from .._engine import RECORDS_VERSION

_PREVIOUS: Final = 3


def flags_heartbeats(release: int) -> bool:
    """Whether a replica can subscribe to this upstream's heartbeats without its records."""
    return release > _PREVIOUS


def records_version(release: int) -> int:
    """The newest version of log records that all workers of an instance can apply."""
    return RECORDS_VERSION if release > _PREVIOUS else 3
