"""Requests to the supervisor (supervisor/control_socket.py answers them): where, and how they are asked."""

import json
import socket
from pathlib import Path
from typing import Any

from ...errors import ConfigError, InstanceNotFound, ProtocolError, Unavailable
from ..shm.directory import DirectorySnapshot


def socket_folder(snapshot: DirectorySnapshot) -> Path:
    """The directory of a running instance's sockets. Raises Unavailable."""
    endpoints = [*snapshot.router_endpoints, *(e for record in snapshot.shards for e in record.endpoints)]
    for endpoint in endpoints:
        if endpoint.startswith("ipc://"):
            return Path(endpoint.removeprefix("ipc://")).parent
    raise Unavailable(f"instance {snapshot.instance!r} is {snapshot.state}: it has no socket yet")


def requests_path(folder: Path | str, instance: str) -> Path:
    return Path(folder, f"{instance}.supervisor.sock")


def ask_supervisor(
    folder: Path | str, instance: str, call: str, timeout: float = 5.0, **arguments: Any
) -> dict[str, Any]:
    """Raises InstanceNotFound (no supervisor listens), ConfigError (it refuses), ProtocolError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(timeout)
        try:
            connection.connect(str(requests_path(folder, instance)))
            connection.sendall(json.dumps({"call": call, "arguments": arguments}).encode() + b"\n")
            answer = b""
            while not answer.endswith(b"\n"):
                data = connection.recv(65_536)
                if not data:
                    break
                answer += data
        except OSError as error:
            raise InstanceNotFound(
                f"the supervisor of instance {instance!r} does not answer: {error}"
            ) from None
    try:
        reply = json.loads(answer)
    except ValueError:
        raise ProtocolError("the supervisor's reply is truncated") from None
    if "error" in reply:
        raise ConfigError(reply["error"])
    return dict(reply["result"])
