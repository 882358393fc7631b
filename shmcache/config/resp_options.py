"""The options of the RESP port, as `options` declares the others."""

import os
from typing import Final, Literal

from pydantic import Field, field_validator

from ..limits import RESP_CLIENTS_MAX, RESP_PROCESSES_MAX, RESP_THREADS_MAX
from ..option_values import is_tcp
from .options import Group
from .value_types import Seconds, Size

UNIX: Final = "unix://"
SOCKET_PATH_BYTES_MAX: Final = 107
"""The kernel's limit (unix(7))."""


class RespConfig(Group):
    """The port for Redis clients (docs/guides/redis-clients.md)."""

    resp: str = Field(
        default="",
        description="Accept Redis clients at `HOST:PORT`, at a port of 127.0.0.1 (0 takes a free one), at `unix:///PATH`, or at a port and a socket separated by a comma.",
    )
    resp_cluster: bool = Field(
        default=False,
        description="With `--cluster`: the Redis port speaks Redis Cluster. Required with several replica sets.",
    )
    resp_cluster_emulation: bool = Field(
        default=True,
        description="Without `--resp-cluster`: answer CLUSTER as one node that owns all slots. "
        "Libraries that are known to detect the mode by it are always refused.",
    )
    resp_processes: int = Field(
        default=1, ge=1, le=RESP_PROCESSES_MAX, description="Processes that serve this port; the kernel divides the connections among them."
    )
    resp_threads: int = Field(
        default=0,
        ge=0,
        le=RESP_THREADS_MAX,
        description="I/O threads of each of these processes; 0: together one for every two workers, at most 24 and half the cores. "
        "With more in total, client tracking may have to invalidate all keys.",
    )
    resp_clients: int = Field(
        default=10_000, ge=1, le=RESP_CLIENTS_MAX, description="Maximum number of connections for each of these processes.",
        json_schema_extra={"unit": "connections"},
    )
    resp_timeout: Seconds = Field(
        default=0, ge=0, description="Close a connection that has been idle for this long; 0: never.", json_schema_extra={"unit": "s"}
    )
    resp_output: Size = Field(
        default=1 << 30,
        ge=1 << 20,
        description="Maximum size of a reply. With more unsent replies, a client's commands wait.",
        json_schema_extra={"unit": "bytes"},
    )

    resp_password: str = Field(
        default="",
        description="Password of the user `default`. Other users of the host can read a command line until the server has started, so prefer the environment variable or a file.",
    )
    resp_password_file: str = Field(default="", description="File with the password for Redis clients as its only line, mode 0600.")
    resp_acl_file: str = Field(
        default="", description="ACL file with one `user NAME ...` per line; ACL LOAD reloads it and ACL SAVE replaces it (docs/guides/redis-clients.md)."
    )
    resp_protected: bool = Field(
        default=True, description="Protected mode: refuse other hosts while the user `default` has no password."
    )
    resp_tls: str = Field(default="", description="Accept Redis clients over TLS at `HOST:PORT`, or at a port of 127.0.0.1, with or without `--resp`.")
    resp_tls_cert: str = Field(default="", description="The server's certificate chain, PEM. Reloaded when it changes.")
    resp_tls_key: str = Field(default="", description="The server's private key, PEM without a passphrase, mode 0600. Reloaded when it changes.")
    resp_tls_ca: str = Field(default="", description="CA certificates, PEM, that sign client certificates; empty: clients present none.")
    resp_tls_clients: Literal["required", "optional"] = Field(
        default="required", description="With `--resp-tls-ca`: whether a client must present a certificate. An invalid one is always refused."
    )
    resp_sentinel: str = Field(
        default="",
        description="With `--cluster`: act as a Redis Sentinel at `HOST:PORT`, or at a port of 127.0.0.1. "
        "This port gives no access to data.",
    )
    resp_sentinel_tls: str = Field(
        default="", description="The same over TLS, with the certificates of `--resp-tls`."
    )
    resp_sentinel_password: str = Field(
        default="",
        description="Password of the Sentinel ports. Without one, they are open and refuse SENTINEL FAILOVER.",
    )
    resp_sentinel_password_file: str = Field(
        default="", description="File with that password as its only line, mode 0600."
    )

    @field_validator("resp")
    @classmethod
    def _resp(cls, value: str) -> str:
        ports, paths = [], []
        for part in filter(None, map(str.strip, value.split(","))):
            if part.startswith(UNIX):
                path = part.removeprefix(UNIX)
                if not path.startswith("/") or len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
                    raise ValueError(f"{part!r} is not a unix:///PATH of at most {SOCKET_PATH_BYTES_MAX} bytes")
                paths.append(part)
            else:
                ports.append(cls._port(part))
        if len(ports) > 1 or len(paths) > 1:
            raise ValueError(f"{value!r}: at most one port and one Unix socket")
        return ",".join(ports + paths)

    @property
    def resp_port(self) -> str:
        """`HOST:PORT` of `resp`; empty if it has none."""
        return next((part for part in self.resp.split(",") if not part.startswith(UNIX)), "")

    @property
    def resp_path(self) -> str:
        """Path of its Unix socket; empty if it has none."""
        return next((part.removeprefix(UNIX) for part in self.resp.split(",") if part.startswith(UNIX)), "")

    @field_validator("resp_tls", "resp_sentinel", "resp_sentinel_tls")
    @classmethod
    def _port(cls, value: str) -> str:
        if not value:
            return value
        full = f"127.0.0.1:{value}" if value.isdecimal() else value.removeprefix("tcp://")
        if not is_tcp(f"tcp://{full}"):
            raise ValueError(f"{value!r} is neither HOST:PORT nor a port")
        return full
