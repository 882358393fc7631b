"""Whether this host reaches a node's TCP ports."""

import socket

from ...errors import ConfigError, ShmcacheError, Unavailable
from ..wire.membership import NodeRecord
from .host_addresses import addresses_of, host_of


def check_port(endpoint: str, timeout_s: float) -> None:
    """ZeroMQ would retry in silence. This names the cause, and a dead process is noticed at once."""
    port = endpoint.rpartition(":")[2]
    if not endpoint.startswith("tcp://") or not port.isdecimal() or int(port) > 65535:
        raise ConfigError(f"its address {endpoint!r} is not tcp://HOST:PORT")
    try:
        ip = addresses_of(host_of(endpoint), timeout_s)[0]
        socket.create_connection((ip, int(port)), timeout_s).close()
    except (OSError, ValueError) as error:
        raise Unavailable(f"{endpoint}: {getattr(error, 'strerror', None) or error}") from None


def client_ports_error(node: NodeRecord, timeout_s: float, *, is_resp_public: bool) -> str:
    """Why a client on this host could not connect to the node. Empty if it could."""
    ports = {"client": node.router} | ({"Redis": f"tcp://{node.resp}"} if is_resp_public else {})
    for kind, endpoint in ports.items():
        try:
            check_port(endpoint, timeout_s)
        except ShmcacheError as error:
            return f"this host does not reach the {kind} port of node {node.name} ({error})"
    return ""
