"""The metrics: names, kinds, labels and meanings in one table, and what makes samples of an instance's figures. Nothing is asked here."""

import os
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, get_args

from ...observation.cluster_status import ROLES, eligible_count, move_progress
from ...observation.cluster_text import unstarted_sets
from ...observation.figures import Figures
from ...observation.functions import functions_in
from ...protocol.shm.persistence import State
from ...replication.receiving.link import State as LinkState

PREFIX: Final = "shmcache_"
_MS: Final = 0.001
_US: Final = 1e-6
_NS: Final = 1e-9
_AOF_STATES: Final = tuple(state.name.lower() for state in State)


class Family(NamedTuple):
    """One metric. `key`: of the figures of its `scope`; empty where the sample takes more than that."""

    scope: str
    name: str
    kind: str
    key: str
    meaning: str
    scale: float = 1

    @property
    def exposed(self) -> str:
        """Its name in a scrape."""
        return PREFIX + self.name + ("_total" if self.kind == "counter" else "")


LABELS: Final = {
    "instance": (),
    "process": ("process", "shard", "gateway"),
    "shard": ("shard",),
    "function": ("function",),
    "router": (),
    "relay": (),
    "link": ("upstream",),
    "replica": ("replica", "id"),
    "hub": (),
    "gateway": ("gateway",),
    "keeper": (),
    "node": ("cluster_name", "replica_set"),
    "node_shard": ("cluster_name", "replica_set", "shard"),
}
"""Scope -> labels. Those without are the instance's own."""


def _of(scope: str, kind: str, *rows: tuple[Any, ...]) -> list[Family]:
    return [Family(scope, row[0], kind, *row[1:]) for row in rows]


