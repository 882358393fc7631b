"""For commands that run in a pod of the manifests. `hosts` are the DNS names of its StatefulSet, in order."""

import os
from collections.abc import Sequence

from shmcache.errors import ConfigError
from shmcache.limits import KUBERNETES_CALL_S
from shmcache.protocol.connections.host_addresses import Unresolved, addresses_of
from shmcache.protocol.shown import shown


def pod_of(host: str) -> str:
    return host.partition(".")[0]


def own_index(hosts: Sequence[str]) -> int:
    pods, name = list(map(pod_of, hosts)), os.environ.get("POD_NAME", "")
    if name not in pods:
        raise ConfigError(f"--pods: the variable POD_NAME must name one of {', '.join(pods)}, got {name!r}")
    return pods.index(name)


def missing_successor(hosts: Sequence[str]) -> str:
    """A later pod that has no address. Empty if there is none, or if DNS fails for this pod's name too."""
    own, *later = hosts[own_index(hosts) :]
    missing = next((host for host in later if not _resolves(host)), "")
    return pod_of(missing) if missing and _resolves(own) else ""


def _resolves(host: str) -> bool:
    """A timeout counts as no: the resolver asks outside the cluster for a name that the cluster lacks."""
    try:
        return bool(addresses_of(host, KUBERNETES_CALL_S))
    except Unresolved:
        return False


class Notes:
    """The container's log. A loop that keeps failing says so once."""

    _last = ""

    def say(self, text: str) -> None:
        if text != self._last:
            print(shown(text), flush=True)
        self._last = text
