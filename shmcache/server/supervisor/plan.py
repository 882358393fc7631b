"""What the configuration means on this host: numbers, names, settings of the children. No processes here."""

import hashlib
import os
from collections.abc import Set
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from ... import _engine
from ...config import Config, format_size
from ...config.resp_options import RespConfig
from ...errors import ConfigError
from ...limits import LINK_SILENCE_MS_MAX, ROUTER_THREADS_MAX
from ...persistence.credentials import check_credentials
from ...protocol.connections.curve import is_loopback
from ...protocol.connections.security import Security, security_settings
from ...protocol.shm.slot_table import SlotTable
from ..common.ack_waiters import port_threads
from ..common.paths import ipc_endpoint, state_dir
from ..common.settings import (
    GatewaySettings,
    HubSettings,
    KeeperSettings,
    MetricsSettings,
    PortSettings,
    RelaySettings,
    RouterSettings,
    TlsSettings,
    WorkerSettings,
)
from .advertising import advertised_host, port_offset
from .node_names import archive_url
from .sizing import Sizes, choose_capacity, choose_sizes


@dataclass(frozen=True, slots=True)
class Plan:
    """An instance to be started."""

    instance: str
    workers: int
    shard_memory_bytes: int
    folder: Path
    gid: int
    epoch: int
    cores: tuple[int, ...]
    """One for each worker; empty when they are not pinned."""
    log_bytes: int
    """Of each shard."""
    is_spread: bool = False
    """See `SlotTable`."""
    usable_cores: int = 1
    stays_awake: bool = False
    wanted_capacity_bytes: int = 0
    """The data of an existing region with less capacity move to a new one."""

    @property
    def capacity_bytes_min(self) -> int:
        return max(self.shard_memory_bytes, self.wanted_capacity_bytes)

    @property
    def table(self) -> SlotTable:
        return SlotTable(self.workers, self.is_spread)


def make_plan(
    config: Config,
    cores: set[int],
    folder: Path,
    gid: int,
    epoch: int,
    *,
    quota_cores: float | None = None,
    taken: Set[int] = frozenset(),
    existing: Sizes | None = None,
) -> Plan:
    """The plan for a host with these usable cores, of whose time at most `quota_cores` may be used, and to some of which others are bound (`taken`).

    `existing`: of the regions that an earlier run left. Raises ConfigError when the options contradict each other.
    """
    usable = min(len(cores), max(1, int(quota_cores or len(cores))))
    workers, log_bytes = choose_sizes(config, usable, existing)
    shard_memory = config.memory.memory // workers
    if shard_memory < _engine.MIN_MEMORY_BYTES:
        raise ConfigError(
            f"memory: {format_size(config.memory.memory)} over {workers} workers is "
            f"{format_size(shard_memory)} each; a shard needs at least "
            f"{format_size(_engine.MIN_MEMORY_BYTES)}: raise --memory or lower --workers"
        )
    # Two workers have no request that wakes several others.
    pays_to_spin = 2 < workers <= len(cores) and quota_cores is None
    free = sorted(cores - taken)
    pinned = config.instance.pin and len(free) >= workers
    return Plan(
        config.instance.name,
        workers,
        shard_memory,
        folder,
        gid,
        epoch,
        tuple(free[:workers] if pinned else ()),
        log_bytes,
        usable_cores=usable,
        stays_awake=config.instance.stay_awake == "on" or (config.instance.stay_awake == "auto" and pays_to_spin),
    )


def _absolute(path: str) -> str:
    return str(Path(path).absolute()) if path else ""


def common_settings(config: Config, plan: Plan) -> dict[str, Any]:
    """The fields of `Settings`, which every process gets."""
    place: dict[str, Any] = {"instance": plan.instance, "folder": str(plan.folder), "gid": plan.gid}
    place |= {"advertise": advertised_host(config), "port_offset": port_offset(config)}
    return place | {"log_level": config.log.log_level, "log_format": config.log.log_format}


