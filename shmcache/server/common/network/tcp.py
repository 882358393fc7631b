"""Plain TCP sockets of the supervisor, the gateways and the metrics process, and the kernel's counters."""

import socket
import struct
from typing import Final, NamedTuple

from ....limits import DNS_LISTEN_S
from ....protocol.connections.host_addresses import addresses_of

_TCP_INFO: Final = struct.Struct("@52xI64xQQ")
"""Of the kernel's tcp_info: last_data_recv, bytes_acked, bytes_received."""


class Traffic(NamedTuple):
    idle_ms: int = 0
    acked_bytes: int = 0
    received_bytes: int = 0


def traffic_of(connection: socket.socket) -> Traffic | None:
    """None if the kernel has counted no byte, as for a Unix socket, or in gVisor. Raises OSError."""
    if connection.family == socket.AF_UNIX:
        return None
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    found = Traffic(*_TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0")))
    return found if found.acked_bytes or found.received_bytes else None


def bound_socket(host: str, port: int, *, shared: bool) -> socket.socket:
    """A name gets the address that ZeroMQ's sockets get. `shared`: with SO_REUSEPORT. Raises OSError."""
    ip = addresses_of(host, DNS_LISTEN_S)[0]
    found = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_STREAM)
    try:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shared:
            found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if ":" in ip:
            # `::` also serves IPv4, whatever net.ipv6.bindv6only says.
            found.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            # Only this form carries the interface of a link-local address.
            found.bind(socket.getaddrinfo(ip, port, flags=socket.AI_NUMERICHOST)[0][4])
        else:
            found.bind((ip, port))
    except BaseException:
        found.close()
        raise
    return found
