"""The cluster nodes of this host."""

import contextlib
from typing import Any

from shmcache.errors import ConfigError, InstanceNotFound, LayoutMismatch
from shmcache.protocol.shm.cluster import ClusterRegion, Memory, read_memory
from shmcache.protocol.shm.names import cluster_name
from shmcache.protocol.shm.presence import is_running
from shmcache.protocol.wire import control

from ..common.connection import check_running, process_endpoint
from ..common.instance import named_by_variable


def _nodes() -> dict[str, Memory]:
    """By instance name, stopped ones included."""
    from shmcache.server.supervisor.regions import list_objects

    found = {}
    for name in (item.instance for item in list_objects() if item.name == cluster_name(item.instance)):
        with contextlib.suppress(InstanceNotFound, LayoutMismatch):
            found[name] = read_memory(name)
    return found


def local_node(cluster: str = "", *, is_any: bool = False) -> str:
    """The instance for a command that names none. `is_any`: every node of one cluster will do."""
    if name := named_by_variable():
        return name
    nodes = {name: memory for name, memory in _nodes().items() if cluster in ("", memory.cluster)}
    names = sorted(filter(is_running, nodes)) or sorted(nodes)
    if not names:
        whose = f"cluster {cluster!r}" if cluster else "a cluster"
        advice = ": give --cluster and --etcd" if is_any else ""
        raise InstanceNotFound(f"no instance on this host is a node of {whose}{advice}")
    if len(names) > 1 and not (is_any and len({nodes[name].cluster_id for name in names}) == 1):
        raise ConfigError(f"this host has several nodes ({', '.join(names)}): choose one with --name")
    return names[0]


def call_agent(instance: str, name: str, timeout_s: float, **arguments: Any) -> dict[str, Any]:
    """Raises ShmcacheError."""
    ClusterRegion.open(instance).close()
    check_running(instance)
    return dict(control.call(process_endpoint(instance, "agent"), name, arguments, timeout_s))