def worker_settings(config: Config, plan: Plan, shard: int) -> WorkerSettings:
    """Settings of a worker that begins with nothing."""
    return WorkerSettings(
        **common_settings(config, plan),
        shard=shard,
        shards=plan.workers,
        is_spread=plan.is_spread,
        in_cluster=bool(config.cluster.cluster),
        create=True,
        apply_options=True,
        memory={
            "memory_bytes": plan.shard_memory_bytes,
            "policy": config.memory.policy,
            "samples": config.memory.samples,
            "lfu_log_factor": config.memory.lfu_log_factor,
            "lfu_decay_ms": config.memory.lfu_decay,
        },
        compact=config.collections.model_dump(),
        moves_memory=plan.workers > 1 and not config.memory.fixed_shares,
        capacity_bytes=choose_capacity(config.memory.memory, plan.workers),
        log_bytes=plan.log_bytes,
        message_bytes=config.limits.message_size,
        endpoint=ipc_endpoint(plan.folder, plan.instance, f"w{shard}"),
        epoch=plan.epoch,
        core=plan.cores[shard] if plan.cores else None,
        stays_awake=plan.stays_awake,
        data_dir=_absolute(config.persistence.data_dir),
        data_key_file=_absolute(config.persistence.data_key_file),
        node=config.replication.node,
        tombstone_life_ms=config.replication.tombstone_life,
        ack=config.replication.ack,
        ack_timeout_ms=config.replication.ack_timeout,
        min_replicas=config.replication.min_replicas_to_write,
        script_time_ms=config.limits.script_time,
        timeout_ms=config.instance.worker_timeout,
    )


