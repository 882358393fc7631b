"""`shmcache cluster probe`: Kubernetes' probes. They ask only this host, never etcd."""

import contextlib
from pathlib import Path

from shmcache.errors import ConfigError
from shmcache.limits import STANDBY_LAG_BYTES_MAX
from shmcache.protocol import control
from shmcache.protocol.directory import Directory
from shmcache.protocol.supervisor_requests import ask_supervisor

from ..connection import process_endpoint
from .local import call_agent


def check_live(instance: str, timeout_s: float) -> str:
    """The supervisor replaces every other process, so only its silence calls for a restart."""
    directory = Path(process_endpoint(instance, "supervisor").removeprefix("ipc://")).parent
    ask_supervisor(directory, instance, "about", timeout_s)
    return "live"


def check_ready(instance: str, timeout_s: float) -> str:
    """Raises ShmcacheError unless the node takes writes, or is a replica that keeps up."""
    state = call_agent(instance, "state", timeout_s)
    with contextlib.closing(Directory.open(instance)) as directory:
        if (phase := directory.snapshot().state) != "serving":
            raise ConfigError(f"not ready: the instance is {phase}")
    if state["is_leaving"]:
        raise ConfigError("not ready: the node is leaving")
    if state["lease_left_ms"]:
        return "ready: primary"
    if not state["hears_primary"]:
        raise ConfigError("not ready: the node has no lease and hears no primary")
    # The agent's report does not tell a new replica from one that has finished its full sync.
    links = control.call(process_endpoint(instance, "relay"), "replicas", {}, timeout_s)["links"]
    is_able = state["report"]["can_stand_by"] or state["memory"]["node"].get("is_read_replica")
    if not is_able or [link["state"] for link in links] != ["following"]:
        raise ConfigError("not ready: the node is connecting to the primary, or in a full sync")
    if links[0]["lag_bytes"] > STANDBY_LAG_BYTES_MAX:
        raise ConfigError(f"not ready: the node is {links[0]['lag_bytes']} bytes behind the primary")
    return "ready: replica"
