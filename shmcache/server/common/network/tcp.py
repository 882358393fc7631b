"""Plain TCP sockets of the supervisor and the gateways."""

import socket


def bound_socket(host: str, port: int, *, shared: bool) -> socket.socket:
    """`shared`: with SO_REUSEPORT. Raises OSError."""
    found = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
    try:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shared:
            found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        found.bind((host, port))
    except BaseException:
        found.close()
        raise
    return found
