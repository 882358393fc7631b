"""TCP ports that the supervisor holds for its children, by sockets that are bound and never listen."""

import contextlib
import socket
import time
from collections.abc import Mapping
from typing import Any

from ...errors import ConfigError
from ...limits import RESP_BIND_S_MAX
from ..common.network.tcp import bound_socket
from ..common.settings import MetricsSettings, Settings


class KeptPorts:
    """Those of one child, for its successors. The kernel would give a free one to the next socket that asks for any."""

    def __init__(self) -> None:
        self._addresses: set[tuple[str, int]] = set()
        self._held: dict[tuple[str, int], socket.socket] = {}

    def note(self, report: Mapping[str, Any], settings: Settings) -> None:
        """Take the ports from the report of a child that is ready."""
        places = [each.removeprefix("tcp://").rpartition(":") for each in report.get("endpoints", ()) if each.startswith("tcp://")]
        self._addresses = {(host.strip("[]"), int(port)) for host, _, port in places}
        if isinstance(settings, MetricsSettings):
            hosts = {"port": settings.host, "page_port": "127.0.0.1"}
            self._addresses |= {(host, report[name]) for name, host in hosts.items() if report.get(name)}

    def hold(self) -> None:
        """When the child has ended: nothing can be bound beside a listener, but its successor can listen beside this."""
        for address in self._addresses - self._held.keys():
            # If somebody was quicker, the successor says so.
            with contextlib.suppress(OSError):
                self._held[address] = bound_socket(*address, shared=False)


def reserve_port(host: str, port: int) -> socket.socket:
    """A bound socket that never listens: gateways bind beside it (SO_REUSEPORT), strangers cannot. Port 0 takes a free one.

    Raises ConfigError if somebody has the port. One that is just being given up is waited for.
    """
    until = time.monotonic() + RESP_BIND_S_MAX
    while True:
        try:
            # SO_REUSEPORT alone would let two instances of one user share a port, and their clients.
            with bound_socket(host, port, shared=False) as sole:
                port = port or sole.getsockname()[1]
            return bound_socket(host, port, shared=True)
        except OSError as error:
            if time.monotonic() >= until:
                raise ConfigError(f"resp: cannot listen at {host}:{port}: {error.strerror or error}") from None
            time.sleep(0.1)