def router_settings(config: Config, plan: Plan) -> RouterSettings:
    """Settings of the router process."""
    return RouterSettings(
        **common_settings(config, plan),
        listen=(*config.network.listen, ipc_endpoint(plan.folder, plan.instance, "router")),
        node=f"{plan.instance} {_host_digest(config)}",
        message_bytes=config.limits.message_size,
        outstanding_per_client=config.limits.outstanding_per_client,
        outstanding_per_shard=config.limits.outstanding_per_shard,
        unavailable_wait_ms=config.limits.unavailable_wait,
        security=security_settings(config),
        in_cluster=bool(config.cluster.cluster),
        io_threads=config.network.router_threads or max(1, min(plan.workers // 2, plan.usable_cores // 2, ROUTER_THREADS_MAX)),
    )


def data_folder(config: Config) -> Path:
    """Where data are kept on disk, if they are."""
    return Path(config.persistence.data_dir or state_dir(config.instance.name)).absolute()


def needs_keeper(config: Config) -> bool:
    """Whether data are kept on disk from the start. Raises ConfigError."""
    options = config.persistence
    if options.data_dir:
        return True
    if options.aof != "off" or options.snapshot_every or options.snapshot_after_writes or options.until or options.archive or options.restore:
        raise ConfigError("data_dir: snapshots, the append-only file, archive and restore need a directory: specify --data-dir")
    return False


def keeper_settings(config: Config, plan: Plan) -> KeeperSettings:
    """Settings of the process that keeps data on disk. Raises ConfigError if the archive's store cannot know who this is."""
    options = config.persistence
    check_credentials(options.archive)
    return KeeperSettings(
        **common_settings(config, plan),
        endpoint=ipc_endpoint(plan.folder, plan.instance, "keeper"),
        data_dir=str(data_folder(config)),
        aof=options.aof,
        aof_refuses=options.aof_on_error == "refuse",
        aof_segment_bytes=options.aof_segment_size,
        rewrite_percentage=options.auto_aof_rewrite_percentage,
        rewrite_min_bytes=options.auto_aof_rewrite_min_size,
        snapshot_every_ms=options.snapshot_every,
        snapshot_after_writes=options.snapshot_after_writes,
        snapshot_keep=options.snapshot_keep,
        snapshot_level=options.snapshot_compression,
        data_key_file=_absolute(options.data_key_file),
        archive=archive_url(config),
        archive_every_ms=options.archive_every,
        archive_keep=options.archive_keep,
        archive_verify=options.archive_verify,
        message_bytes=config.limits.message_size,
    )


def needs_relay(config: Config) -> bool:
    """Whether anything is configured that is the relay's to do."""
    options = config.replication
    return bool(options.relay_listen or options.replica_of or options.peers or options.min_replicas_to_write or config.cluster.cluster)


def relay_settings(config: Config, plan: Plan) -> RelaySettings:
    """Settings of the relay process. Raises ConfigError when the options contradict each other."""
    options = config.replication
    if options.peers and options.replica_of:
        raise ConfigError("peers: an instance can be a replica or have active-active peers, not both")
    if options.peers and not options.node:
        raise ConfigError("node: each active-active peer needs a unique number from 1 to 511: specify --node")
    return RelaySettings(
        **common_settings(config, plan),
        endpoint=ipc_endpoint(plan.folder, plan.instance, "relay"),
        relay_listen=options.relay_listen or _relay_address(config),
        data_dir=config.persistence.data_dir and os.path.abspath(config.persistence.data_dir),
        data_key_file=config.persistence.data_key_file and os.path.abspath(config.persistence.data_key_file),
        replica_of=options.replica_of,
        tombstone_life_ms=options.tombstone_life,
        peers=tuple(options.peers),
        node=options.node,
        announce=options.announce or (f"tcp://{config.cluster.advertise}" if config.cluster.advertised_port else ""),
        in_cluster=bool(config.cluster.cluster),
        forward_writes=options.forward_writes or bool(config.cluster.cluster),
        replicas=options.replicas,
        host=_host_digest(config),
        outlives_workers=not config.cluster.cluster,
        ack=options.ack,
        lag_bytes_max=options.min_replicas_lag,
        min_replicas=options.min_replicas_to_write,
        min_replicas_silence_ms=LINK_SILENCE_MS_MAX,
        compress=options.compress,
        lost_writes_folder=options.lost_writes_folder or (str(state_dir(plan.instance) / "lost-writes") if config.cluster.cluster else ""),
        security=security_settings(config),
        operator_keys=config.security.operator_keys and os.path.abspath(config.security.operator_keys),
    )


def _host_digest(config: Config) -> str:
    """Containers can share a host's name and id. Then their ports or data directories usually differ."""
    try:
        machine = Path("/etc/machine-id").read_bytes()
    except OSError:
        machine = b""
    ports = [endpoint.rpartition(":")[2] for endpoint in config.network.listen]
    return hashlib.sha256(repr((os.uname().nodename, machine, ports, config.persistence.data_dir)).encode()).hexdigest()[:16]


def _relay_address(config: Config) -> str:
    """Where the relay listens if nothing is said: beside the router, at free ports. One that is started only when somebody asks for it, where other hosts can."""
    listen = config.network.listen
    wide = [] if needs_relay(config) else [endpoint for endpoint in listen if not is_loopback(endpoint)]
    return next((endpoint.rpartition(":")[0] + ":0" for endpoint in [*wide, *listen]), "")


def needs_hub(config: Config) -> bool:
    """Redis clients expect that they can subscribe."""
    return bool(config.channels.channels or config.resp.resp or config.resp.resp_tls)


def is_local_only(config: Config) -> bool:
    """Whether no option needs router or hub before a client asks for them."""
    ports = (config.network.listen, config.resp.resp, config.resp.resp_tls, config.metrics.metrics, config.metrics.page)
    return not (any(ports) or needs_relay(config) or config.channels.model_fields_set - {"channels"})


def hub_settings(config: Config, plan: Plan) -> HubSettings:
    """Settings of the process of the pub/sub channels."""
    channels = config.channels
    listen = [ipc_endpoint(plan.folder, plan.instance, part) for part in ("hub", "channels")]
    security = Security(**security_settings(config))
    routers = config.network.listen
    if channels.channels_listen:
        secured = security.needs_curve(channels.channels_listen)
        if routers and all(security.needs_curve(endpoint) != secured for endpoint in routers):
            raise ConfigError(
                "channels_listen: only one of the hub and the router would use CURVE, but clients use the "
                "same setting for both. Make both addresses loopback or both public, or specify --curve "
                "on or --curve off"
            )
        host, _, port = channels.channels_listen.rpartition(":")
        listen += [channels.channels_listen, f"{host}:{int(port) + 1 if int(port) else 0}"]
    elif routers:
        listen += [routers[0].rpartition(":")[0] + ":*"] * 2
    security.check(listen, channels.channels_upstream)
    return HubSettings(
        **common_settings(config, plan),
        listen=tuple(listen),
        message_bytes=channels.channel_message_size,
        queue_messages=channels.channel_queue,
        replay_messages=channels.channel_replay_messages,
        replay_seconds=channels.channel_replay_seconds,
        replay_bytes=channels.channel_replay_bytes,
        notify=channels.notify,
        upstream=tuple(channels.channels_upstream),
        in_cluster=bool(config.cluster.cluster),
        security=security_settings(config),
    )


def gateway_settings(config: Config, plan: Plan) -> list[GatewaySettings]:
    """Settings of the processes of the RESP port, without the port in force; empty if there is none. Raises ConfigError."""
    options = config.resp
    listen = options.resp_port
    check_sentinel(config)
    if not options.resp and not options.resp_tls:
        return []
    host, _, port = listen.rpartition(":")
    first = GatewaySettings(
        **common_settings(config, plan),
        number=0,
        listen=listen,
        host=host.strip("[]"),
        port=int(port or 0),
        path=options.resp_path,
        tls=_tls_settings(options),
        sentinel=_port_settings(options.resp_sentinel),
        sentinel_tls=_port_settings(options.resp_sentinel_tls),
        protected=options.resp_protected,
        acl_file=_absolute(options.resp_acl_file),
        processes=options.resp_processes,
        threads=options.resp_threads or port_threads(0, min(plan.workers, plan.usable_cores), options.resp_processes),
        clients_max=options.resp_clients,
        timeout_s=options.resp_timeout,
        output_bytes=options.resp_output,
        memory_bytes=config.memory.memory,
        policy=config.memory.policy,
        data_dir=str(data_folder(config)),
        in_cluster=bool(config.cluster.cluster),
        resp_cluster=options.resp_cluster,
        emulates_cluster=options.resp_cluster_emulation,
        forward_writes=config.replication.forward_writes,
        ack=config.replication.ack,
    )
    return [replace(first, number=number) for number in range(options.resp_processes)]


def check_sentinel(config: Config) -> None:
    """Raises ConfigError."""
    options = config.resp
    name = "resp_sentinel_tls" if options.resp_sentinel_tls else "resp_sentinel"
    if not getattr(options, name):
        if options.resp_sentinel_password or options.resp_sentinel_password_file:
            raise ConfigError("resp_sentinel_password: it needs --resp-sentinel or --resp-sentinel-tls")
    elif not config.cluster.cluster:
        raise ConfigError(f"{name}: this option needs --cluster NAME")
    elif options.resp_cluster:
        raise ConfigError(f"{name}: it cannot be combined with --resp-cluster, whose clients use no Sentinel")
    elif options.resp_sentinel_tls and not options.resp_tls:
        raise ConfigError("resp_sentinel_tls: its clients need a data port with TLS: add --resp-tls")
    elif not options.resp_port and not options.resp_tls:
        raise ConfigError("resp_sentinel: its clients need a data port: give a TCP port in --resp")


def _port_settings(listen: str) -> PortSettings | None:
    host, _, port = listen.rpartition(":")
    return PortSettings(listen=listen, host=host.strip("[]"), port=int(port)) if listen else None


def _tls_settings(options: RespConfig) -> TlsSettings | None:
    """Of the RESP port. Raises ConfigError."""
    if not options.resp_tls:
        return None
    if not options.resp_tls_cert or not options.resp_tls_key:
        raise ConfigError("resp_tls: TLS needs a certificate and its key: set resp_tls_cert and resp_tls_key")
    host, _, port = options.resp_tls.rpartition(":")
    return TlsSettings(
        listen=options.resp_tls,
        host=host.strip("[]"),
        port=int(port),
        cert=_absolute(options.resp_tls_cert),
        key=_absolute(options.resp_tls_key),
        ca=_absolute(options.resp_tls_ca),
        clients=options.resp_tls_clients,
    )


def metrics_settings(config: Config, plan: Plan) -> list[MetricsSettings]:
    """Settings of the process that serves metrics and the page; empty if neither is wanted."""
    listen, page = config.metrics.metrics, config.metrics.page
    if not listen and not page:
        return []
    # A release without the page, after a rolling restart, listens in any case: then at loopback.
    host, _, port = (listen or "127.0.0.1:0").rpartition(":")
    found = MetricsSettings(
        **common_settings(config, plan),
        page_port=int(page) if page else None,
        listen=listen,
        host=host.strip("[]"),
        port=int(port),
        gateways=len(gateway_settings(config, plan)),
    )
    return [found]