FAMILIES: Final = tuple(
    [
        Family("instance", "info", "gauge", "", "Always 1. The labels give the instance's `name` and the release's `version`"),
        Family("instance", "scrape_seconds", "gauge", "", "Time taken to collect the metrics from all processes"),
        Family("instance", "shm_bytes", "gauge", "", "Size of /dev/shm"),
        Family("instance", "shm_free_bytes", "gauge", "", "Free space in /dev/shm"),
        Family("process", "up", "gauge", "", "1 if the process answered. `process` is worker, router, hub, relay, keeper, gateway or agent"),
        *_of(
            "process",
            "gauge",
            ("process_resident_bytes", "rss_bytes", "Resident memory (RSS), including the pages of shared regions that the process has touched"),
            ("process_open_descriptors", "descriptors", "Open file descriptors"),
            ("process_start_time_seconds", "started_ms", "Start time of the process, in Unix seconds", _MS),
        ),
        *_of(
            "process",
            "counter",
            ("process_cpu_user_seconds", "cpu_user_ms", "CPU time in user mode", _MS),
            ("process_cpu_system_seconds", "cpu_system_ms", "CPU time in the kernel", _MS),
        ),
        *_of(
            "function",
            "counter",
            ("function_hits", "hits", "Hits of a memoized function or loader. Above 2,000 hits a second in a process, it is estimated from samples"),
            ("function_loads", "loads", "Loads, including those that failed"),
            ("function_waits", "waits", "Callers that waited for another caller's load instead of loading"),
            ("function_load_seconds", "load_s", "Time taken by the loads"),
        ),
        Family("function", "function_saved_seconds", "gauge", "saved_s", "Estimate of the time that hits have saved: the hits times the mean load time"),
        Family("shard", "operations", "counter", "", "Commands that the worker executed, plus lookups that local clients made in shared memory"),
        *_of(
            "shard",
            "counter",
            ("commands", "commands", "Commands that the worker executed"),
            ("batches", "batches", "Batches in which commands arrived"),
            ("command_errors", "errors", "Error replies to commands"),
            ("slow_commands", "slow", "Commands recorded in the slow log"),
            ("hits", "hits", "Reads that found their key, including shared-memory reads"),
            ("misses", "misses", "Reads that did not find their key, including shared-memory reads"),
            ("local_hits", "local_hits", "Hits of shared-memory reads"),
            ("local_misses", "local_misses", "Misses of shared-memory reads"),
            ("local_retries", "local_retries", "Shared-memory reads that were retried because of a concurrent write"),
            ("evicted_keys", "evicted", "Keys evicted because of the memory limit"),
            ("refaults", "refaults", "New keys that had been evicted recently, so more memory would have kept them. Only `allkeys-density` counts them; about 1 in 64 other new keys is counted by mistake"),
            ("expired_keys", "expired", "Keys removed because their TTL ended"),
            ("busy_seconds", "busy_ns", "Time the worker spent working. A rate near 1 means that the shard is saturated. CPU time does not show this, because an idle worker spins before it sleeps", _NS),
            ("compactions", "compactions", "Heap pages emptied by moving their entries"),
            ("memory_released_bytes", "released_bytes", "Memory returned to the system"),
            ("tombstones_dropped", "tombstones_dropped", "Tombstones discarded early, or never stored, for lack of memory"),
            ("flush_marks_dropped", "flush_marks_dropped", "Records of flushes that were discarded to make room for newer ones"),
            ("log_written_bytes", "log_head", "Bytes appended to the write log since its creation"),
            ("log_records", "log_seq", "Sequence number of the write log's last record"),
        ),
        *_of(
            "shard",
            "gauge",
            ("keys", "keys", "Keys, including expired keys that are not reclaimed yet"),
            ("keys_with_deadline", "expires", "Keys with a TTL"),
            ("eviction_age_seconds", "eviction_age_s", "Average idle time of recently evicted keys. A short time means that more memory would help"),
            ("tombstones", "tombstones", "Deletions remembered for active-active replication; not counted in `keys`"),
            ("parts", "parts", "Heads of trees, one for each large collection that is not empty; not counted in `keys`"),
            ("flush_marks", "flush_marks", "Remembered flushes, at most 64"),
            ("memory_used_bytes", "used_bytes", "Memory that counts against the limit: the heap in use, the index, and the history of evicted keys"),
            ("memory_limit_bytes", "memory_bytes", "Memory limit of the shard, including its part of the free memory. The sum differs from `--memory` while memory moves"),
            ("memory_pool_bytes", "pool_bytes", "The part of that limit which any shard may take"),
            ("memory_share_bytes", "share_bytes", "The shard's equal share of `--memory`"),
            ("memory_ceiling_bytes", "ceiling_bytes", "What the shard may use now. It is above the limit while the shard evicts down to a lowered one"),
            ("memory_taken_bytes", "taken_bytes", "Memory taken from the system: heap pages, index, marks and the worker's private memory"),
            ("memory_private_bytes", "private_bytes", "The worker's private memory that grows with the data: expiry bounds and the history of evicted keys"),
            ("memory_release_blocked", "release_blocked", "1 while the shard cannot return free memory to the system, or lend it; `shmcache doctor` says why"),
            ("heap_used_bytes", "heap_used_bytes", "Heap memory occupied by entries"),
            ("heap_committed_bytes", "heap_committed_bytes", "Heap memory allocated from /dev/shm"),
            ("heap_free_page_bytes", "heap_free_page_bytes", "Empty pages of the committed heap. Fragmentation is (committed - empty) / used; `stats` prints none for a nearly empty heap"),
            ("index_bytes", "index_bytes", "Size of the hash index"),
            ("hints_bytes", "hints_bytes", "Size of the access marks that eviction uses"),
            ("log_ring_bytes", "log_bytes", "Size of the write log's ring buffer"),
            ("local_clients", "clients", "Processes and gateway threads that have mapped the shard"),
            ("shard_generation", "generation", "Number of workers that the shard's region has had; it grows with every worker restart"),
        ),
        Family("shard", "requests", "counter", "", "Requests that the worker received"),
        Family("shard", "requests_refused", "counter", "", "Requests that the worker refused entirely"),
        Family("shard", "command_duration_seconds", "summary", "", "Execution time in the engine since the worker started, by `family` and `quantile`, with `_count`. For current latency, use `shmcache_command_latency_seconds`"),
        Family("shard", "command_latency_seconds", "histogram", "", "Execution time of commands and scripts, by `family`: `_bucket`, `_sum` and `_count`. A family appears with its first command"),
        *_of(
            "router",
            "counter",
            ("router_requests", "requests", "Requests from TCP clients"),
            ("router_replies", "replies", "Replies to TCP clients"),
            ("router_refused", "refused", "Requests that the router itself refused"),
            ("router_denied", "denied", "Connections that the router refused because their key is not authorized"),
            ("router_handshakes_failed", "handshakes_failed", "Failed handshakes at the router, including denied connections"),
        ),
        *_of(
            "router",
            "gauge",
            ("router_outstanding", "outstanding", "Requests that await a reply"),
            ("router_waiting", "waiting", "Outstanding requests that are queued for a shard that is down"),
            ("router_clients", "clients", "Open connections to the router"),
        ),
        Family("relay", "role", "gauge", "", "1 for the instance's `role`: primary or replica. Also reported while the relay is down"),
        Family("relay", "epoch", "gauge", "", "Epoch of the current primary. Also reported while the relay is down"),
        Family("relay", "replica_age_seconds", "gauge", "", "On a replica, the time since it last had all of its primary's writes. Also reported while the relay is down"),
        Family("relay", "replicas_close", "gauge", "", "Replicas that are connected and within `--min-replicas-lag`. Also reported while the relay is down"),
        Family("relay", "replicas_counted", "gauge", "", "Replicas that count for `quorum` and `all`. Also reported while the relay is down"),
        Family("relay", "switching_over", "gauge", "paused", "1 while writes are paused for a switchover"),
        Family("relay", "replication_conflicts", "gauge", "conflict_count", "Other instances whose data or role conflict with those of this one, until an operator chooses"),
        *_of(
            "relay",
            "counter",
            ("lost_writes", "lost_writes", "Log records discarded after a failover because the new primary never received them"),
            ("published_records", "published.records", "Log records sent to replicas and peers"),
            ("published_frames", "published.frames", "Replication frames sent"),
            ("published_bytes", "published.bytes", "Size of the replication frames sent, before compression"),
            ("published_overtaken", "published.overtaken", "Log overruns: times that the write log overwrote records before the relay had sent them"),
        ),
        Family("link", "link_state", "gauge", "", "1 for the `state` of the link to an upstream: " + ", ".join((*get_args(LinkState), "copying"))),
        *_of(
            "link",
            "gauge",
            ("link_caught_up", "caught_up", "1 if all known writes of the upstream are applied"),
            ("link_lag_bytes", "lag_bytes", "Bytes of the upstream's write log that are not applied yet"),
            ("link_lag_seconds", "lag_ms", "Time since all writes of the upstream were last applied; absent until that first happens", _MS),
            ("link_in_flight_bytes", "in_flight_bytes", "Size of the records passed to this instance's workers and not applied yet"),
        ),
        *_of(
            "link",
            "counter",
            ("link_gaps", "gaps", "Replication frames that were lost"),
            ("link_duplicates", "duplicates", "Replication frames that arrived twice"),
            ("link_fetched", "fetched", "Replication frames fetched from the upstream's write log to catch up"),
        ),
        *_of(
            "replica",
            "gauge",
            ("replica_connected", "connected", "1 if the replica is connected"),
            ("replica_lag_bytes", "lag_bytes", "Bytes of the write log that the replica has not acknowledged"),
            ("replica_lag_records", "lag_records", "Approximate number of records that the replica has not acknowledged"),
            ("replica_lag_seconds", "lag_ms", "Age of the oldest unacknowledged record, by this host's clock", _MS),
            ("replica_silent_seconds", "silent_ms", "Time since the replica's last message", _MS),
        ),
        Family("node", "cluster_info", "gauge", "", "Always 1. The labels name this node, and the `primary` and `standby` that it knows"),
        Family("node", "cluster_role", "gauge", "", "1 for the node's `role`: " + ", ".join(ROLES) + ". It is unknown while the agent is down"),
        *_of(
            "node",
            "gauge",
            ("cluster_has_lease", "has_lease", "1 on the primary while it may write"),
            ("cluster_lease_left_seconds", "lease_left_s", "Time until the primary lease ends; absent on other nodes, and in a set of one node"),
            ("cluster_primary_silent_seconds", "primary_silent_s", "On other nodes, the time since the primary last renewed its lease with them"),
            ("cluster_has_etcd", "has_etcd", "1 if etcd has answered the agent within 5 s and accepts this node"),
            ("cluster_etcd_silent_seconds", "etcd_silent_s", "Time since etcd last answered the agent"),
            ("cluster_superseded", "is_superseded", "1 if another server has registered under this node's name"),
        ),
        Family("node", "cluster_has_standby", "gauge", "", "1 if the set has a standby"),
        Family("node", "cluster_nodes", "gauge", "", "Nodes that are registered in the set, running or not, except read replicas"),
        Family("node", "cluster_slots", "gauge", "slots", "Hash slots that the set owns, of 16384"),
        Family("node", "cluster_set_added", "gauge", "is_added", "1 if the set is part of the cluster: 0 before `add-set` and after `drain`"),
        Family("node", "cluster_slot_moves", "gauge", "moves", "Slot moves from or to the set that run or wait"),
        Family("node", "cluster_slot_move_progress_ratio", "gauge", "", "On the primary, the copied part of the set's running move; otherwise 0"),
        Family("node", "cluster_last_move_failure_time_seconds", "gauge", "", "When this node last saw a move of its set fail, in Unix seconds; 0 if never"),
        Family("node", "cluster_unstarted_sets", "gauge", "", "Other sets that have never had a primary"),
        Family("node", "cluster_failovers", "counter", "", "Failovers that this node has seen, by `kind`: planned or unplanned"),
        Family("node", "cluster_last_failover_time_seconds", "gauge", "", "When this node saw its latest failover, in Unix seconds; 0 if never"),
        Family("node", "cluster_last_loss_time_seconds", "gauge", "", "When this node last discarded writes that its successor never received; 0 if never"),
        Family("node", "cluster_last_loss_writes", "gauge", "", "Log records that it discarded then"),
        Family("node_shard", "cluster_fenced_writes", "counter", "fenced_writes", "Write requests refused for lack of the primary lease since the worker started. Each retry counts"),
        *_of(
            "hub",
            "counter",
            ("channel_messages_published", "published", "Messages that clients published on this instance"),
            ("channel_messages_delivered", "delivered", "Deliveries: each message counts once for each subscription that it matched"),
            ("channel_messages_dropped", "dropped", "Messages that subscribers reported as missed"),
            ("channel_messages_missed_upstream", "missed_upstream", "Messages lost between the upstream hub and this one"),
            ("channel_messages_cut", "cut", "Messages from other hubs that were discarded: they had looped, passed too many hubs, or may not be forwarded"),
            ("channels_forgotten", "forgotten_channels", "Channels whose sequence numbers were discarded"),
            ("channel_subscriptions_refused", "refused_subscriptions", "Subscriptions refused because of a limit"),
            ("channel_requests", "requests", "Requests to the hub's control socket"),
            ("channel_requests_refused", "refused", "Requests that the hub refused entirely"),
            ("channel_denied", "denied", "Connections that the hub refused because their key is not authorized"),
            ("channel_handshakes_failed", "handshakes_failed", "Failed handshakes at the hub, including denied connections"),
            ("channel_log_missed_bytes", "log_missed_bytes", "Bytes of the write logs that were overwritten before the hub derived keyspace notifications from them"),
        ),
        *_of(
            "hub",
            "gauge",
            ("channels", "channels", "Channels whose sequence numbers the hub remembers"),
            ("channel_topics", "topics", "Distinct topics with subscribers"),
            ("channel_subscriptions", "subscriptions", "Subscriptions to all topics"),
            ("channel_patterns", "patterns", "Distinct patterns with subscribers"),
            ("channel_clients", "clients", "Open connections to the hub"),
            ("channel_replay_messages", "replay_messages", "Messages kept for replay"),
            ("channel_replay_bytes", "replay_bytes", "Size of the messages kept for replay"),
            ("channel_upstream_up", "upstream.up", "1 if the upstream hub answers"),
        ),
        *_of(
            "gateway",
            "counter",
            ("resp_commands", "commands", "Commands from Redis clients"),
            ("resp_errors", "errors", "Error replies to Redis clients"),
            ("resp_connections", "connections", "Connections of Redis clients that were opened"),
            ("resp_connections_rejected", "rejected", "Connections rejected because of the client limit"),
            ("resp_received_bytes", "bytes_in", "Bytes received from Redis clients"),
            ("resp_sent_bytes", "bytes_out", "Bytes sent to Redis clients"),
            ("resp_waited_seconds", "waited_us", "Time spent waiting for the replies of workers, including execution", _US),
        ),
        *_of(
            "gateway",
            "gauge",
            ("resp_clients", "clients", "Connected Redis clients"),
            ("resp_clients_limit", "clients_max", "Maximum number of Redis clients"),
            ("resp_clients_fast", "fast_clients", "Redis clients that the I/O threads serve, which are all of them"),
            ("resp_clients_blocked", "blocked", "Redis clients in a blocking command"),
        ),
        Family("shard", "cross_commands", "counter", "cross_commands", "Commands that this shard has executed while it locked other shards"),
        Family("shard", "cross_transactions", "counter", "cross_transactions", "Cross-shard commands, or rounds of them, that this worker has coordinated, since the worker started"),
        Family("shard", "cross_round_trips", "counter", "cross_round_trips", "Their sequential round trips to other workers, since the worker started"),
        Family("shard", "cross_locks", "counter", "cross_locks", "Other shards that they have locked, since the worker started"),
        Family("shard", "cross_second_prepares", "counter", "cross_second_prepares", "Those that had to prepare twice, since the worker started"),
        Family("shard", "cross_claim_waits", "counter", "cross_claim_waits", "Those that had to wait for their shards, since the worker started"),
        Family("shard", "paced_seconds", "counter", "paced_ms", "Time in which writes waited for the disk or the relay (back-pressure), since the worker started", _MS),
        Family("keeper", "aof_state", "gauge", "", "1 for the `state` of the append-only file: " + ", ".join(_AOF_STATES) + ". Also reported while the keeper is down"),
        *_of(
            "keeper",
            "counter",
            ("aof_written_bytes", "aof.bytes", "Bytes written to the append-only file"),
            ("aof_syncs", "aof.syncs", "Calls of fsync on the append-only file"),
            ("archive_failures", "archive.failures", "Failed attempts to upload to the archive"),
            ("keeper_overtaken", "overtaken", "Log overruns: times that writes outran the disk by more than the write log holds"),
        ),
        *_of(
            "keeper",
            "gauge",
            ("aof_sync_p99_seconds", "aof.sync_p99_s", "99th percentile of the duration of the last 300 fsyncs"),
            ("aof_gap", "aof.has_gap", "1 from a log overrun until a snapshot has closed the gap. New writes are not durable meanwhile"),
            ("archive_failing", "archive.is_failing", "1 if the latest attempt to upload to the archive failed"),
            ("archive_lag_seconds", "archive.lag_s", "How long the oldest finished segment or snapshot has waited for its upload"),
            ("snapshot_time_seconds", "last_snapshot.ended_ms", "When the newest snapshot finished, in Unix seconds", _MS),
            ("snapshot_keys", "last_snapshot.keys", "Keys in the newest snapshot"),
            ("snapshot_bytes", "last_snapshot.bytes", "Size of the newest snapshot"),
            ("snapshot_overdue", "snapshot_overdue", "1 if the latest snapshot failed, or one has been due for a minute"),
            ("snapshot_missing_writes", "records_since_snapshot", "Writes since the newest snapshot started"),
        ),
    ]
)
assert len({family.exposed for family in FAMILIES}) == len(FAMILIES)

