"""How an instance starts as a node of a cluster: its options, the checks before data are touched, its id."""

import contextlib
import hashlib
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from ...cluster.copies import resume
from ...cluster.registry import FORMAT
from ...cluster.settings import EtcdSettings
from ...config import Config
from ...config.cluster_options import ClusterConfig
from ...errors import CacheTimeout, ConfigError, InstanceNotFound, LayoutMismatch, Unavailable
from ...limits import CLUSTER_PROBE_S
from ...persistence.files import OS_FILES
from ...persistence.lifecycle.markers import is_restored, note_rewind
from ...persistence.segments import segment_numbers
from ...persistence.snapshots import snapshot_numbers
from ...protocol.connections import curve
from ...protocol.connections.host_addresses import host_and_port
from ...protocol.connections.security import Security, security_settings
from ...protocol.releases import OLDER, check_release
from ...protocol.shm.cluster import ClusterRegion, Memory, Word, boot_us, read_memory
from ...protocol.shm.names import cluster_name
from ...protocol.shm.regions import unlink_region
from ...protocol.shm.replication import Completeness, ReplicationRegion, new_identity
from ...protocol.wire import control
from ...protocol.wire.membership import NodeRecord, SetState, name_of, replica_id_of
from ...protocol.wire.moves import MoveOrders
from ...protocol.wire.needs import parse_ack
from ...protocol.wire.slot_owners import SlotOwners, bitmap_of
from ..common.paths import ipc_endpoint
from ..common.settings import AgentSettings, GatewaySettings
from ..common.slots_file import Provenance, moved_since, refuse_time_before_move
from ..common.versions import OWN_VERSION
from .early_stop import uninterrupted
from .node_names import node_name
from .plan import Plan, common_settings
from .progress import Steps
from .startup_data.restored_slots import restored_provenance


@dataclass(frozen=True, slots=True)
class Joined:
    """What a starting node has learned of its cluster."""

    state: SetState
    """Of its set in etcd; version 0 if that is not known."""
    owners: SlotOwners
    cluster_id: str
    """Empty for a new cluster."""
    is_sharded: bool
    restored: Provenance | None = None
    """Of the data that `--restore` is about to fetch."""


def agent_settings(config: Config, plan: Plan) -> list[AgentSettings]:
    """None without `--cluster`. Raises ConfigError if the options contradict each other."""
    options = config.cluster
    if not options.cluster:
        names = options.model_fields_set - ({"advertise"} if options.advertised_port else set())
        if given := sorted(name for name in names if getattr(options, name)):
            raise ConfigError(f"{given[0]}: this option needs --cluster NAME")
        if config.resp.resp_cluster:
            raise ConfigError("resp_cluster: this option needs --cluster NAME")
        return []
    check_options(config)
    settings = AgentSettings(
        **common_settings(config, plan),
        endpoint=ipc_endpoint(plan.folder, plan.instance, "agent"),
        relay_endpoint=ipc_endpoint(plan.folder, plan.instance, "relay"),
        listen=options.agent_listen or _agent_address(config),
        data_dir=_absolute(config.persistence.data_dir),
        ack=config.replication.ack,
        failover_ms=options.failover_after,
        etcd=etcd_settings(options).to_json(),
        security=security_settings(config),
        operator_keys=_absolute(config.security.operator_keys),
    )
    Security(**security_settings(config)).check([settings.listen])
    node_name(config)
    return [settings]


def with_redis_ports(agent: AgentSettings, gateway: GatewaySettings) -> AgentSettings:
    """A port on loopback serves only its own host, although the node's record names it."""
    first = gateway if gateway.port or gateway.tls is None else gateway.tls
    is_local = curve.is_loopback(f"tcp://{host_and_port(first.host, first.port)}")
    return replace(
        agent,
        resp_port=first.port,
        is_resp_public=bool(first.port) and not is_local,
        resp_tls_port=gateway.tls.port if gateway.tls else 0,
        sentinel_port=gateway.sentinel.port if gateway.sentinel else 0,
        sentinel_tls_port=gateway.sentinel_tls.port if gateway.sentinel_tls else 0,
    )


def _absolute(path: str) -> str:
    return path and os.path.abspath(path)


