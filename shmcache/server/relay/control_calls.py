"""The relay's control calls (docs/internals/replication.md): who may make them, and those that only read."""

import time
from typing import Any

from ...errors import ConfigError, ResponseError
from ...protocol.shown import shown
from ...protocol.wire.membership import RelayReport
from ...protocol.wire.needs import parse_ack
from ...replication.effects import SaveLost
from ...replication.messages import CALLS, Message, decode, encode
from ...replication.receiving.link import Link
from ...replication.relay import Relay
from ...replication.verification import verify_calls
from ..common.stats import process_stats
from .lost_writes import save_lost
from .progress import Transfers

_ROLE_CHANGES = {
    "replicate": "`shmcache cluster status` shows its primary; to follow another instance, "
    "restart it without --cluster",
    "demote": "use `shmcache cluster failover`, or `shmcache cluster leave` before maintenance",
    "promote": "use `shmcache cluster failover --to NODE`, "
    "with --accept-loss if primary and standby are both off",
    "switchover": "use `shmcache cluster failover --to NODE`",
    "promoted": "use `shmcache cluster failover`",
    "fence": "use `shmcache cluster failover`",
    "announce": "use `shmcache cluster failover`",
}
"""Calls that a cluster node refuses, and what to do instead."""
READING_CALLS = frozenset(
    {"digests", "entries", "large_keys", "replicas", "served", "lineage", "replication"}
)
"""With `--operator-keys`, other hosts need an operator's or a node's key for all other calls."""
_LOCAL_CALLS = frozenset({"replicate", "promote", "switchover", "need_replicas", "forget", "cluster"})


def _decoded[T](kind: type[T], arguments: object) -> T:
    if isinstance(found := decode(kind, arguments), Exception):
        raise ResponseError("PROTOCOL", str(found))
    return found


class RelayCalls:
    def __init__(self, relay: Relay, log: Any) -> None:
        self._relay, self._node, self._log = relay, relay.node, log
        self.transfers = Transfers(relay, log)
        self._losses: dict[str, Any] = {"lost_writes": 0}
        """Fields of `RelayReport`."""

    def read(self, name: str, arguments: object, *, is_local: bool) -> Message | dict[str, Any]:
        """The call for the core, or the result if it only reads. Raises ShmcacheError, EngineError."""
        steering = self._relay.steering
        if steering is not None and name in _ROLE_CHANGES:
            raise ConfigError(
                f"this instance is a node of a cluster, which decides its role: {_ROLE_CHANGES[name]}"
            )
        match name:
            case "replicas":
                return self._status()
            case "move" if is_local and steering is not None:
                return steering.mover.report.to_json()
            case "digests" | "entries" | "large_keys":
                call = encode(_decoded(CALLS[name], arguments))
                return verify_calls.answer(self._node.logs.reader, call["shard"], name, call)
            case "replication":
                # A replica asks the router for this port.
                raise ConfigError("this is the port of its relay; use the address of its --listen")
        kind = CALLS.get("replicate" if name == "demote" else name)
        if not is_local and (kind is None or kind.CALL in _LOCAL_CALLS):
            raise ResponseError("DENIED", f"{name!r} is allowed only from the instance's own host")
        if kind is None:
            raise ResponseError("PROTOCOL", f"unknown control call {name!r}")
        return _decoded(kind, arguments)

    def on_wire(self, result: object) -> Any:
        """The result of an `Answer`, with what only the process knows."""
        if isinstance(result, RelayReport) and self._relay.steering is not None:
            more = {
                "move": self._relay.steering.mover.report.to_json(),
                "progress": self.transfers.incoming(),
            }
            return result.to_json() | self._losses | more
        return self._status() if result is None else encode(result)

    def save_lost(self, lost: SaveLost) -> None:
        node = self._node
        count, missed_bytes, path = save_lost(node.logs, lost, node.settings.lost_writes_folder, node.name)
        if not (count or lost.positions):
            return
        if count and node.settings.lost_writes_folder and path is None:
            self._log.error("cannot save the lost writes", folder=node.settings.lost_writes_folder)
        self._losses["lost_writes"] += count
        self._losses.update(
            loss_ms=node.context.unix_ms,
            loss_writes=count,
            loss_is_partial=missed_bytes > 0,
            loss_file=shown(str(path or "")),
        )
        fields = {"records": count, "beyond_ring_bytes": missed_bytes, "saved_to": str(path or "")}
        self._log.warning("writes that were never replicated are dropped", upstream=lost.upstream, **fields)

    def _status(self) -> dict[str, Any]:
        """Role, links and followers, for people and metrics."""
        relay, node, identity, now = self._relay, self._node, self._node.state.identity(), time.monotonic()
        return {
            "instance": node.name,
            "role": identity.role,
            "replica_id": identity.replica_id,
            "epoch": identity.epoch,
            "history": f"{identity.history:016x}",
            "shards": node.logs.shards,
            "log_bytes": sum(node.heads().values()),
            "upstream": identity.upstream,
            "lacks_data": relay.lacks_data,
            "unreached_peers": node.peers.unreached,
            "catching_up": node.peers.is_catching_up,
            "never_synced": node.has_never_synced,
            "splits": [split._asdict() for split in node.splits.latest],
            "conflicts": (conflicts := node.conflicts.rows()),
            "conflict_count": len(conflicts),
            "role_error": node.role_file.error,
            "paused": node.is_paused,
            "relay": identity.relay_endpoint,
            "log": identity.log_endpoint,
            "lost_writes": self._losses["lost_writes"],
            "published": {
                name: getattr(node.publisher, name) for name in ("records", "frames", "bytes", "overtaken")
            },
            "links": [self._link_status(link, now) for link in relay.roles.links.values()],
            "replicas": relay.followers.rows(now),
            "progress": self.transfers.to_json(now),
            "process": process_stats(),
        } | (
            {"move": relay.steering.mover.report.to_json(), "ack": parse_ack(node.settings.ack)}
            if relay.steering
            else {}
        )

    def _link_status(self, link: Link, now: float) -> dict[str, Any]:
        stream, latest = link.stream, link.latest
        shards, as_of_ms = (latest.shards, latest.positions.current_as_of_ms) if latest else ([], 0)
        return {
            "upstream": link.remote.address,
            "instance": latest.welcome.instance if latest else "",
            "state": link.state,
            "last_error": link.last_error,
            "applied_bytes": sum(s.applied for s in shards),
            "lag_bytes": sum(max(0, s.follower.head - s.applied) for s in shards),
            "lag_ms": time.time_ns() // 1_000_000 - as_of_ms if as_of_ms else None,
            "caught_up": stream is not None and stream.is_caught_up,
            **{
                name: sum(getattr(s.follower.counts, name) for s in shards)
                for name in ("gaps", "duplicates", "fetched")
            },
            "copies": link.copies,
            "in_flight_bytes": self._node.applier.bytes_in_flight,
        } | ({"state": "copying", "sync": stream.sync.progress(now)} if stream and stream.sync.copies else {})
