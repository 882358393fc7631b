"""`shmcache cluster probe`: Kubernetes' probes. They ask only this host, never etcd."""

from collections.abc import Sequence
from contextlib import closing

from shmcache.errors import CacheTimeout, ConfigError
from shmcache.limits import PROGRESS_TIMEOUT_S, STANDBY_LAG_BYTES_MAX, STANDBY_LAG_MS_MAX
from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.shm.progress import read_progress
from shmcache.protocol.wire import control

from ..common.connection import call_supervisor, process_endpoint
from .kubernetes.pods import missing_successor
from .local import call_agent


class _Waiting(ConfigError):
    """The node loads its data, has no primary or cannot write. That may last until more nodes run."""


def check_live(instance: str, timeout_s: float) -> str:
    """The supervisor replaces every other process, so only its silence calls for a restart.

    In a long start progress counts instead: it may be too busy to answer, or answer while a worker is stuck.
    """
    progress = read_progress(instance)
    if progress is not None and Directory.open(instance).snapshot().state == "starting":
        if progress.idle_s >= PROGRESS_TIMEOUT_S:
            raise ConfigError(f"not live: the start is stuck ({progress})")
        return f"live: starting ({progress})"
    call_supervisor(instance, "about", timeout_s)
    return "live"


def check_ready(instance: str, timeout_s: float) -> str:
    """Raises ShmcacheError unless the node takes writes, or is a replica that keeps up."""
    if (progress := read_progress(instance)) is not None and progress.operation != "snapshot":
        is_starting = Directory.open(instance).snapshot().state == "starting"
        raise (_Waiting if is_starting else ConfigError)(f"not ready: {progress}")
    state = call_agent(instance, "state", timeout_s)
    snapshot = Directory.open(instance).snapshot()
    if snapshot.state != "serving":
        raise ConfigError(f"not ready: the instance is {snapshot.state}")
    if shards := [str(record.shard) for record in snapshot.shards if record.state != "serving"]:
        raise ConfigError(f"not ready: no worker serves shard(s) {', '.join(shards)}")
    # A read replica stores no writes of its own, so its disk does not matter to its clients.
    if (error := state["memory"].get("write_error")) and not state["memory"]["node"].get("is_read_replica"):
        raise _Waiting(f"not ready: {error}")
    try:
        control.call(process_endpoint(instance, "router"), "topology", {}, timeout_s)
    except CacheTimeout:
        raise ConfigError("not ready: the router does not answer") from None
    if state["is_leaving"]:
        raise ConfigError("not ready: the node is leaving")
    if state["lease_left_ms"]:
        return "ready: primary"
    if not state["hears_primary"]:
        etcd = f"; {error}" if (error := state["memory"]["etcd_error"]) else ""
        raise _Waiting(f"not ready: the node has no lease and hears no primary{etcd}")
    # The agent's report does not tell a new replica from one that has finished its full sync.
    links = control.call(process_endpoint(instance, "relay"), "replicas", {}, timeout_s)["links"]
    is_able = state["report"]["can_stand_by"] or state["memory"]["node"].get("is_read_replica")
    if not is_able or [link["state"] for link in links] != ["following"]:
        raise ConfigError("not ready: the node is connecting to the primary, or in a full sync")
    lag_ms = links[0]["lag_ms"]
    if links[0]["lag_bytes"] > STANDBY_LAG_BYTES_MAX and (lag_ms is None or lag_ms > STANDBY_LAG_MS_MAX):
        raise ConfigError(f"not ready: the node is {links[0]['lag_bytes']} bytes behind the primary")
    # After a promotion, a write that needs room would block its shard for the rest of the walk.
    with closing(control.Caller()) as caller:
        for record in snapshot.shards:
            if caller.call(control.Call(record.endpoints[0], "stats", {}), timeout_s)["rebuilding"]:
                raise ConfigError(
                    f"not ready: shard {record.shard} is still scanning its keys after a restart"
                )
    return "ready: replica"


def check_pod_ready(instance: str, timeout_s: float, hosts: Sequence[str]) -> str:
    """A StatefulSet creates a pod only when the earlier ones are ready, and those may be waiting for it.

    So a waiting pod passes while a later one is missing. That missing pod blocks rollouts and
    evictions meanwhile (docs/internals/kubernetes.md).
    """
    try:
        return check_ready(instance, timeout_s)
    except _Waiting as error:
        if not (missing := missing_successor(hosts)):
            raise
        return f"ready until pod {missing} is created, and otherwise {error}"
