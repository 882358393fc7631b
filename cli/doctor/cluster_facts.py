"""What etcd and the nodes of a set answer to this host, with the local node's keys. Decides nothing."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any, Final

import zmq

from shmcache.cluster.etcd import Etcd
from shmcache.cluster.registry import Registry, prefix_of
from shmcache.cluster.settings import EtcdSettings
from shmcache.errors import ShmcacheError
from shmcache.limits import CLUSTER_DOCTOR_S
from shmcache.observation.cluster_status import Status
from shmcache.observation.shares import total_memory_bytes
from shmcache.protocol.connections.curve import host_of
from shmcache.protocol.connections.host_addresses import addresses_of
from shmcache.protocol.connections.security import Security
from shmcache.protocol.shm.cluster import Memory, read_memory
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import NodeRecord
from shmcache.replication.greeting import reachable

from ..common.connection import process_endpoint
from . import cluster_checks as checks
from .checks import Check, command_for
from .cluster_checks import EtcdMember, Peer

# Whatever listens at a registered port may answer in another form.
_FAULTS: Final = (ShmcacheError, OSError, zmq.ZMQError, KeyError, TypeError, ValueError)


def node_checks(instance: str, status: Status) -> Iterator[Check]:
    yield from checks.check_role(instance, status, time.time())
    yield checks.check_size(instance, status)
    try:
        settings = control.call(process_endpoint(instance, "agent"), "settings", {}, CLUSTER_DOCTOR_S)
        memory = read_memory(instance)
    except ShmcacheError as error:
        finding = f"etcd and the other nodes are not checked: {error}"
        advice = "check whether the agent crashed"
        yield Check(f"agent of {instance}", "warn", finding, advice, command_for(instance, "history"))
        return
    etcd = EtcdSettings.from_json(settings["etcd"])
    nodes = [node for node in memory.members() if node.name != memory.node.name]
    # This host's clients connect to the other sets themselves.
    primaries = [node for state in memory.other_sets.values() if (node := memory.record_of(state.primary))]
    with ThreadPoolExecutor(len(etcd.urls) + len(nodes) + len(primaries)) as pool:
        members = pool.map(lambda url: ask_etcd(replace(etcd, urls=(url,)), memory), etcd.urls)
        others = pool.map(lambda node: ask_node(node, memory, settings["security"]), nodes)
        distant = pool.map(lambda node: ask_node(node, memory, settings["security"]), primaries)
        own = _ask_own_node(instance, memory.node)
    peers = [own, *others]
    yield checks.check_etcd(instance, list(members))
    yield from (checks.check_peer(instance, peer) for peer in peers if peer is not own or own.unresolved)
    yield from (checks.check_peer(instance, peer) for peer in distant)
    yield checks.check_settings(instance, peers)
    yield checks.check_hosts(instance, status, peers)


def ask_etcd(settings: EtcdSettings, memory: Memory) -> EtcdMember:
    """A member without a quorum still tells its version, so the keys are read, too."""
    (url,) = settings.urls
    try:
        with closing(Etcd(settings, prefix_of(memory.cluster))) as etcd:
            version = etcd.check_version(CLUSTER_DOCTOR_S)
            Registry.parse(etcd.read(CLUSTER_DOCTOR_S)).check(memory)
            refusal = etcd.probe(CLUSTER_DOCTOR_S)
    except _FAULTS as error:
        return EtcdMember(url, error=str(error))
    return EtcdMember(url, version, refusal=refusal)


def _peer_of(node: NodeRecord) -> Peer:
    peer = Peer(node.name, node.is_stopped, settings={"release": node.release})
    host = host_of(node.router).strip("[]")
    try:
        _resolve(host)
    except (OSError, UnicodeError) as error:
        peer.unresolved = f"{host} ({_reason(error)})"
    return peer


def _ask_own_node(instance: str, node: NodeRecord) -> Peer:
    """Through its unix socket: a node need not authorize its own key."""
    peer = _peer_of(node)
    with suppress(*_FAULTS):
        _note_overview(
            peer, control.call(process_endpoint(instance, "router"), "overview", {}, CLUSTER_DOCTOR_S)
        )
    return peer


def ask_node(node: NodeRecord, memory: Memory, security: dict[str, Any]) -> Peer:
    peer = _peer_of(node)
    if peer.unresolved:
        return peer

    def call(endpoint: str, name: str, *, is_sealed: bool = False) -> Any:
        _connect(endpoint)
        secure = Security(**security, nodes=lambda: [node]).client
        return control.call(endpoint, name, {}, CLUSTER_DOCTOR_S, prepare=secure, is_sealed=is_sealed)

    def ask_agent(endpoint: str) -> None:
        found = call(endpoint, "state", is_sealed=True)
        if (found["cluster"], found["memory"]["node"]["id"]) != (memory.cluster_id, node.id):
            raise ValueError("another node answers there")
        theirs = Memory.from_json(found["memory"])
        peer.is_primary = theirs.role == "primary"
        if peer.is_primary and (theirs.write_error or not found["lease_left_ms"]):
            peer.trouble = f"it is the primary, and writes fail: {theirs.write_error or 'it has no lease'}"
        elif theirs.role == "standby" and theirs.etcd_error:
            peer.trouble = f"it is the standby, and cannot take over: {theirs.etcd_error}"

    relay: dict[str, str] = {}

    def ask_router(endpoint: str) -> None:
        overview = call(endpoint, "overview")
        if (overview["cluster"]["cluster"], overview["cluster"]["node"]) != (memory.cluster, node.name):
            raise ValueError("another node answers there")
        _note_overview(peer, overview)
        relay.update(call(endpoint, "replication"))

    def probe(process: str, endpoint: str, ask: Callable[[str], None] = _connect) -> None:
        try:
            ask(endpoint)
            peer.ports.append(process)
        except _FAULTS as error:
            peer.faults.append(f"{process} at {endpoint}: {_reason(error)}")

    probe("agent", node.agent, ask_agent)
    probe("router", node.router, ask_router)
    for process, key in (("relay", "relay"), ("log stream", "log")) if relay else ():
        probe(process, reachable(relay[key], node.router))
    if node.resp and peer.ports:
        probe("Redis port", f"tcp://{node.resp}")
    return peer


def _note_overview(peer: Peer, overview: dict[str, Any]) -> None:
    shards = [shard for _, shard in overview["shards"]]
    peer.host = overview["host"]
    peer.memory_bytes = total_memory_bytes(shard for _, shard in [*overview["shards"], *overview["silent"]])
    peer.settings["failover_after"] = f"{overview['cluster']['failover_after_s']:g} s"
    if shards:
        peer.settings["eviction policy"] = shards[0]["policy"]
    if overview["gateways"]:
        peer.settings["ACL users"] = f"digest {overview['gateways'][0][1]['users_digest']}"
    elif not any(process == "gateway" for process, _, _ in overview["processes"]):
        peer.settings["ACL users"] = "no Redis port"


def _resolve(host: str) -> None:
    """The resolver has no timeout of its own. Raises OSError, UnicodeError."""
    done: Future[object] = Future()

    def run() -> None:
        try:
            done.set_result(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        except (OSError, UnicodeError) as error:
            done.set_exception(error)

    threading.Thread(target=run, name="resolve", daemon=True).start()
    done.result(CLUSTER_DOCTOR_S)


def _connect(endpoint: str) -> None:
    """ZeroMQ would not tell a closed port from a silent one. Raises OSError."""
    address = addresses_of(host_of(endpoint), CLUSTER_DOCTOR_S)[0], int(endpoint.rpartition(":")[2])
    socket.create_connection(address, CLUSTER_DOCTOR_S).close()


def _reason(error: Exception) -> str:
    if isinstance(error, KeyError | TypeError):
        return "the answer is not a cluster node's"
    return getattr(error, "strerror", None) or str(error) or "timed out"
