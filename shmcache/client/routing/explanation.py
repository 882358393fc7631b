"""Why nobody answers at an endpoint, in words for people: asked once, when a call has failed."""

import contextlib
import socket
import time
from typing import Final

from ...protocol.connections.host_addresses import addresses_of
from .endpoints import unmarked

_WAIT_S: Final = 0.1
_ZMTP: Final = b"\xff"
"""With it a ZeroMQ socket greets whoever connects."""
_KEPT_FACTOR: Final = 10
"""An answer about a port holds so many times as long as it took."""
_recent: dict[str, tuple[float, str]] = {}
"""Until when each answer holds. An event loop must not wait once for each failed task."""


def explanation(endpoint: str) -> str:
    """What is wrong there; empty if it cannot be told."""
    global _recent
    began = time.monotonic()
    _recent = recent = {name: kept for name, kept in _recent.copy().items() if kept[0] > began}
    if endpoint in recent:
        return recent[endpoint][1]
    scheme, _, place = unmarked(endpoint)[0].partition("://")
    if scheme != "tcp":
        return _of_file(place.partition("#")[0])
    text = _of_port(place)
    _recent[endpoint] = began + _KEPT_FACTOR * (time.monotonic() - began), text
    return text


def _of_file(path: str) -> str:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(_WAIT_S)
        try:
            probe.connect(path)
        except FileNotFoundError:
            return (
                f"the socket {path} does not exist. A container, or a service with PrivateTmp=yes, sees a "
                "different directory at that path: share the directory, or choose one that both see "
                "(serve --runtime-dir)"
            )
        except PermissionError:
            return f"no permission for the socket {path}: `serve --group GROUP` opens an instance to the members of a group"
        except ConnectionRefusedError:
            return f"no process listens at {path}"
        except OSError as error:
            return f"{path}: {error.strerror or error}"
    return ""


def _of_port(place: str) -> str:
    host, _, port = place.rpartition(":")
    try:
        probe = socket.create_connection((addresses_of(host.strip("[]"))[0], int(port)), _WAIT_S)
    except OSError as error:
        return error.strerror or str(error)
    with probe, contextlib.suppress(OSError):
        greeting = b""
        with contextlib.suppress(TimeoutError):
            greeting = probe.recv(1)
        if greeting == _ZMTP:
            return ""
        if not greeting:
            probe.sendall(b"PING\r\n")
            greeting = probe.recv(64)
        if greeting[:1] in (b"+", b"-"):
            return (
                "that address is a Redis port, for Redis clients such as redis-py. This client needs the "
                "router's address, from `serve --listen tcp://HOST:PORT`"
            )
    return "the server at that address is not shmcache"
