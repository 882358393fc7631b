"""Doorbells: how one process of an instance wakes another that sleeps, without a message.

A doorbell is a unix datagram socket. Ringing one costs its caller a system call and never blocks: when it is not
heard in time, the sleeper still wakes up by its own timeout.
"""

import socket
from pathlib import Path

from ..._engine import Ringer
from .socket_files import private_socket

__all__ = ["Doorbell", "Ringer"]


class Doorbell:
    """The sleeper's end; its descriptor goes into a poller."""

    def __init__(self, path: Path, gid: int = -1) -> None:
        self._path = path
        path.unlink(missing_ok=True)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        with private_socket(path, gid, 0o620):
            self._socket.bind(str(path))

    def fileno(self) -> int:
        return self._socket.fileno()

    def silence(self) -> None:
        """Take note of a ring. Mostly there is one; of more the poller tells again."""
        try:
            self._socket.recv(1)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self._socket.close()
        self._path.unlink(missing_ok=True)
