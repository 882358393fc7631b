"""What the relay of an instance is told of replication."""

from dataclasses import dataclass

from shmcache.limits import LINK_SILENCE_MS_MAX


@dataclass(frozen=True, kw_only=True)
class RelayOptions:
    """The options of the configuration, with the numbers that they mean."""

    replica_of: str
    peers: tuple[str, ...]
    node: int
    tombstone_life_ms: int = 3_600_000
    announce: str
    """Address of the own router, as others reach it."""
    host: str = ""
    """See `Hello.host`."""
    in_cluster: bool = False
    """Whether the agent decides the role."""
    forward_writes: bool
    compress: bool
    replicas: int
    ack: str = "0"
    lag_bytes_max: int
    min_replicas: int = 0
    min_replicas_silence_ms: int = LINK_SILENCE_MS_MAX
    lost_writes_folder: str
    ancestry: str = ""
    """The file `ancestry` as of the instance's start. Empty in a cluster, and without a data directory."""
