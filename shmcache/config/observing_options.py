"""The options of metrics and of the log, as `options` declares the others."""

from typing import Literal

from pydantic import Field, field_validator

from ..option_values import is_tcp
from .options import Group


class MetricsConfig(Group):
    """Prometheus metrics and the web page (docs/reference/metrics.md)."""

    metrics: str = Field(
        default="",
        description="Serve Prometheus metrics at `HOST:PORT`, or at a port of 127.0.0.1 (0 takes a free one), over plain HTTP without authentication.",
    )
    page: str = Field(
        default="",
        description="Serve a monitoring web page at this port of 127.0.0.1; port 0 takes a free one. `shmcache page` prints its address.",
    )

    @field_validator("page", mode="before")
    @classmethod
    def _page(cls, value: object) -> str:
        port = str(value).removeprefix("127.0.0.1:").removeprefix("localhost:")
        if value != "" and not (port.isascii() and port.isdecimal() and int(port) <= 65_535):
            raise ValueError(f"{value!r} is not a port; the page listens on 127.0.0.1 only: use `ssh -L` from other hosts")
        return port

    @field_validator("metrics")
    @classmethod
    def _metrics(cls, value: str) -> str:
        if not value:
            return value
        full = f"127.0.0.1:{value}" if value.isdecimal() else value
        if not is_tcp(f"tcp://{full}"):
            raise ValueError(f"{value!r} is neither HOST:PORT nor a port")
        return full


class LogConfig(Group):
    """The server's log, on stderr."""

    log_level: Literal["debug", "info", "warning", "error"] = Field(
        default="info", description="Lowest level that is logged."
    )
    log_format: Literal["auto", "console", "json"] = Field(
        default="auto", description="`auto` is console on a terminal, else json."
    )