_KEYED: Final = {
    scope: [(family.name, family.key.split("."), family.scale) for family in FAMILIES if family.scope == scope and family.key]
    for scope in {family.scope for family in FAMILIES}
}

Series = tuple[str, str, dict[str, str]]
"""Name of the family, suffix, labels."""
Add = Callable[..., None]
_LINK_STATES: Final = (*get_args(LinkState), "copying")
_QUANTILES: Final = (("0.5", "p50_ns"), ("0.99", "p99_ns"), ("0.999", "p999_ns"), ("1", "max_ns"))


def collect(figures: Figures, version: str) -> list[tuple[Series, float]]:
    """All samples, in the order of FAMILIES."""
    samples: dict[str, list[tuple[Series, float]]] = {family.name: [] for family in FAMILIES}

    def add(name: str, value: float, suffix: str = "", /, **labels: str) -> None:
        samples[name].append(((name, suffix, labels), value))

    for scope, labels, found in _scopes(figures):
        for name, path, scale in _KEYED[scope]:
            if (value := _look_up(found, path)) is not None:
                samples[name].append(((name, "", labels), value * scale))
    _add_instance(figures, version, add)
    for shard, found in figures.shards.items():
        _add_shard(str(shard), found, add)
    for link in figures.relay["links"] if figures.relay else []:
        for state in _LINK_STATES:
            add("link_state", state == link["state"], upstream=link["upstream"], state=state)
    if figures.cluster:
        _add_node(figures.cluster, figures.relay, add)
    for state in _AOF_STATES if figures.aof else ():
        add("aof_state", state == figures.aof, state=state)
    return [sample for own in samples.values() for sample in own]