def check_options(config: Config) -> None:
    options, replication = config.cluster, config.replication
    is_set_known = options.replica_set and (_names_set(config) or len(options.initial_sets) < 2)
    needed = {"etcd": options.etcd, "replica-set": is_set_known, "listen": config.network.listen}
    if missing := [f"--{name}" for name, value in needed.items() if not value]:
        raise ConfigError(f"cluster: a node also needs {' and '.join(missing)}")
    if config.resp.resp_cluster and replication.forward_writes:
        raise ConfigError("resp_cluster: it cannot be combined with --forward-writes: replicas answer MOVED")
    if config.resp.resp_cluster and config.resp.resp and not (config.resp.resp_port or config.resp.resp_tls):
        raise ConfigError("resp_cluster: redirects name a TCP port: give one in --resp or --resp-tls")
    if len(options.initial_sets) > 1:
        _check_redis_port(config, options.initial_sets)
    excluded = {
        "replica-of": (replication.replica_of, "the cluster decides which node it follows"),
        "peers": (replication.peers, "active-active replication has no primary"),
        "node": (replication.node, "that numbers active-active peers; a node's name is --node-name"),
        "announce": (replication.announce, "use --advertise"),
        "idle-timeout": (config.instance.idle_timeout, "a node must not stop by itself"),
    }
    for name, (value, reason) in excluded.items():
        if value:
            raise ConfigError(f"cluster: it cannot be combined with --{name}: {reason}")


def _names_set(config: Config) -> bool:
    return "replica_set" in config.cluster.model_fields_set


def _check_redis_port(config: Config, sets: Sequence[str]) -> None:
    """Of a sharded node."""
    resp = config.resp
    if (resp.resp or resp.resp_tls) and not resp.resp_cluster:
        raise ConfigError(
            f"resp: the keys are divided among the replica sets {', '.join(sorted(sets))}, so Redis clients "
            "must be redirected: add --resp-cluster, and use a Redis Cluster client"
        )


def etcd_settings(options: ClusterConfig) -> EtcdSettings:
    """Raises ConfigError if the options contradict each other."""
    if bool(options.etcd_user) != bool(options.etcd_password_file):
        raise ConfigError("etcd_user: give both --etcd-user and --etcd-password-file, or neither")
    if options.etcd_key and not options.etcd_cert:
        raise ConfigError("etcd_key: it needs --etcd-cert")
    plain = [url for url in options.etcd if url.startswith("http:")]
    if (options.etcd_ca or options.etcd_cert) and len(plain) == len(options.etcd):
        raise ConfigError("etcd: --etcd-ca and --etcd-cert need https URLs")
    for url in plain:
        if not options.etcd_plaintext and not curve.is_loopback(url.replace("http:", "tcp:")):
            raise ConfigError(
                f"etcd: {url} is not encrypted, and write access to etcd controls the cluster: "
                "use https, or --etcd-plaintext on a network that you trust"
            )
    return EtcdSettings(
        urls=options.etcd,
        ca=_absolute(options.etcd_ca),
        cert=_absolute(options.etcd_cert),
        key=_absolute(options.etcd_key),
        user=options.etcd_user,
        password_file=_absolute(options.etcd_password_file),
    )


def _agent_address(config: Config) -> str:
    host, _, port = config.replication.relay_listen.rpartition(":")
    if port and int(port) > 65533:
        raise ConfigError("relay_listen: a node needs the two ports above it, too")
    if port and int(port):
        return f"{host}:{int(port) + 2}"
    return f"{host or config.network.listen[0].rpartition(':')[0]}:0"


def _place(instance: str) -> str:
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text()
    # Device numbers of unmounted file systems are reused, but not while a server still maps one.
    return hashlib.sha256(f"{boot_id} {os.stat('/dev/shm').st_dev} {instance}".encode()).hexdigest()[:16]


def _memory(config: Config, former: Memory | None, replica_id: str) -> Memory:
    """What the agent starts with: `former`, unless that is of other data or another node."""
    options, security, files = config.cluster, config.security, config.persistence
    node_id = f"{node_name(config)}.{replica_id}"
    memory = Memory(cluster=options.cluster, set=options.replica_set)
    if former and (former.cluster, former.set, former.node.id) == (memory.cluster, memory.set, node_id):
        memory = former
    memory.node = replace(
        memory.node,
        id=node_id,
        set=options.replica_set,
        zone=options.zone,
        is_read_replica=options.read_replica,
        release=OWN_VERSION,
        formats=FORMAT,
        key=curve.load_keypair(security.server_key).public.decode() if security.server_key else "",
        has_plain_resp=bool(config.resp.resp or config.resp.resp_tls) and not config.resp.resp_cluster,
        is_durable=bool(files.data_dir) and (files.aof == "always" or parse_ack(config.replication.ack) != 0),
        place=_place(config.instance.name),
        is_stopped=False,
    )
    return memory


def former_memory(config: Config) -> Memory | None:
    """Of the previous run; None if there is none that this release reads."""
    if not config.instance.cold:
        with contextlib.suppress(InstanceNotFound, LayoutMismatch):
            return read_memory(config.instance.name)
    return None


