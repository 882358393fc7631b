"""Plain TCP sockets of the supervisor, the gateways and the metrics process."""

import socket

from ....limits import DNS_LISTEN_S
from ....protocol.connections.host_addresses import addresses_of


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
