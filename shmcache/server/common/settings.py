"""What each process of an instance is started with: the supervisor makes it from the configuration (`supervisor/plan.py`) and passes it on as JSON.

In a rolling restart the two may be of different releases, either of them the older one. So a process ignores what it does not know, and has a default for
what it is not given. A new field without a default, and one that goes, need a new PROCESS_INTERFACE (`server/layouts.py`).
"""

from dataclasses import asdict, dataclass, fields
from typing import Any, Self

from ..._engine import RESP_SOCKET_BYTES_MAX
from ...limits import WORKER_TIMEOUT_MS_MIN
from ...replication.settings import RelayOptions


@dataclass(frozen=True, kw_only=True)
class Part:
    """Settings that JSON can carry."""

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> Self:
        """Lists become tuples."""
        known = {one.name for one in fields(cls)}
        return cls(**{name: tuple(value) if isinstance(value, list) else value for name, value in found.items() if name in known})

    def to_json(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True, kw_only=True)
class Settings(Part):
    """Of every process."""

    instance: str
    folder: str = ""
    """Where the instance has its sockets."""
    gid: int = -1
    """Group whose members may use the instance; -1: nobody else."""
    log_level: str
    log_format: str
    supervisor_pid: int = 0
    report_fd: int = -1
    """By which it says that it serves, and hears that it is to end."""
    kept_fds: tuple[int, ...] = ()
    """Sockets that the supervisor listens at for it."""
    advertise: str = ""
    """The host by which other hosts reach this one. An agent always has it."""
    port_offset: int | None = None
    """What NAT adds to each port. None unless `--advertise` has a port."""

    def advertised(self, port: int) -> str:
        """`HOST:PORT` by which other hosts reach one of the instance's ports."""
        return f"{self.advertise}:{port + (self.port_offset or 0)}"

    def public(self, endpoint: str) -> str:
        """A bound endpoint as it is given to other hosts."""
        if self.port_offset is None or not endpoint.startswith("tcp://"):
            return endpoint
        return f"tcp://{self.advertised(int(endpoint.rpartition(':')[2]))}"

    @property
    def endpoints(self) -> tuple[str, ...]:
        """By which others find it."""
        return ()


@dataclass(frozen=True, kw_only=True)
class RestoreSettings(Part):
    """Where a worker reads its shard from disk."""

    snapshot: int
    """0: none."""
    segments: tuple[int, ...]
    """The first and the last, if there are any. All of them might not fit into a command line."""
    until_ms: int
    rewound_ms: int = 0
    """Going back to an earlier state counts as a write at this time."""
    forbidden_slots: str = ""
    """The data are refused if they have keys of these slots."""


@dataclass(frozen=True, kw_only=True)
class WorkerSettings(Settings):
    shard: int
    shards: int
    is_spread: bool = False
    """See `SlotTable`."""
    endpoint: str
    epoch: int
    in_cluster: bool = False
    """Whether writes need the primary lease."""
    create: bool
    """Whether it makes new regions."""
    apply_options: bool
    """Whether `memory` is in force; else what the region has, which may have been changed since."""
    memory: dict[str, Any]
    """Options of the engine that the region keeps."""
    compact: dict[str, Any]
    """Options of the engine that it does not keep."""
    moves_memory: bool = False
    """Whether the supervisor moves memory between the shards, and workers draw free memory themselves."""
    capacity_bytes: int = 0
    """Of a new region, if that is more than its default."""
    log_bytes: int
    message_bytes: int
    core: int | None
    """To which it is bound."""
    stays_awake: bool = False
    data_dir: str
    data_key_file: str
    restore: RestoreSettings | None = None
    replica_of: str = ""
    """Only for data from disk that are a state of this primary."""
    node: int
    tombstone_life_ms: int
    ack: str
    ack_timeout_ms: int
    min_replicas: int
    script_time_ms: int
    timeout_ms: int = WORKER_TIMEOUT_MS_MIN
    """Of the supervisor's watchdog; 0 if it is off."""

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> Self:
        restore = found.get("restore")
        return super().from_json(found | {"restore": restore and RestoreSettings.from_json(restore)})

    @property
    def endpoints(self) -> tuple[str, ...]:
        return (self.endpoint,)