def check_cluster(config: Config, settings: AgentSettings, steps: Steps, log: Any) -> Joined:
    """Whether this node may join. It changes nothing, here or in etcd. Raises ConfigError, Unavailable."""
    # Most instances need neither this nor the HTTP library.
    with uninterrupted():
        from .etcd_wait import read_registry
        from .startup_data.set_restore import check_restore

    former = former_memory(config)
    memory = _memory(config, former, replica_id_of(former.node.id) if former else "")
    data_dir, until_ms = config.persistence.data_dir, config.persistence.until
    goes_back = bool(data_dir and (until_ms or is_restored(Path(data_dir))))
    etcd, has_role = EtcdSettings.from_json(settings.etcd), bool(memory.state.version) and not goes_back
    try:
        registry = read_registry(etcd, memory.cluster, steps, log, waits=not has_role)
    except Unavailable as error:
        if not has_role:
            raise
        log.warning("starting without etcd, in the previous role", reason=str(error))
        _check_read_replica(memory.node, memory.state)
        return _joined(config, memory, SetState())
    registry.check(memory)
    _check_releases(settings, [node for node in registry.nodes.values() if node.name != memory.node.name])
    _check_read_replica(memory.node, registry.state_of(memory.set))
    if (found := registry.nodes.get(memory.node.name)) is not None and found.place != memory.node.place:
        _check_unused(found, memory, settings)
    # The agent writes the newest slots to etcd, and takes no role if another node has written others.
    memory.cluster_id = registry.cluster_id or memory.cluster_id
    known = [registry.owners, memory.owners]
    restored = restored_provenance(config, log)
    if goes_back:
        check_restore(config, memory.node, registry, partial(_is_running, settings))
    if until_ms and restored is None:
        refuse_time_before_move(data_dir, until_ms)
    elif until_ms and restored and registry.owners.version > restored.owners.version:
        if registry.owners.mask(memory.set) != restored.owners.mask(memory.set):
            raise moved_since(memory.set)
        restored = replace(restored, owners=registry.owners)
    if restored and restored.cluster != memory.cluster and restored.cluster_id:
        # All nodes of a clone derive the same id. A cluster that has another one keeps its own slots.
        clone_id = hashlib.sha256(f"{restored.cluster_id}/{memory.cluster}".encode()).hexdigest()[:16]
        if memory.cluster_id in ("", clone_id):
            restored = replace(restored, cluster=memory.cluster, cluster_id=clone_id)
    stored = restored or Provenance.load(config.persistence.data_dir)
    initial = SlotOwners.initial(config.cluster.initial_sets or [memory.set])
    if stored and stored.owners.is_sharded and (stored.owners.version > 1 or stored.owners == initial):
        # After moves, --initial-sets no longer tells which slots these data are of. A node that has missed
        # the moves keeps the cluster's id too, or the other nodes' data would count as another cluster's.
        cluster_id = memory.cluster_id or stored.cluster_id
        if stored.is_in(memory.cluster, cluster_id, memory.set):
            memory.cluster_id, known = cluster_id, [*known, stored.owners]
    memory.owners = max(known, key=lambda owners: owners.version)
    if not memory.owners.ranges:
        memory.owners = initial
        if memory.set not in memory.owners.ranges:
            raise ConfigError(f"initial_sets: the list lacks this node's set, {memory.set}")
    if memory.set not in memory.owners.ranges:
        if not _names_set(config) and memory.node.name not in registry.nodes:
            sets = ", ".join(sorted(memory.owners.sets))
            raise ConfigError(
                f"replica_set: give --replica-set; the sets of cluster {memory.cluster} are {sets}"
            )
        log.warning("this node's set has no slots until `shmcache cluster add-set`", set=memory.set)
    return replace(_joined(config, memory, registry.state_of(memory.set)), restored=restored)


def _joined(config: Config, memory: Memory, state: SetState) -> Joined:
    if memory.is_sharded:
        _check_redis_port(config, sorted({memory.set, *memory.owners.sets}))
    return Joined(state, memory.owners, memory.cluster_id, memory.is_sharded)


def _check_read_replica(node: NodeRecord, state: SetState) -> None:
    if node.is_read_replica and name_of(state.primary) == node.name:
        raise ConfigError(
            f"read_replica: node {node.name} is the primary of set {node.set}. Start it without this option, "
            "and run `shmcache cluster failover` first"
        )


def _is_running(settings: AgentSettings, node: NodeRecord, timeout_s: float) -> bool:
    secure = Security(**settings.security, nodes=lambda: [node]).client
    try:
        answer = control.call(node.agent, "state", {}, timeout_s, prepare=secure, is_sealed=True)
    except CacheTimeout:
        return False
    return bool(answer["report"]["id"] == node.id)


