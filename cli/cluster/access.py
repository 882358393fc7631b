"""How a command reaches etcd and the agents: as a node of this host does, or as its options say."""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

import zmq

from shmcache.cluster.etcd import Etcd
from shmcache.cluster.registry import Registry, prefix_of
from shmcache.cluster.settings import EtcdSettings
from shmcache.errors import CacheTimeout, ConfigError, InstanceNotFound, Unavailable
from shmcache.limits import CLIENT_TIMEOUT_S
from shmcache.protocol.connections import curve
from shmcache.protocol.connections.reachability import check_port
from shmcache.protocol.connections.security import Security
from shmcache.protocol.shm.cluster import Memory, read_memory
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import NodeRecord

from ..common.connection import open_client, process_endpoint
from .local import call_agent, local_node


@dataclass(frozen=True, slots=True)
class Change:
    """A compare-and-swap in etcd. An empty value is a missing key."""

    old: dict[str, str]
    new: dict[str, str]


class Access:
    def __init__(self, instance: str | None, given: Mapping[str, Any], timeout_s: float) -> None:
        """`given`: the options of the command line, by their names in `serve`. Raises ShmcacheError."""
        self.timeout_s = timeout_s
        self._server_key = given.get("server_key") or os.environ.get("SHMCACHE_SERVER_KEY", "")
        self._client_key = given.get("client_key") or os.environ.get("SHMCACHE_CLIENT_KEY", "")
        options = {name: value for name, value in given.items() if value and name.startswith("etcd")}
        cluster = given.get("cluster") or ""
        if options and not (options.get("etcd") and (cluster or instance)):
            raise ConfigError("give both --cluster and --etcd, or run the command on a node without them")
        self.instance = instance or ("" if options else local_node(cluster, is_any=True))
        """The node of this host that the command starts from; empty if there is none."""
        memory = self.local_memory()
        if memory is not None and cluster not in ("", memory.cluster):
            raise ConfigError(f"instance {self.instance!r} is in cluster {memory.cluster!r}, not {cluster!r}")
        self.cluster = memory.cluster if memory else cluster
        self._local_id = memory.node.id if memory else ""
        settings = self._local_settings(is_needed=not options)
        self._security: dict[str, str] = settings.get("security", {})
        etcd = _etcd_settings(self.cluster, options) if options else EtcdSettings.from_json(settings["etcd"])
        self._etcd = Etcd(etcd, prefix_of(self.cluster))

    def close(self) -> None:
        self._etcd.close()

    def _local_settings(self, *, is_needed: bool) -> dict[str, Any]:
        try:
            return call_agent(self.instance, "settings", self.timeout_s) if self.instance else {}
        except (InstanceNotFound, Unavailable, CacheTimeout) as error:
            if is_needed:
                raise Unavailable(f"{error}. Without its agent, the command needs --etcd, too") from None
            return {}

    def local_memory(self) -> Memory | None:
        """Also of a node that is stopped."""
        if not self.instance:
            return None
        return read_memory(self.instance)

    def read(self) -> Registry:
        """Raises Unavailable, ConfigError."""
        return Registry.parse(self._etcd.read(self.timeout_s))

    def alarms(self) -> list[str]:
        """etcd's. Raises Unavailable, ConfigError."""
        return self._etcd.alarms(self.timeout_s)

    def apply(self, change: Change) -> None:
        """Raises ConfigError if a compared key has changed, Unavailable if the outcome is unknown."""
        if not self.try_apply(change):
            raise ConfigError("the cluster has changed meanwhile: see `shmcache cluster status`, and retry")

    def try_apply(self, change: Change) -> bool:
        """False if a compared key has changed. Raises Unavailable if the outcome is unknown."""
        try:
            outcome = self._etcd.swap(change.old, change.new, self.timeout_s)
        except Unavailable as error:
            advice = "The change may have been made: see `shmcache cluster status`"
            raise Unavailable(f"{error}. {advice}") from None
        # The request may have succeeded at an address whose answer was lost.
        is_made = all(outcome.values.get(key, "") == value for key, value in change.new.items())
        return outcome.succeeded or is_made

    def call(self, node: NodeRecord, name: str, **arguments: Any) -> dict[str, Any]:
        """A call to a node's agent, from any thread. Raises ShmcacheError."""
        if node.id == self._local_id:
            return call_agent(self.instance, name, self.timeout_s, **arguments)
        return self._call_remote(node, node.agent, name, arguments, is_sealed=True)

    def call_router(self, node: NodeRecord, name: str) -> dict[str, Any]:
        """Raises ShmcacheError."""
        if node.id == self._local_id:
            return dict(control.call(process_endpoint(self.instance, "router"), name, {}, self.timeout_s))
        return self._call_remote(node, node.router, name, {}, is_sealed=False)

    def client(self, node: NodeRecord) -> Any:
        """A client of this node alone; a context manager."""
        url = f"shm://{self.instance}?direct=true"
        if node.id != self._local_id:
            options = {"direct": "true", "curve": "off"}
            if self._security_for(node).needs_curve(node.router):
                own = self._security.get("server_key") or self._client_key
                options |= {"curve": "on", "server_key": node.key, "client_key": own}
            url = f"{node.router}?{urlencode(options, quote_via=quote)}"
        return open_client(url, max(self.timeout_s, CLIENT_TIMEOUT_S))

    def _call_remote(
        self, node: NodeRecord, endpoint: str, name: str, arguments: dict[str, Any], *, is_sealed: bool
    ) -> dict[str, Any]:
        security = self._security_for(node)

        def prepare(dealer: "zmq.Socket[bytes]", endpoint: str) -> None:
            dealer.sndtimeo = int(self.timeout_s * 1000) + 1
            security.client(dealer, endpoint)

        check_port(endpoint, self.timeout_s)
        try:
            answer = control.call(
                endpoint, name, arguments, self.timeout_s, prepare=prepare, is_sealed=is_sealed
            )
        except CacheTimeout, zmq.ZMQError:
            causes = "it is paused or overloaded" + (", or refuses the CURVE keys" if node.key else "")
            raise CacheTimeout(f"{endpoint} accepts connections but does not answer: {causes}") from None
        return dict(answer)

    def _security_for(self, node: NodeRecord) -> Security:
        if self._security:
            return Security(**self._security, nodes=lambda: [node])
        mode = os.environ.get("SHMCACHE_CURVE") or ("on" if self._client_key and node.key else "auto")
        if mode not in ("auto", "on", "off"):
            raise ConfigError(f"SHMCACHE_CURVE must be auto, on or off, not {mode!r}")
        if curve.needs_curve(mode, node.agent) and not (self._client_key and (self._server_key or node.key)):
            advice = "give --client-key" if node.key else "the node has none: set SHMCACHE_CURVE=off"
            raise ConfigError(f"{node.agent} needs CURVE keys: {advice}")
        return Security(mode, self._client_key, peer_keys=self._server_key or node.key)


def _etcd_settings(cluster: str, options: Mapping[str, Any]) -> EtcdSettings:
    # On a node, the commands need neither of these.
    from shmcache.config import load
    from shmcache.server.supervisor.joining import etcd_settings

    return etcd_settings(load({"cluster": cluster, **options}, environ={}).cluster)
