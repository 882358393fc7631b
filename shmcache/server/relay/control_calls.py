"""The relay's control calls (docs/operations/replication.md): from their arguments to the relay's decisions."""

import time
from collections.abc import Callable
from typing import Any

from ...errors import ConfigError, ResponseError
from ...protocol.shm.full_syncs import INCOMPLETE
from ...replication.cluster_node.steering import Steering
from ...replication.copying import Request
from ...replication.pieces import start_of
from ...replication.relay import HISTORY_CHANGED, Relay
from ...replication.siblings import PartialSync
from ...replication.verification import verify_calls
from ..common.stats import process_stats
from .progress import Transfers

Reply = Callable[[Any], None]
_ROLE_CHANGES = {
    "replicate": "`shmcache cluster status` shows its primary; to follow another instance, restart it without --cluster",
    "demote": "use `shmcache cluster failover`, or `shmcache cluster leave` before maintenance",
    "promote": "use `shmcache cluster failover --to NODE`, with --accept-loss if primary and standby are both off",
    "switchover": "use `shmcache cluster failover --to NODE`",
    "promoted": "use `shmcache cluster failover`",
    "fence": "use `shmcache cluster failover`",
}
"""Calls that a cluster node refuses, and what to do instead."""
READING_CALLS = frozenset({"digests", "entries", "large_keys", "replicas", "served", "lineage", "replication"})
"""With `--operator-keys`, other hosts need an operator's or a node's key for all other calls."""


