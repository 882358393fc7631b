"""The options that make an instance a node of a cluster."""

import re

from pydantic import Field, field_validator

from ..errors import ConfigError
from ..limits import (
    CLUSTER_SETS_MAX,
    ETCD_URLS_MAX,
    FAILOVER_AFTER_MS,
    FAILOVER_AFTER_MS_MAX,
    FAILOVER_AFTER_MS_MIN,
)
from ..protocol.shm.names import check_address
from .options import Group
from .value_types import Duration, TextList

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", re.ASCII)
_HOST = r"\[[0-9a-fA-F:.]+\]|[A-Za-z0-9_.-]{1,253}"
_ADVERTISED = rf"({_HOST})(?::([0-9]{{1,5}}))?"


def check_name(value: str) -> str:
    """Raises ValueError."""
    if not _NAME.fullmatch(value):
        raise ValueError("expected 1 to 63 letters, digits, `_`, `.` or `-`, starting with a letter or digit")
    return value


class ClusterConfig(Group):
    """Automatic failover with etcd: docs/operations/cluster.md."""

    cluster: str = Field(default="", description="Name of the cluster to join; empty: no automatic failover.")
    replica_set: str = Field(
        default="s0",
        description="Name of this node's replica set: one primary and its replicas. "
        "It must be given if `--initial-sets` names several.",
    )
    initial_sets: TextList = Field(
        default=(),
        description="The replica sets that share the slots of a new cluster; empty: only this node's set. "
        "Give every node the same list.",
    )
    node_name: str = Field(default="", description="Unique name of this node; empty: the host name.")
    advertise: str = Field(
        default="",
        description="DNS name or IP address by which other hosts reach this node; "
        "empty: the host of the first `--listen` address. Behind NAT or a container's published ports, give "
        "`HOST:PORT` with that address's public port; all other ports must be mapped by the same offset.",
    )
    zone: str = Field(
        default="", description="Failure zone of this node. A standby in another one is preferred."
    )
    read_replica: bool = Field(
        default=False,
        description="Follow the set's primary, but never take over or count for acknowledgements; "
        "for nodes in another region.",
    )
    failover_after: Duration = Field(
        default=FAILOVER_AFTER_MS,
        ge=FAILOVER_AFTER_MS_MIN,
        le=FAILOVER_AFTER_MS_MAX,
        description="How long the primary may be silent before its standby takes over; "
        "use `5s` on virtual machines that pause.",
        json_schema_extra={"unit": "ms"},
    )
    agent_listen: str = Field(
        default="",
        description="Where other nodes' agents connect, `tcp://HOST:PORT`; "
        "empty: two ports above the relay's, or a free port if that is one.",
    )
    etcd: TextList = Field(
        default=(), description="URLs of etcd (3.4 or later), `https://HOST:PORT`; `http` only on loopback."
    )
    etcd_ca: str = Field(default="", description="CA certificate (PEM) for etcd; empty: the system's CAs.")
    etcd_cert: str = Field(default="", description="Client certificate (PEM) for etcd.")
    etcd_key: str = Field(default="", description="Private key (PEM) of `--etcd-cert`.")
    etcd_user: str = Field(default="", description="etcd user with access to `/shmcache/CLUSTER/`.")
    etcd_password_file: str = Field(default="", description="File with that user's password, mode 0600.")
    etcd_plaintext: bool = Field(
        default=False, description="Allow `http` URLs of other hosts, on a network that you trust."
    )

    @field_validator("cluster", "replica_set", "node_name", "zone")
    @classmethod
    def _name(cls, value: str) -> str:
        return value and check_name(value)

    @field_validator("initial_sets")
    @classmethod
    def _initial_sets(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        if len(set(map(check_name, value))) < len(value):
            raise ValueError("a set is named twice")
        if len(value) > CLUSTER_SETS_MAX:
            raise ValueError(f"at most {CLUSTER_SETS_MAX} sets")
        return value

    @field_validator("advertise")
    @classmethod
    def _advertise(cls, value: str) -> str:
        address = f"[{value}]" if value.count(":") > 1 and not value.startswith("[") else value
        found = re.fullmatch(_ADVERTISED, address)
        if address and not (found and 0 < int(found[2] or 1) < 65536):
            raise ValueError("expected HOST or HOST:PORT, with a DNS name or an IP address and no scheme")
        return address

    @property
    def advertised_host(self) -> str:
        found = re.fullmatch(_ADVERTISED, self.advertise)
        return found[1] if found else ""

    @property
    def advertised_port(self) -> int:
        """0 if `--advertise` has none."""
        found = re.fullmatch(_ADVERTISED, self.advertise)
        return int(found[2] or 0) if found else 0

    @field_validator("agent_listen")
    @classmethod
    def _agent_listen(cls, value: str) -> str:
        try:
            return value and check_address(value)
        except ConfigError as error:
            raise ValueError(str(error)) from None

    @field_validator("etcd")
    @classmethod
    def _etcd(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        if len(value) > ETCD_URLS_MAX:
            raise ValueError(f"at most {ETCD_URLS_MAX} URLs")
        for url in value:
            found = re.fullmatch(rf"https?://(?:{_HOST}):(\d{{1,5}})/?", url)
            if found is None or not 0 < int(found[1]) < 65536:
                raise ValueError(f"{url!r} is not https://HOST:PORT or http://HOST:PORT")
        return tuple(url.rstrip("/") for url in value)