def _scopes(figures: Figures) -> Iterator[tuple[str, dict[str, str], dict[str, Any]]]:
    """Scope, labels, figures."""
    for (part, shard), found in figures.process.items():
        yield "process", _who(part, shard), found
    for number, found in figures.shards.items():
        yield "shard", {"shard": str(number)}, found
    for row in functions_in(figures.shards.values()):
        yield "function", {"function": row["name"]}, row
    if figures.router:
        yield "router", {}, figures.router
    if figures.hub:
        yield "hub", {}, figures.hub
    if figures.relay:
        yield "relay", {}, figures.relay
        for link in figures.relay["links"]:
            yield "link", {"upstream": link["upstream"]}, link
        for replica in figures.relay["replicas"]:
            yield "replica", {"replica": replica["name"], "id": replica["replica"]}, replica
    for number, found in figures.gateways.items():
        yield "gateway", {"gateway": str(number)}, found
    if figures.keeper:
        yield "keeper", {}, figures.keeper
    if figures.cluster:
        yield "node", _set_of(figures.cluster), figures.cluster
        for number, found in figures.shards.items():
            yield "node_shard", _set_of(figures.cluster) | {"shard": str(number)}, found


def _set_of(status: dict[str, Any]) -> dict[str, str]:
    """Not `cluster` and `node`: Kubernetes set-ups give those labels to every target."""
    return {"cluster_name": status["cluster"], "replica_set": status["set"]}


