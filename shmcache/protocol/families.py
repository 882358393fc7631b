"""IPv4 or IPv6: a ZeroMQ socket is told before each `bind` and `connect`."""

import socket as names

import zmq


def choose_family(socket: "zmq.Socket[bytes]", endpoint: str) -> None:
    """By IPv6 go addresses in brackets, and names that have no other address; a name that has both goes by IPv4, on both sides alike."""
    if endpoint.startswith("tcp://"):
        socket.set(zmq.IPV6, int(needs_ipv6(endpoint.removeprefix("tcp://").rpartition(":")[0])))


def needs_ipv6(host: str) -> bool:
    """Whether a host of an endpoint is reached by IPv6 only."""
    if host.startswith("["):
        return True
    if host in ("*", "localhost") or host.replace(".", "").isdecimal():
        return False
    try:
        found = {family for family, *_ in names.getaddrinfo(host, None, type=names.SOCK_STREAM)}
    except (OSError, UnicodeError):
        # Not known (yet), or the name of an interface.
        return False
    return names.AF_INET not in found and names.AF_INET6 in found
