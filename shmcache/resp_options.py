"""The options of the RESP port, as `options` declares the others."""

import os
from typing import Final, Literal

from pydantic import Field, field_validator

from .limits import RESP_CLIENTS_MAX, RESP_PROCESSES_MAX
from .option_values import Size, is_tcp
from .options import Group

UNIX: Final = "unix://"
SOCKET_PATH_BYTES_MAX: Final = 107
"""The kernel's limit (unix(7))."""


class RespConfig(Group):
    """The port for Redis clients (docs/guides/redis-clients.md)."""

    resp: str = Field(
        default="",
        description="Speak the Redis protocol at `HOST:PORT`, or a port of 127.0.0.1 (0 takes a free one), at a Unix socket, `unix:///PATH`, or at both, a comma between; empty: nowhere.",
    )
    resp_processes: int = Field(
        default=1, ge=1, le=RESP_PROCESSES_MAX, description="Processes that serve this port; the kernel divides the connections among them."
    )
    resp_clients: int = Field(
        default=10_000, ge=1, le=RESP_CLIENTS_MAX, description="Connections of each of these processes; one more is refused.",
        json_schema_extra={"unit": "connections"},
    )
    resp_timeout: int = Field(
        default=0, ge=0, description="A connection that is idle for so long is closed; 0: never.", json_schema_extra={"unit": "s"}
    )
    resp_output: Size = Field(
        default=1 << 30,
        ge=1 << 20,
        description="Replies that wait for one client; with more it is closed.",
        json_schema_extra={"unit": "bytes"},
    )

    resp_password: str = Field(
        default="",
        description="Password of the user `default`. On the command line every user of the host can read it: rather by the variable or by a file.",
    )
    resp_password_file: str = Field(default="", description="File with that password as its only line, mode 0600.")
    resp_acl_file: str = Field(
        default="", description="Users and their rules, one `user NAME ...` a line; ACL LOAD reads it again, ACL SAVE replaces it (docs/guides/redis-clients.md)."
    )
    resp_protected: bool = Field(
        default=True, description="Refuse addresses and clients of other hosts as long as the user `default` needs no password."
    )
    resp_tls: str = Field(default="", description="The same with TLS, at `HOST:PORT`, or a port of 127.0.0.1; beside `resp` or without it.")
    resp_tls_cert: str = Field(default="", description="Certificate of the server and those between it and the CA, PEM. Read again when it changes.")
    resp_tls_key: str = Field(default="", description="Its key, PEM without a passphrase, mode 0600. Read again when it changes.")
    resp_tls_ca: str = Field(default="", description="Certificates, PEM, of those who sign the certificates of clients; empty: clients show none.")
    resp_tls_clients: Literal["required", "optional"] = Field(
        default="required", description="With `resp_tls_ca`: whether a client must show a certificate. One that is wrong is refused either way."
    )

    @field_validator("resp")
    @classmethod
    def _resp(cls, value: str) -> str:
        ports, paths = [], []
        for part in filter(None, map(str.strip, value.split(","))):
            if part.startswith(UNIX):
                path = part.removeprefix(UNIX)
                if not path.startswith("/") or len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
                    raise ValueError(f"{part!r} is no unix:///PATH of at most {SOCKET_PATH_BYTES_MAX} bytes")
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

    @field_validator("resp_tls")
    @classmethod
    def _port(cls, value: str) -> str:
        if not value:
            return value
        full = f"127.0.0.1:{value}" if value.isdecimal() else value.removeprefix("tcp://")
        if not is_tcp(f"tcp://{full}"):
            raise ValueError(f"{value!r} is neither HOST:PORT nor a port")
        return full