def _who(part: str, number: str) -> dict[str, str]:
    return {"process": part, "gateway" if part == "gateway" else "shard": number} if number else {"process": part}


def _look_up(found: dict[str, Any], path: list[str]) -> float | None:
    value: Any = found
    for part in path:
        value = value.get(part) if isinstance(value, dict) else None
    return None if value is None else float(value)


def _add_instance(figures: Figures, version: str, add: Add) -> None:
    add("info", 1, name=figures.instance, version=version)
    add("scrape_seconds", figures.took_s)
    shm = os.statvfs("/dev/shm")
    add("shm_bytes", shm.f_blocks * shm.f_frsize)
    add("shm_free_bytes", shm.f_bavail * shm.f_frsize)
    for (part, shard), up in figures.up.items():
        add("up", up, **_who(part, shard))
    words = figures.words
    if words is None:
        add("role", 1, role="primary")
        return
    for role in ("primary", "replica"):
        add("role", (role == "replica") == bool(words["is_replica"]), role=role)
    add("epoch", words["epoch"])
    add("replicas_close", words["replicas_good"])
    add("replicas_counted", words["replicas_known"])
    if figures.behind_s is not None:
        add("replica_age_seconds", figures.behind_s)


def _add_node(status: dict[str, Any], relay: dict[str, Any] | None, add: Add) -> None:
    labels = _set_of(status)
    add("cluster_info", 1, **labels, node_name=status["node"], primary=status["primary"] or "", standby=status["standby"] or "")
    for role in ROLES:
        add("cluster_role", role == status["role"], **labels, role=role)
    add("cluster_has_standby", bool(status["standby"]), **labels)
    add("cluster_nodes", eligible_count(status), **labels)
    add("cluster_slot_move_progress_ratio", move_progress(status, relay) or 0, **labels)
    add("cluster_last_move_failure_time_seconds", (status["last_move_failure"] or {}).get("at", 0), **labels)
    add("cluster_unstarted_sets", len(unstarted_sets(status)), **labels)
    for kind in ("planned", "unplanned"):
        add("cluster_failovers", status[f"{kind}_failovers"], **labels, kind=kind)
    failover, loss = status["last_failover"] or {}, status["last_loss"] or {}
    add("cluster_last_failover_time_seconds", failover.get("at", 0), **labels)
    add("cluster_last_loss_time_seconds", loss.get("at", 0), **labels)
    add("cluster_last_loss_writes", loss.get("writes", 0), **labels)


def _add_shard(shard: str, found: dict[str, Any], add: Add) -> None:
    add("operations", found["commands"] + found["local_hits"] + found["local_misses"], shard=shard)
    add("requests", found["worker"]["messages"], shard=shard)
    add("requests_refused", found["worker"]["refused"], shard=shard)
    for family, numbers in found["latencies"].items():
        for quantile, name in _QUANTILES:
            add("command_duration_seconds", numbers[name] * _NS, shard=shard, family=family, quantile=quantile)
        add("command_duration_seconds", numbers["count"], "_count", shard=shard, family=family)
    for family, histogram in found["latency_histograms"].items():
        for bound_ns, count in histogram["buckets"]:
            add("command_latency_seconds", count, "_bucket", shard=shard, family=family, le=str(bound_ns / 1e9))
        add("command_latency_seconds", histogram["count"], "_bucket", shard=shard, family=family, le="+Inf")
        add("command_latency_seconds", histogram["count"], "_count", shard=shard, family=family)
        add("command_latency_seconds", histogram["sum_ns"] * _NS, "_sum", shard=shard, family=family)
