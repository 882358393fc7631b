"""Requests to the supervisor, over a unix socket in the instance's folder: one JSON object a line, one line back.

For what only the supervisor can do, such as starting a process that the instance did without so far.
"""

import contextlib
import json
import selectors
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from ...errors import ConfigError
from ...protocol.connections.socket_files import private_socket

_REQUEST_BYTES_MAX: Final = 4_096
_CONNECTIONS_MAX: Final = 16

Handler = Callable[[str, dict[str, Any]], dict[str, Any]]
"""(Call, arguments) -> result. Raises ConfigError."""


class RequestServer:
    """The supervisor's end; its sockets are watched by the supervisor's selector, whose data is what to call."""

    def __init__(self, path: Path, gid: int, selector: selectors.BaseSelector, handler: Handler) -> None:
        self._path, self._gid, self._selector, self._handler = path, gid, selector, handler
        path.unlink(missing_ok=True)
        self._connections: dict[socket.socket, bytes] = {}
        self._listener = self._listen()

    def _listen(self) -> socket.socket:
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            with private_socket(self._path, self._gid):
                listener.bind(str(self._path))
        except OSError:
            listener.close()
            raise
        listener.listen(_CONNECTIONS_MAX)
        self._selector.register(listener, selectors.EVENT_READ, self._accept)
        return listener

    def renew(self) -> None:
        """Listen again if somebody has removed the file. If the folder is gone too, a later call succeeds."""
        if not self._path.exists():
            with contextlib.suppress(FileNotFoundError):
                former, self._listener = self._listener, self._listen()
                self._selector.unregister(former)
                former.close()

    def _accept(self) -> None:
        connection, _ = self._listener.accept()
        connection.setblocking(False)
        if len(self._connections) >= _CONNECTIONS_MAX:
            connection.close()
            return
        self._connections[connection] = b""
        self._selector.register(connection, selectors.EVENT_READ, lambda: self._read(connection))

    def _read(self, connection: socket.socket) -> None:
        try:
            data = connection.recv(_REQUEST_BYTES_MAX)
        except OSError:
            data = b""
        heard = self._connections[connection] + data
        self._connections[connection] = heard
        if data and b"\n" not in heard and len(heard) < _REQUEST_BYTES_MAX:
            return
        if b"\n" in heard:
            try:
                connection.send(json.dumps(self._answer(heard.partition(b"\n")[0])).encode() + b"\n")
            except OSError:
                pass
        self._forget(connection)

    def _answer(self, line: bytes) -> dict[str, Any]:
        try:
            request = json.loads(line)
            return {"result": self._handler(str(request["call"]), dict(request.get("arguments", {})))}
        except ConfigError as error:
            return {"error": str(error)}
        except (ValueError, KeyError, TypeError) as error:
            return {"error": f"not a request: {error!r}"}
        except Exception as error:
            # Nobody's request may end the instance.
            return {"error": f"failed: {error!r}"}

    def _forget(self, connection: socket.socket) -> None:
        self._selector.unregister(connection)
        del self._connections[connection]
        connection.close()

    def close(self) -> None:
        for connection in list(self._connections):
            self._forget(connection)
        self._selector.unregister(self._listener)
        self._listener.close()
        self._path.unlink(missing_ok=True)