def _check_releases(settings: AgentSettings, nodes: list[NodeRecord]) -> None:
    """Only running nodes count, because a record outlasts its node's stop. Raises ReleaseMismatch."""
    others = [node for node in nodes if node.release != OWN_VERSION and not node.is_stopped]
    secure = Security(**settings.security, nodes=lambda: others).client
    with contextlib.closing(control.Caller(secure, is_sealed=True)) as caller:
        calls = {node.name: control.Call(node.agent, "state", {}) for node in others}
        states = caller.call_all(calls, CLUSTER_PROBE_S)
    remedy = "Stop all nodes of the cluster, upgrade them and start them again, which keeps their data"
    for name, state in sorted(states.items()):
        if isinstance(state, dict):
            check_release(state.get("release", OLDER), f"cluster: node {name}", remedy)


def lead_after_restore(config: Config, settings: AgentSettings, rewound_ms: int, log: Any) -> None:
    """After `take_cluster_region`. Raises ConfigError, Unavailable."""
    from .startup_data.set_restore import claim_set

    claim_set(config, EtcdSettings.from_json(settings.etcd), partial(_is_running, settings), rewound_ms, log)
    # The node may lose its memory again before another one has copied it.
    note_rewind(OS_FILES, Path(config.persistence.data_dir), rewound_ms)


def _check_unused(found: NodeRecord, memory: Memory, settings: AgentSettings) -> None:
    if _is_running(settings, found, CLUSTER_PROBE_S):
        raise ConfigError(
            f"node_name: a node named {found.name!r} is running in cluster {memory.cluster!r} at "
            f"{found.router}: give this one another --node-name"
        )


def take_cluster_region(
    config: Config, plan: Plan, *, is_warm: bool, is_complete: bool, joined: Joined | None
) -> None:
    """Before any process starts, so that the workers are fenced from their first request.

    `is_complete`: every shard has kept its memory. Otherwise the node gets a new id, and so does not count as
    the primary or standby that it was: an empty primary never empties its replicas.
    """
    # A region of another layout is replaced. The node then learns its role from etcd.
    if joined is None or former_memory(config) is None:
        with contextlib.suppress(FileNotFoundError):
            unlink_region(cluster_name(plan.instance))
    if joined is None:
        return
    with (
        contextlib.closing(ReplicationRegion.take(plan.instance, plan.workers, gid=plan.gid)) as replication,
        contextlib.closing(ClusterRegion.take(plan.instance, gid=plan.gid)) as region,
    ):
        has_new_clock = region.adopt_clock()
        identity, former = replication.identity(), region.memory()
        assert identity is not None
        was_other = former.cluster not in ("", config.cluster.cluster)
        # Other nodes may still choose its former id as their standby.
        is_new_read_replica = config.cluster.read_replica and not former.node.is_read_replica
        if not is_complete or former.is_superseded or was_other or is_new_read_replica:
            identity = replace(new_identity(), epoch=identity.epoch, syncing=identity.syncing)
            replication.store_identity(identity)
        if is_warm and not is_complete:
            replication.store_identity(identity, Completeness.MIXED)
        memory = _memory(config, former, identity.replica_id)
        resume(memory, joined.state)
        if memory is not former and joined.state.version:
            memory.ran_outside = _ran_outside(config, joined, former if is_warm else None)
        memory.owners, memory.cluster_id = joined.owners, joined.cluster_id
        memory.move_orders = MoveOrders(serial=memory.move_orders.serial + 1)
        if memory.is_sharded:
            # The agent adds slots when the node is the primary, or has all their keys from it.
            owned = joined.owners.mask(memory.set)
            served = owned & region.served().mask if memory is former else 0
            region.store_served_slots(bitmap_of(served), is_cutover=served != owned)
        else:
            region.store(Word.SERVED_SERIAL, 0)
            region.store(Word.CUTOVER, 0)
        region.store_lease(0, 0)
        if memory is not former or has_new_clock:
            # The promises of a former server in this place are not known.
            region.store(Word.PROMISE_UNTIL_US, boot_us() + config.cluster.failover_after * 1000)
        region.store_memory(memory)


def _ran_outside(config: Config, joined: Joined, warm: Memory | None) -> bool:
    """A start without `--cluster` removes the cluster region, and the cluster's id from the file `slots`."""
    own_set = config.cluster.cluster, joined.cluster_id, config.cluster.replica_set
    if warm is not None:
        return warm.ran_outside or not Provenance.of(warm).is_in(*own_set)
    data_dir = config.persistence.data_dir
    if not data_dir or not (snapshot_numbers(Path(data_dir)) or segment_numbers(Path(data_dir))):
        return False
    stored = Provenance.load(data_dir)
    return stored is None or not stored.is_in(*own_set)


def ready_text(config: Config) -> str:
    """For the line that says that the instance is ready."""
    if not config.cluster.cluster:
        return ""
    memory = read_memory(config.instance.name)
    role = "waiting for a primary" if memory.role == "none" else memory.role
    return f"node {memory.node.name} of {memory.cluster}/{memory.set} ({role}), "
