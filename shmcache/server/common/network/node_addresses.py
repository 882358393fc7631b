"""The agent keeps the addresses of the cluster's hosts in the cluster region.

So a process that has never looked a name up, or has just started, reaches a new primary while DNS is down.
"""

import contextlib
from collections.abc import Iterable, Sequence
from urllib.parse import urlsplit

from ....errors import InstanceNotFound, LayoutMismatch
from ....protocol.connections.host_addresses import host_of, prefetch
from ....protocol.shm.cluster import Memory, read_memory


def refresh_addresses(memory: Memory, etcd_urls: Iterable[str]) -> None:
    """For the agent: those of etcd, of this set's nodes, and of the other sets' primaries and standbys."""
    leaders = (one for state in memory.other_sets.values() for one in (state.primary, state.standby))
    nodes = [memory.node, *memory.members(), *filter(None, map(memory.record_of, leaders))]
    hosts = {*(host_of(node.router) for node in nodes), *(urlsplit(url).hostname or "" for url in etcd_urls)}
    kept = {host: found for host, found in memory.addresses.items() if host in hosts}
    # Sorted, because DNS servers rotate their answers and each change is stored.
    fresh = {host: sorted(found, key=lambda ip: (":" in ip, ip)) for host, found in prefetch(hosts).items()}
    memory.addresses = kept | fresh


def stored_addresses(instance: str, host: str) -> Sequence[str]:
    """Empty outside a cluster."""
    with contextlib.suppress(InstanceNotFound, LayoutMismatch):
        return read_memory(instance).addresses.get(host, ())
    return ()
