"""What a slot move's target is configured to protect less well than its source. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Any, Final, Self

from shmcache.protocol.wire.needs import Ack, needed

_NO_DISK: Final = "no --data-dir"
_MANUAL: Final = "snapshots only on request"
_SCHEDULED: Final = "scheduled snapshots"
_DISKS: Final = (_NO_DISK, _MANUAL, _SCHEDULED, "--aof no", "--aof everysec", "--aof always")
"""The least durable first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Protection:
    """Of a replica set, by the options of its primary. None: the node has not told it."""

    replicas: int
    ack: Ack | None = None
    disk: str | None = None
    snapshot_every_ms: float = inf
    has_archive: bool | None = None
    policy: str | None = None

    @classmethod
    def of(cls, overview: Mapping[str, Any], replicas: int) -> Self:
        """`overview`: the router's answer."""
        keeper = overview["keeper"]
        if keeper is None:
            # With an AOF state, the keeper exists but has not answered.
            keeper = {"has_archive": None if overview["aof"] else False, "snapshot_every_ms": 0}
            disk = None if overview["aof"] else _NO_DISK
        elif keeper["aof"]:
            disk = f"--aof {keeper['aof']['policy']}"
        else:
            schedules = "snapshot_every_ms", "snapshot_after_writes", "save_points"
            disk = _SCHEDULED if any(keeper[name] for name in schedules) else _MANUAL
        return cls(
            replicas=replicas,
            ack=(overview["relay"] or {}).get("ack"),
            disk=disk,
            snapshot_every_ms=keeper["snapshot_every_ms"] or inf,
            has_archive=keeper["has_archive"],
            policy=next((shard["policy"] for _, shard in overview["shards"]), None),
        )

    @property
    def evicts(self) -> bool:
        return self.policy not in (None, "noeviction")


def _acknowledgements(ack: Ack, replicas: int) -> int:
    return needed(ack, replicas, has_standby=replicas > 0)


def shortfalls(source: Protection, target: Protection) -> list[str]:
    """Each completes the words `the target has`."""
    found = []
    if target.replicas < source.replicas:
        found.append(f"{target.replicas} replica(s) instead of {source.replicas}")
    if source.ack is not None and target.ack is not None:
        before, after = (_acknowledgements(one.ack or 0, one.replicas) for one in (source, target))
        if after < before and target.ack != source.ack:
            found.append(f"--ack {target.ack} instead of --ack {source.ack}")
    if source.disk and target.disk and _DISKS.index(target.disk) < _DISKS.index(source.disk):
        found.append(f"{target.disk} instead of {source.disk}")
    elif source.disk == target.disk == _SCHEDULED and source.snapshot_every_ms < target.snapshot_every_ms:
        found.append("a longer --snapshot-every")
    if source.has_archive and target.has_archive is False:
        found.append("no --archive")
    if target.evicts and _evictable(target.policy) > _evictable(source.policy):
        found.append(f"--policy {target.policy} instead of --policy {source.policy}")
    return found


def _evictable(policy: str | None) -> int:
    """0: no key; 1: keys with a TTL; 2: all keys, or the policy is not known."""
    return 0 if policy == "noeviction" else 1 if policy and policy.startswith("volatile-") else 2
