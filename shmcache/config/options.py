"""Every option of a server, declared once: group, name, type, unit, default, meaning. `config` reads them."""

import re
from typing import Literal, get_args

from pydantic import BaseModel, ConfigDict, Field, field_validator

from ..errors import ConfigError
from ..limits import (
    CHANNEL_MESSAGE_BYTES_MAX,
    CHANNEL_UPSTREAMS_MAX,
    DEFAULT_POLICY,
    OPTION_NUMBER_MAX,
    PEERS_MAX,
    REPLICAS_MAX,
    ROUTER_THREADS_MAX,
    SCRIPT_TIME_MS,
    WORKER_TIMEOUT_MS_MIN,
    WORKER_TIMEOUT_S,
)
from ..option_values import NOTIFY_LETTERS, is_tcp
from ..protocol.shm.directory import ROUTER_ENDPOINTS_MAX, SHARDS_MAX
from ..protocol.shm.names import check_address, check_instance_name
from ..protocol.wire.needs import parse_ack
from .value_types import Duration, Moment, Seconds, Size, TextList

Policy = Literal[
    "noeviction",
    "allkeys-density",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
]
POLICIES: tuple[str, ...] = get_args(Policy)
PORTS_PER_NODE = 6
"""The size of a range in `--listen`."""


class Group(BaseModel):
    """Options that stand in one table of the configuration file."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    @field_validator("*")
    @classmethod
    def _saturated(cls, value: object) -> object:
        return min(value, OPTION_NUMBER_MAX) if isinstance(value, int) else value


class InstanceConfig(Group):
    """What the instance is and how it starts and stops."""

    name: str = Field(default="default", description="Name of the instance, as in `shm://NAME`.")
    workers: int = Field(
        default=0,
        ge=0,
        le=SHARDS_MAX,
        description="Worker processes (= shards). 0 keeps the count of existing regions; "
        "a new instance gets one per core that the host or container allows, but at most one per 128 MB of memory.",
    )
    worker_timeout: Duration = Field(
        default=WORKER_TIMEOUT_S * 1000,
        ge=0,
        description="Replace a worker that is stopped or blocked for this long (`10s`, at least `1s`); a long command does not count. 0: never.",
        json_schema_extra={"unit": "ms"},
    )
    pin: bool = Field(
        default=False, description="Bind each worker to its own core, if enough cores are not bound by other instances."
    )
    stay_awake: Literal["auto", "on", "off"] = Field(
        default="auto",
        description="Let workers spin for up to 2 ms during and between cross-shard commands, unless another process wants the core. "
        "auto: with more than two workers, a core for each, and no CPU quota.",
    )
    cold: bool = Field(default=False, description="Remove what an earlier run left in /dev/shm. The node starts empty, or from --data-dir.")
    ephemeral: bool = Field(
        default=False, description="Remove all data from /dev/shm at a stop, instead of keeping it for a warm restart."
    )
    idle_timeout: Duration = Field(
        default=0,
        ge=0,
        description="Stop this long (`30s`, `10m`) after the last client has left; 0: never.",
        json_schema_extra={"unit": "ms"},
    )
    group: str = Field(
        default="", description="Unix group whose members may use the instance; empty: only the server's user."
    )
    runtime_dir: str = Field(
        default="",
        description="Directory for sockets; empty: `/run/shmcache` for root and its owner, else `$XDG_RUNTIME_DIR/shmcache`, else `/tmp/shmcache-<uid>`.",
    )

    @field_validator("name")
    @classmethod
    def _name(cls, value: str) -> str:
        try:
            return check_instance_name(value)
        except ConfigError as error:
            raise ValueError(str(error)) from None

    @field_validator("worker_timeout")
    @classmethod
    def _worker_timeout(cls, value: int) -> int:
        if 0 < value < WORKER_TIMEOUT_MS_MIN:
            raise ValueError("expected 0 or at least 1s (a bare number is milliseconds)")
        return value


class MemoryConfig(Group):
    """The memory limit and eviction."""

    memory: Size = Field(
        default=1 << 30,
        ge=1,
        description="Memory for data, divided among all shards (Redis' maxmemory).",
        json_schema_extra={"unit": "bytes"},
    )
    policy: Policy = Field(default=DEFAULT_POLICY, description="Eviction policy: which keys are removed when the memory is full.")
    fixed_shares: bool = Field(default=False, description="Keep each shard at an equal share of `--memory`, instead of moving memory to the shards that need it.")
    samples: int = Field(default=10, ge=1, le=64, description="Entries compared for each eviction.")
    lfu_log_factor: int = Field(
        default=10, ge=0, le=1000, description="How slowly the LFU frequency counter grows."
    )
    lfu_decay: Duration = Field(
        default=60_000,
        ge=0,
        description="Time after which an unused key's LFU counter drops by one.",
        json_schema_extra={"unit": "ms"},
    )
    log_size: Size = Field(
        default=16 << 20,
        ge=1 << 16,
        le=1 << 30,
        description="Write log ring of each new shard. If not given, it is at most a quarter of the shard's memory, but at least 1 MB.",
        json_schema_extra={"unit": "bytes"},
    )


class NetworkConfig(Group):
    """Where clients that are not on the host connect."""

    listen: TextList = Field(
        default=(),
        description="Addresses for Python clients of other hosts and for replicas, `tcp://HOST:PORT`; port 0 takes a free one. "
        "The first may have a range of six ports, such as `7400-7405`: clients connect to the first, and the relay, agent and hub take the others.",
    )

    router_threads: int = Field(
        default=0,
        ge=0,
        le=ROUTER_THREADS_MAX,
        description="I/O threads for these connections; 0: one for every two workers, and at most half the cores. "
        "The router adds a routing thread for every four.",
    )

    @field_validator("listen")
    @classmethod
    def _listen(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for number, endpoint in enumerate(value):
            if ports := re.fullmatch(r"(.*:)([0-9]{1,5})-([0-9]{1,5})", endpoint):
                first, last = int(ports[2]), int(ports[3])
                if number or not first or last - first != PORTS_PER_NODE - 1:
                    raise ValueError(f"only the first address may have a range, and of {PORTS_PER_NODE} ports, such as 7400-7405")
                endpoint = f"{ports[1]}{last}"
            if not re.fullmatch(r"tcp://(\[[0-9a-fA-F:.]+(%[\w.-]+)?\]|[^:/\s]+):(\d{1,5}|\*)", endpoint):
                raise ValueError(f"{endpoint!r} is not tcp://HOST:PORT")
            if not endpoint.endswith("*") and int(endpoint.rpartition(":")[2]) > 65535:
                raise ValueError(f"{endpoint!r}: the highest port is 65535")
            if len(endpoint) > 120:
                raise ValueError(f"{endpoint!r} is longer than 120 characters")
        if len(value) >= ROUTER_ENDPOINTS_MAX:
            raise ValueError(f"at most {ROUTER_ENDPOINTS_MAX - 1} endpoints")
        return value


class SecurityConfig(Group):
    """Authentication and encryption between hosts: docs/operations/security.md."""

    curve: Literal["auto", "on", "off"] = Field(
        default="auto",
        description="Encrypt and authenticate tcp connections with CURVE; `auto`: on all addresses but loopback, and there too if the Redis port has a password or an ACL file.",
    )
    keys: str = Field(
        default="",
        description="Key directory of nodes that share the key pair `node`. It stands for `--server-key DIR/node.key --peer-keys DIR/node.pub --authorized DIR`.",
    )
    server_key: str = Field(
        default="",
        description="File with this instance's key pair (`shmcache keys generate`), mode 0600.",
    )
    authorized: str = Field(
        default="",
        description="Public keys of the clients and peers that may connect: a directory of `.pub` files, or a file of lines `KEY NAME`. A removed key loses its connections within a second.",
    )
    peer_keys: str = Field(
        default="",
        description="Public keys of other instances: one key or its file, or a directory or file as for `--authorized`, with keys named by host.",
    )
    operator_keys: str = Field(
        default="",
        description="Public keys, in the form of `--authorized`, that may change roles in addition to the nodes' keys; empty: every authorized key may.",
    )


class LimitsConfig(Group):
    """Limits on requests and scripts."""

    message_size: Size = Field(
        default=528 << 20,
        ge=1 << 10,
        description="Maximum request size. Clients split pipelines to fit; the server disconnects a client that sends more.",
        json_schema_extra={"unit": "bytes"},
    )
    outstanding_per_client: int = Field(
        default=1_000,
        ge=1,
        description="Maximum number of one client's requests in flight at the router.",
        json_schema_extra={"unit": "requests"},
    )
    outstanding_per_shard: int = Field(
        default=10_000,
        ge=1,
        description="Maximum number of one shard's requests in flight at the router.",
        json_schema_extra={"unit": "requests"},
    )
    script_time: Duration = Field(
        default=SCRIPT_TIME_MS,
        ge=10,
        le=600_000,
        json_schema_extra={"unit": "ms"},
        description="How long a script (EVAL, FCALL) may run.",
    )
    unavailable_wait: Duration = Field(
        default=1_000,
        ge=0,
        description="How long the router holds a request for a shard that is down.",
        json_schema_extra={"unit": "ms"},
    )


def _check_address(value: str) -> str:
    try:
        return check_address(value)
    except ConfigError as error:
        raise ValueError(str(error)) from None


class PersistenceConfig(Group):
    """What is kept on disk, and when."""

    data_dir: str = Field(
        default="", description="Directory for snapshots and the append-only file; empty: nothing is written to disk until a client requests a snapshot."
    )
    aof: Literal["off", "no", "everysec", "always"] = Field(
        default="off",
        description="Append-only file (AOF) and its fsync policy: `always` acknowledges a write once it is on disk, `everysec` syncs once a second, `no` leaves that to the kernel.",
    )
    aof_on_error: Literal["refuse", "continue"] = Field(
        default="refuse", description="Whether writes are refused or continue while the AOF's disk is full or has failed."
    )
    aof_segment_size: Size = Field(
        default=64 << 20,
        ge=1 << 16,
        description="Size at which the AOF starts a new segment file.",
        json_schema_extra={"unit": "bytes"},
    )
    auto_aof_rewrite_percentage: int = Field(
        default=100,
        ge=0,
        le=2**31 - 1,
        description="Without timed snapshots, compact the AOF when it reaches this percentage of the data's size at the newest snapshot; 0: never.",
    )
    auto_aof_rewrite_min_size: Size = Field(
        default=64 << 20, ge=0, description="A smaller AOF is compacted only if the disk runs out of space.", json_schema_extra={"unit": "bytes"}
    )
    snapshot_every: Duration = Field(
        default=0, ge=0, description="Interval between snapshots (`300s`, `5m`); 0: no timed snapshots.", json_schema_extra={"unit": "ms"}
    )
    snapshot_after_writes: int = Field(
        default=0, ge=0, description="Take a snapshot after this many log records; 0: never by count."
    )
    snapshot_keep: int = Field(default=3, ge=1, le=1_000, description="Number of timed or manual snapshots to keep.")
    data_key_file: str = Field(
        default="",
        description="Encrypt what is written to disk, with the first key in this file (`shmcache keys generate --data FILE`), mode 0600.",
    )
    archive: str = Field(
        default="",
        description="Continuous backup: URL to which snapshots and AOF segments are copied: `s3://BUCKET/PREFIX`, `gs://`, `az://` or `file:///DIRECTORY`. "
        "Credentials and endpoint come from the usual variables (`AWS_ACCESS_KEY_ID`, `AWS_ENDPOINT_URL`, ...).",
    )
    archive_every: Duration = Field(
        default=60_000,
        ge=100,
        description="Interval at which a non-empty AOF segment is closed and archived.",
        json_schema_extra={"unit": "ms"},
    )
    archive_keep: int = Field(default=7, ge=1, le=10_000, description="Number of snapshots to keep in the archive, with the AOF that follows them.")
    archive_verify: bool = Field(default=False, description="Read back and compare every object that was archived.")
    restore: str = Field(
        default="",
        description="URL of an archive to restore from, if /dev/shm and the data directory have no data; with `--replica-of`, replication resumes from there.",
    )
    snapshot_compression: int = Field(default=-3, ge=-7, le=19, description="zstd level for snapshots. Negative levels are the fast ones; 0: no compression.")
    until: Moment = Field(
        default=0,
        ge=0,
        description="With `--cold`: point-in-time recovery to this time (`2026-11-24T18:00:00Z`, or Unix seconds).",
        json_schema_extra={"unit": "time"},
    )

    @field_validator("archive", "restore")
    @classmethod
    def _store(cls, value: str) -> str:
        if value and not re.fullmatch(r"(s3|gs|az)://[^/\s]+(/\S*)?|file:///\S+", value):
            raise ValueError("expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY")
        return value.rstrip("/")


class ReplicationConfig(Group):
    """Primaries, replicas and active-active peers."""

    relay_listen: str = Field(
        default="",
        description="Where replicas connect, `tcp://HOST:PORT`; the next port publishes the logs. Port 0 takes free ones. Empty: the second port of the range in `--listen`, or free ones.",
    )
    replica_of: str = Field(
        default="", description="Router address (`--listen`) of the primary that this instance follows, `tcp://HOST:PORT`."
    )
    peers: TextList = Field(
        default=(), description="Router addresses (`--listen`) of this instance's active-active peers."
    )
    node: int = Field(
        default=0, ge=0, le=511, description="Unique number of this instance among active-active peers, 1 to 511; 0: no peers."
    )
    tombstone_life: Duration = Field(
        default=3_600_000,
        ge=1_000,
        description="How long active-active peers remember a deletion, and wait for a silent peer before a large collection expires.",
        json_schema_extra={"unit": "ms"},
    )
    announce: str = Field(
        default="",
        description="Router address by which other instances reach this one; empty: `--advertise` if it has a port, or the first of `--listen` that names a host.",
    )
    forward_writes: bool = Field(
        default=False, description="As a replica, forward writes to the primary instead of refusing them."
    )
    ack: str = Field(
        default="0", description="Replicas that must apply a write before it is acknowledged: a number, `quorum`, `all`, or `standby` (a cluster's standby, if there is one)."
    )
    ack_timeout: Duration = Field(
        default=1_000, ge=1, description="Maximum time a write waits for replica acknowledgements.", json_schema_extra={"unit": "ms"}
    )
    replicas: int = Field(
        default=0,
        ge=0,
        le=REPLICAS_MAX,
        description="Number of replicas that `quorum` and `all` count, even while disconnected; 0: all that have connected, until `shmcache replicas --forget`.",
    )
    min_replicas_to_write: int = Field(
        default=0, ge=0, le=REPLICAS_MAX, description="Refuse writes while fewer replicas are connected and within `--min-replicas-lag`."
    )
    min_replicas_lag: Size = Field(
        default=16 << 20,
        ge=0,
        description="Maximum lag of a replica that counts for `--min-replicas-to-write`.",
        json_schema_extra={"unit": "bytes"},
    )
    compress: bool = Field(default=False, description="Compress the replication stream with zstd.")
    lost_writes_folder: str = Field(
        default="",
        description="Directory where an instance saves the writes that its new or restarted primary lacks; empty: only count them, or in a cluster `lost-writes` in the state directory.",
    )

    @field_validator("relay_listen", "replica_of", "announce")
    @classmethod
    def _address(cls, value: str) -> str:
        return _check_address(value) if value else value

    @field_validator("peers")
    @classmethod
    def _peers(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        if len(value) > PEERS_MAX:
            raise ValueError(f"at most {PEERS_MAX} peers")
        return tuple(map(_check_address, value))

    @field_validator("ack")
    @classmethod
    def _ack(cls, value: str) -> str:
        try:
            return str(parse_ack(value))
        except ConfigError as error:
            raise ValueError(str(error)) from None


class ChannelsConfig(Group):
    """Pub/sub channels (docs/guides/pubsub.md)."""

    channels: bool = Field(
        default=True, description="Run the hub, the process that carries pub/sub messages."
    )
    channels_listen: str = Field(
        default="",
        description="Where the hub listens for other hosts, `tcp://HOST:PORT` (messages go out at PORT + 1); "
        "empty: the last two ports of the range in `--listen`, or free ports of its first host.",
    )
    channels_upstream: TextList = Field(
        default=(), description="Router addresses of an instance to link pub/sub channels with; the first that answers is used."
    )
    channel_message_size: Size = Field(
        default=32 << 20,
        ge=1,
        le=CHANNEL_MESSAGE_BYTES_MAX,
        description="Maximum size of a pub/sub message.",
        json_schema_extra={"unit": "bytes"},
    )
    channel_queue: int = Field(
        default=10_000,
        ge=1,
        le=1_000_000,
        description="Queue length of each subscriber; when it is full, new messages to that subscriber are dropped.",
        json_schema_extra={"unit": "messages"},
    )
    channel_replay_messages: int = Field(
        default=0,
        ge=0,
        description="Number of each channel's newest messages kept for replay; 0: limited by age only.",
        json_schema_extra={"unit": "messages"},
    )
    channel_replay_seconds: Seconds = Field(
        default=0,
        ge=0,
        description="Maximum age of messages kept for replay; 0: any age. Nothing is kept if both limits are 0.",
        json_schema_extra={"unit": "s"},
    )
    channel_replay_bytes: Size = Field(
        default=64 << 20,
        ge=1,
        description="Memory for replay, over all channels; the oldest messages are dropped first.",
        json_schema_extra={"unit": "bytes"},
    )
    notify: str = Field(
        default="",
        description="Keyspace notifications: the letters K E g $ l s h z t x e n A of Redis' notify-keyspace-events, and I for `__invalidate__`; empty: none.",
    )

    @field_validator("channels_listen")
    @classmethod
    def _channels_listen(cls, value: str) -> str:
        if value and not is_tcp(value):
            raise ValueError(f"{value!r} is not tcp://HOST:PORT")
        return value

    @field_validator("channels_upstream")
    @classmethod
    def _channels_upstream(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        if len(value) > CHANNEL_UPSTREAMS_MAX:
            raise ValueError(f"at most {CHANNEL_UPSTREAMS_MAX} endpoints")
        for endpoint in value:
            if not is_tcp(endpoint):
                raise ValueError(f"{endpoint!r} is not tcp://HOST:PORT")
        return value

    @field_validator("notify")
    @classmethod
    def _notify(cls, value: str) -> str:
        unknown = set(value) - set(NOTIFY_LETTERS)
        if unknown:
            raise ValueError(f"unknown letters {''.join(sorted(unknown))!r}; the valid ones are {NOTIFY_LETTERS}")
        return value
