"""For commands that run in a pod of the manifests. `hosts` are the DNS names of its StatefulSet, in order."""

import os
import socket
from collections.abc import Sequence

from shmcache.errors import ConfigError
from shmcache.protocol.shown import shown


def pod_of(host: str) -> str:
    return host.partition(".")[0]


def own_index(hosts: Sequence[str]) -> int:
    pods, name = list(map(pod_of, hosts)), os.environ.get("POD_NAME", "")
    if name not in pods:
        raise ConfigError(f"--pods: the variable POD_NAME must name one of {', '.join(pods)}, got {name!r}")
    return pods.index(name)


def missing_successor(hosts: Sequence[str]) -> str:
    """A later pod of which DNS says that it does not exist, or empty. The kubelet limits the probe's time.

    A failed lookup proves nothing: that pod may be ready, and have the only copy.
    """
    own, *later = hosts[own_index(hosts) :]
    try:
        domain = socket.getaddrinfo(own, None, flags=socket.AI_CANONNAME)[0][3].partition(".")[2]
    except OSError:
        return ""
    # With the final dot, the resolver does not go on to servers outside the cluster, which may fail.
    return next((pod for pod in map(pod_of, later) if _is_unknown(f"{pod}.{domain}.")), "")


def _is_unknown(name: str) -> bool:
    try:
        socket.getaddrinfo(name, None)
    except OSError as error:
        return error.errno == socket.EAI_NONAME
    return False


class Notes:
    """The container's log. A loop that keeps failing says so once."""

    _last = ""

    def say(self, text: str) -> None:
        if text != self._last:
            print(shown(text), flush=True)
        self._last = text