class RelayCalls:
    """What admins on this host (trusted) and other instances may ask."""

    def __init__(self, relay: Relay, transfers: Transfers, steering: Steering | None = None) -> None:
        """`steering`: of a cluster node."""
        self._relay, self._transfers, self._steering = relay, transfers, steering

    def carry_out(self, call: str, arguments: dict[str, Any], route: list[bytes], reply: Reply, *, trusted: bool) -> Any:
        """The result; None if there is no answer or it comes later by `reply`. Raises ShmcacheError, KeyError, TypeError, ValueError."""
        relay = self._relay
        if self._steering is not None and call in _ROLE_CHANGES:
            raise ConfigError(f"this instance is a node of a cluster, which decides its role: {_ROLE_CHANGES[call]}")
        match call:
            case "cluster" if trusted and self._steering is not None:
                report = self._steering.report(wants_stamp=bool(arguments["wants_stamp"]))
                return report.to_json() | {"move": self._steering.mover.report.to_json(), "progress": self._transfers.incoming()}
            case "move" if trusted and self._steering is not None:
                return self._steering.mover.report.to_json()
            case "move_begin" | "move_slice" | "move_report" if self._steering is not None:
                return self._steering.mover.answer(call, arguments, reply)
            case "move_save" if self._steering is not None:
                return self._steering.mover.save(str(arguments["attempt"]))
            case "served" if self._steering is not None:
                return self._steering.whole_slots.answer()
            case "hello":
                return relay.hello(route, arguments, time.monotonic())
            case "fetch":
                return relay.fetch(self._shard(arguments), int(arguments["position"]), int(arguments["most"]), start_of(arguments))
            case "slice":
                replica, shard, flushes = str(arguments["replica"]), self._shard(arguments), bool(arguments.get("flushes"))
                if arguments.get("history", relay.identity.history) != relay.identity.history:
                    raise ResponseError("STRANGER", HISTORY_CHANGED)
                partial = PartialSync(arguments["slots"], int(arguments["position"])) if "slots" in arguments else None
                relay.slice(replica, shard, int(arguments["copy"]), Request.read(arguments), reply, flushes, partial)
                return None
            case "backlog" if relay.backlog is not None:
                return relay.backlog.answer(*(int(arguments[name]) for name in ("history", "shard", "start", "end")))
            case "fence":
                return {"understood": relay.roles.fenced(int(arguments["epoch"]), str(arguments["router"]))}
            case "promoted":
                relay.roles.promoted(str(arguments["replica"]), int(arguments["epoch"]))
                return None
            case "digests" | "entries" | "large_keys":
                return verify_calls.answer(relay.logs.reader, self._shard(arguments), call, arguments)
            case "libraries" if self._steering is not None:
                return self._steering.library_acks.answer(str(arguments.get("replica", "")), str(arguments["known"]))
            case "libraries":
                return relay.libraries.answer(str(arguments["known"]))
            case "arrivals":
                return relay.arrivals.answer(relay.source)
            case "lineage":
                relay.lineage.answer([str(each) for each in arguments["path"]], int(arguments["patience_ms"]), reply)
                return None
            case "replicas":
                return self.status()
            case "replication":
                # A replica asks the router for this port.
                raise ConfigError("this is the port of its relay; use the address of its --listen")
        if not trusted:
            raise ResponseError("DENIED", f"{call!r} is allowed only from the instance's own host")
        match call:
            case "replicate" | "demote":
                if not arguments.get("primary"):
                    raise ConfigError("a replica needs a primary to follow")
                relay.roles.demote(str(arguments["primary"]), lambda error: reply(error or self.status()))
                return None
            case "need_replicas":
                relay.need_replicas(int(arguments["replicas"]), int(arguments["silence_ms"]), lambda: reply(self.status()))
                return None
            case "promote":
                if arguments.get("needs_complete") and relay.identity.syncing:
                    raise ConfigError(f"{INCOMPLETE}, and they would replace the former primary's: promote another replica, or add --accept-loss")
                relay.roles.promote(lambda error: reply(error or self.status()))
                return None
            case "switchover":
                relay.roles.switchover(str(arguments["to"]), reply)
                return None
            case "forget":
                if not relay.acks.forget(str(arguments["replica"])):
                    raise ConfigError(f"no replica {arguments['replica']!r} is known")
            case _:
                raise ResponseError("PROTOCOL", f"unknown control call {call!r}")
        return self.status()

    def _shard(self, arguments: dict[str, Any]) -> int:
        shard = int(arguments["shard"])
        if not 0 <= shard < self._relay.logs.shards:
            raise ValueError(f"there is no shard {shard}")
        return shard

    def status(self) -> dict[str, Any]:
        """Role, links and followers, for people and metrics."""
        relay = self._relay
        now, now_ms = time.monotonic(), time.time_ns() // 1_000_000
        identity = relay.identity
        return {
            "instance": relay.snapshot.instance,
            "role": identity.role,
            "replica_id": identity.replica_id,
            "epoch": identity.epoch,
            "history": f"{identity.history:016x}",
            "shards": relay.logs.shards,
            "log_bytes": sum(relay.heads().values()),
            "upstream": identity.upstream,
            "lacks_data": relay.lacks_data,
            "paused": relay.roles.paused,
            "relay": identity.relay_endpoint,
            "log": identity.log_endpoint,
            "lost_writes": relay.lost_writes,
            "published": {
                "records": relay.publisher.records,
                "frames": relay.publisher.frames,
                "bytes": relay.publisher.bytes,
                "overtaken": relay.publisher.overtaken,
            },
            "links": [
                {
                    "upstream": link.address,
                    "instance": link.welcome.instance if link.welcome else "",
                    "state": link.state if not (link.state == "following" and link.is_copying) else "copying",
                    "last_error": link.last_error,
                    "applied_bytes": sum(s.applied for s in link.shards),
                    "lag_bytes": sum(max(0, s.follower.head - s.applied) for s in link.shards),
                    "lag_ms": now_ms - link.current_as_of_ms if link.current_as_of_ms else None,
                    "caught_up": link.caught_up,
                    "gaps": sum(s.follower.counts.gaps for s in link.shards),
                    "duplicates": sum(s.follower.counts.duplicates for s in link.shards),
                    "fetched": sum(s.follower.counts.fetched for s in link.shards),
                    "copies": link.copies,
                    "in_flight_bytes": relay.applier.bytes_in_flight,
                }
                | ({"sync": link.sync_progress(now)} if link.state == "following" and link.is_copying else {})
                for link in relay.links.values()
            ],
            "replicas": relay.followers(now),
            "progress": self._transfers.to_json(now),
            "process": process_stats(),
        } | ({} if self._steering is None else {"move": self._steering.mover.report.to_json(), "ack": self._steering.mover.ack})
