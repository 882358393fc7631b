"""What the nodes of a cluster store and exchange (docs/internals/cluster.md). No I/O.

A node's id is `NAME.REPLICA_ID`. A node that has lost its memory has another one.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from functools import cached_property
from typing import Any, Final, Literal, Self

SCHEMA: Final = 1
FORGOTTEN_PUT: Final = "forget/"
"""The `put_id` with which an operator gives up a stopped primary."""
NO_STANDBY: Final = "*"
"""The primary has no standby, and sends heartbeats to etcd instead."""
ALONE: Final = ""
"""The set has one node, which needs no lease."""
PARTIAL_STAMP: Final = 2
"""In an election: above an empty node, and below every complete copy."""
_FORK_FIELDS: Final = ("fork_nodes", "fork_stamp", "fork_version", "restored")


def name_of(node_id: str) -> str:
    return node_id.rpartition(".")[0]


def replica_id_of(node_id: str) -> str:
    return node_id.rpartition(".")[2]


def canonical(value: dict[str, Any]) -> str:
    """The text of a value in etcd."""
    return json.dumps({"schema": SCHEMA} | value, sort_keys=True, separators=(",", ":"))


def _unforked(value: dict[str, Any]) -> dict[str, Any]:
    return {name: one for name, one in value.items() if name not in _FORK_FIELDS}


@dataclass(frozen=True, kw_only=True)
class Record:
    """Unknown fields are ignored and missing ones have defaults, so releases can be mixed."""

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> Self:
        """Raises TypeError if a field has the wrong type."""
        values = {}
        for one in fields(cls):
            if one.name in found:
                value = values[one.name] = found[one.name]
                if isinstance(value, list):
                    value = values[one.name] = tuple(value)
                if type(value) is not type(one.default):
                    raise TypeError(f"{one.name} is not of type {type(one.default).__name__}")
        return cls(**values)

    def to_json(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self.__dataclass_fields__}


@dataclass(frozen=True, kw_only=True)
class SetState(Record):
    """The value of `set/NAME`."""

    version: int = 0
    """Grows with each put. 0: the set does not exist."""
    epoch: int = 0
    primary: str = ""
    standby: str = ALONE
    put_id: str = ""
    """The writer's id, a slash and something unique."""
    failover_ms: int = 0
    """The primary's `failover_after`, which the heartbeat timeout scales with."""
    cause: str = ""
    """Why the epoch began: see `roles.py`. Empty for the first epoch, and if a command has forced it."""
    stop_stamp: int = 0
    """The stop record: the last `RelayReport.stamp` of a primary that has stopped without a handover."""
    stop_version: int = 0
    """The only version in which that record counts. Earlier releases copy both fields into later ones."""
    fork_nodes: tuple[str, ...] = ()
    """The fork record: the node whose data an election or an operator chose, and those that copied it."""
    fork_stamp: int = 0
    """The `RelayReport.stamp` of these data."""
    restored: str = ""
    """The chosen node, if its data are a restore."""
    empty_epoch: int = 0
    """The latest epoch for which an election found no data."""
    text: str = ""
    """Exactly as in etcd: puts compare it, and keep the fields that this release does not know."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raises ValueError, TypeError."""
        found = json.loads(text or "{}") | {"text": text}
        # Earlier releases copy a fork record into later versions without maintaining it.
        return cls.from_json(found if found.get("fork_version") == found.get("version") else _unforked(found))

    def successor(self, put_id: str, **changes: Any) -> Self:
        known = {name: value for name, value in self.to_json().items() if name != "text"}
        if changes.get("epoch", self.epoch) != self.epoch:
            known["cause"] = ""
        changes |= {"version": self.version + 1, "put_id": put_id}
        kept = json.loads(self.text or "{}") | known
        del kept["stop_stamp"], kept["stop_version"]
        if not self.empty_epoch:
            del kept["empty_epoch"]
        new = kept | changes | {"fork_version": self.version + 1}
        return self.parse(canonical(new if new["fork_nodes"] else _unforked(new)))

    def choice(self, name: str, stamp: int) -> dict[str, Any]:
        """The fork record's changes if this node's data are chosen. An empty copy outranks no other."""
        if self.restored and name in self.fork_nodes:
            return {}
        return {"fork_nodes": (name,) if stamp > PARTIAL_STAMP else (), "fork_stamp": stamp, "restored": ""}

    @property
    def began_empty(self) -> bool:
        return self.empty_epoch == self.epoch > 0

    @property
    def is_deposed(self) -> bool:
        """Whether the primary's data would undo a restore."""
        return bool(self.restored) and name_of(self.primary) not in self.fork_nodes

    @property
    def awaited(self) -> str:
        """The primary's name if it has left a stop record, else empty."""
        return name_of(self.primary) if self.stop_version == self.version else ""

    def awaits_primary(self, nodes: Iterable["NodeRecord"]) -> bool:
        """Whether a primary without a stop record may have the only copy of writes that its set must keep."""
        is_settled = self.awaited or self.restored or self.put_id == FORGOTTEN_PUT
        return not is_settled and any(node.is_durable for node in nodes)

    @property
    def has_standby(self) -> bool:
        return self.standby not in (NO_STANDBY, ALONE)

    @property
    def is_planned(self) -> bool:
        """Whether the former primary handed its role over."""
        return self.cause in ("request", "leave")