@dataclass(frozen=True, kw_only=True)
class RouterSettings(Settings):
    listen: tuple[str, ...]
    message_bytes: int
    node: str = ""
    """Tells this instance from the others behind one address, also after a restart."""
    outstanding_per_client: int
    outstanding_per_shard: int
    unavailable_wait_ms: int
    security: dict[str, str]
    in_cluster: bool = False
    io_threads: int = 1
    """Of libzmq."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self.listen


@dataclass(frozen=True, kw_only=True)
class RelaySettings(RelayOptions, Settings):
    endpoint: str
    """Of its control socket."""
    relay_listen: str
    log_listen: str = ""
    """Empty: beside `relay_listen`."""
    data_dir: str = ""
    data_key_file: str = ""
    outlives_workers: bool = False
    """At a stop, the supervisor ends the workers without waiting for the relay."""
    security: dict[str, str]
    operator_keys: str = ""

    @property
    def endpoints(self) -> tuple[str, ...]:
        return (self.endpoint,)


@dataclass(frozen=True, kw_only=True)
class AgentSettings(Settings):
    """The node's names are in the cluster region."""

    endpoint: str
    """Of its control socket."""
    relay_endpoint: str
    listen: str
    resp_port: int = 0
    """With TLS if there is no other."""
    is_resp_public: bool = False
    """Whether other hosts are meant to reach that port."""
    resp_tls_port: int = 0
    sentinel_port: int = 0
    sentinel_tls_port: int = 0
    ack: str = "0"
    data_dir: str = ""
    failover_ms: int
    etcd: dict[str, Any]
    """An `EtcdSettings`."""
    security: dict[str, str]
    operator_keys: str = ""

    @property
    def endpoints(self) -> tuple[str, ...]:
        return (self.endpoint,)


@dataclass(frozen=True, kw_only=True)
class HubSettings(Settings):
    listen: tuple[str, ...]
    """Pairs: for requests, and for messages."""
    message_bytes: int
    queue_messages: int
    replay_messages: int
    replay_seconds: int
    replay_bytes: int
    notify: str
    upstream: tuple[str, ...]
    security: dict[str, str]
    in_cluster: bool = False

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self.listen


@dataclass(frozen=True, kw_only=True)
class KeeperSettings(Settings):
    endpoint: str
    data_dir: str
    message_bytes: int
    aof: str
    aof_refuses: bool
    aof_segment_bytes: int
    snapshot_every_ms: int
    snapshot_after_writes: int
    save_points: tuple[list[int], ...] = ()
    """Redis' way to say when: pairs of seconds and writes."""
    rewrite_percentage: int = 0
    rewrite_min_bytes: int = 64 << 20
    saves_last: bool = False
    """Make a snapshot at a stop also without timed ones, unless there is an append-only file."""
    snapshot_keep: int
    snapshot_level: int
    data_key_file: str
    archive: str
    archive_every_ms: int
    archive_keep: int
    archive_verify: bool

    @property
    def endpoints(self) -> tuple[str, ...]:
        return (self.endpoint,)


@dataclass(frozen=True, kw_only=True)
class MetricsSettings(Settings):
    listen: str
    """As it is configured; empty if only the page is served."""
    host: str
    port: int
    gateways: int = 0
    page_port: int | None = None


@dataclass(frozen=True, kw_only=True)
class PortSettings(Part):
    listen: str
    """As it is configured."""
    host: str
    port: int


@dataclass(frozen=True, kw_only=True)
class TlsSettings(PortSettings):
    """Of the RESP port with TLS."""

    cert: str
    key: str
    ca: str
    clients: str
    """Whether they show a certificate."""


@dataclass(frozen=True, kw_only=True)
class GatewaySettings(Settings):
    number: int
    """Of this gateway among the instance's."""
    processes: int
    threads: int = 0
    """0: by the number of workers."""
    listen: str
    """As it is configured; empty: only with TLS."""
    host: str
    port: int
    path: str = ""
    """Of the unix socket, which the supervisor listens at."""
    tls: TlsSettings | None
    sentinel: PortSettings | None = None
    sentinel_tls: PortSettings | None = None
    protected: bool
    acl_file: str
    users_turn: str = ""
    """Object that the gateways lock before one changes the users."""
    clients_max: int
    timeout_s: int
    output_bytes: int
    memory_bytes: int
    policy: str
    data_dir: str
    in_cluster: bool = False
    resp_cluster: bool = False
    emulates_cluster: bool = True
    forward_writes: bool = False
    """As the operator gave it. In a cluster the replication region always says yes, for native clients."""
    ack: str = "0"

    @property
    def reply_bytes(self) -> int:
        """The largest reply. The part that the socket's buffer takes does not count towards `output_bytes`."""
        return self.output_bytes + RESP_SOCKET_BYTES_MAX

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> Self:
        kinds: dict[str, type[Part]] = dict(tls=TlsSettings, sentinel=PortSettings, sentinel_tls=PortSettings)
        parts = {name: kind.from_json(found[name]) for name, kind in kinds.items() if found.get(name)}
        return super().from_json(found | parts)