@dataclass(frozen=True, kw_only=True)
class NodeRecord(Record):
    """The value of `node/NAME`."""

    id: str = ""
    incarnation: int = 0
    """Grows with each new id under this name."""
    set: str = ""
    zone: str = ""
    is_read_replica: bool = False
    """It never leads. A node gets a new id when it becomes one, so no state names a read replica."""
    release: str = ""
    formats: int = 0
    """The newest write log format that it reads."""
    key: str = ""
    """Its public CURVE key."""
    agent: str = ""
    router: str = ""
    resp: str = ""
    """HOST:PORT of its Redis port, if it has one: the one with TLS if there is no other."""
    resp_tls: str = ""
    """The same with TLS. Earlier releases name only `resp`."""
    sentinel: str = ""
    sentinel_tls: str = ""
    has_plain_resp: bool = False
    """It serves Redis clients without `--resp-cluster`, so it cannot be in a sharded cluster."""
    is_durable: bool = False
    """It has files, and `--ack` or `--aof always` promises that an acknowledged write is not lost."""
    place: str = ""
    """Names the kernel, /dev/shm and instance name. Only one server runs in a place at a time."""
    is_stopped: bool = False
    """It has shut down gracefully."""
    ended: tuple[str, ...] = ()
    """Former ids of this name that are known to run no longer."""

    @cached_property
    def name(self) -> str:
        return name_of(self.id)

    def following(self, former: "NodeRecord | None", ids_max: int) -> Self:
        """This record as it replaces `former` in etcd."""
        if former is None:
            return replace(self, incarnation=max(1, self.incarnation))
        if former.id == self.id:
            return replace(self, incarnation=former.incarnation, ended=former.ended)
        has_ended = former.is_stopped or former.place == self.place
        ended = (*former.ended, former.id) if has_ended else former.ended
        incarnation = max(former.incarnation + 1, self.incarnation)
        return replace(self, incarnation=incarnation, ended=ended[-ids_max:])


@dataclass(frozen=True, kw_only=True)
class Orders(Record):
    """What the agent wants of its relay."""

    serial: int = 0
    """Grows whenever another field changes."""
    role: Literal["", "primary", "replica"] = ""
    """Empty: there is no primary to follow yet."""
    epoch: int = 0
    primary: str = ""
    upstream: str = ""
    """Of a replica: the primary's router."""
    is_standby: bool = False
    """A standby begins no full sync: it must be able to take over at any time."""
    standbys: tuple[str, ...] = ()
    """Of a primary: the nodes that must acknowledge a write. During a replacement there are two."""
    members: tuple[str, ...] = ()
    """The other nodes of the set, except its read replicas."""
    read_replicas: tuple[str, ...] = ()
    is_paused: bool = False
    """The primary refuses writes, to hand its role over or to record its stop."""
    stamp: int = 0
    """A new primary's stamps start above this one."""


@dataclass(frozen=True, kw_only=True)
class RelayReport(Record):
    """The relay's answer to its agent."""

    serial: int = 0
    """Of the orders that all workers obey."""
    is_replica: bool = False
    epoch: int = 0
    is_syncing: bool = False
    """The data are incomplete: a full sync has begun."""
    needs_sync: bool = False
    is_following: bool = False
    """It has a complete copy, and receives the writes of the primary in its orders."""
    progress: tuple[Any, ...] = ()
    """The fields of a `Progress`, while it receives a full sync or slots."""
    link_error: str = ""
    """Of a replica: why it does not follow the primary."""
    disk_error: str = ""
    """Why writes fail on this node's disk, or would if it were the primary."""
    lacks_memory: bool = False
    """It has lately refused a write with OOM."""
    lacks_replicas: bool = False
    """Of a primary: it refuses writes because of `--min-replicas-to-write`."""
    stamp: int = -1
    """The newest in the data; -1 unless the agent has asked for it."""
    libraries: str = ""
    """The digest of the function libraries."""
    close: tuple[str, ...] = ()
    """Members that are connected and within the standby's lag limits, the closest first."""
    lags: tuple[tuple[str, int, int], ...] = ()
    """Of each connected member and read replica: its id, and its lag in milliseconds and bytes."""
    is_stopping: bool = False
    connected: tuple[str, ...] = ()
    """Only while it is stopping: the replica ids whose connection is open, even if they are paused."""
    reached: tuple[str, ...] = ()
    """Standbys that have every write that was acknowledged without them."""
    is_drained: bool = False
    """Of a paused primary: the standby has every write, and all of them are answered."""
    whole_slots: str = ""
    """Of a replica: the slots of which it has every key. It may serve no others."""
    lost_writes: int = 0
    """Since the relay started. The next fields describe its latest loss."""
    loss_ms: int = 0
    """When, in Unix milliseconds."""
    loss_writes: int = 0
    loss_is_partial: bool = False
    """The write log had overwritten some of the lost writes, so they are neither counted nor saved."""
    loss_file: str = ""


@dataclass(frozen=True, kw_only=True)
class Report(Record):
    """A `renew` call, or its answer."""

    id: str = ""
    state: str = ""
    """The text of the newest `SetState` that the sender knows."""
    owners_version: int = 0
    owners: str = ""
    """The newest `SlotOwners` that the sender knows, as JSON, unless the receiver has them."""
    number: int = 0
    """The answer repeats it. The caller uses its clock, in microseconds."""
    promise_ms: int = 0
    """Requested, or in the answer given. 0: none."""
    stamp: int = -1
    """A primary's clock. Of other nodes their `election_stamp`, or -1 if they cannot take over now."""
    rank: int = 0
    """Decides between equal stamps: 2 if the sender's name was the primary, 1 if it was the standby."""
    libraries: str = ""
    can_stand_by: bool = False
    lacks_etcd: bool = False
    """etcd refuses the sender, or has been silent for long. So the sender could not take over."""
    has_doubt: bool = False
    """The sender does not know the outcome of its put. The primary's next put settles it."""
    is_leaving: bool = False
