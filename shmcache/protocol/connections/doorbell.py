"""Doorbells: how one process of an instance wakes another that sleeps, without a message.

A doorbell is a unix datagram socket. Ringing one costs its caller a system call and never blocks: when it is not
heard in time, the sleeper still wakes up by its own timeout.
"""

import os
import socket
from pathlib import Path


class Doorbell:
    """The sleeper's end; its descriptor goes into a poller."""

    def __init__(self, path: Path, gid: int = -1) -> None:
        self._path = path
        path.unlink(missing_ok=True)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.bind(str(path))
        if gid >= 0:
            os.chown(path, -1, gid)
            path.chmod(0o620)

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


class Ringer:
    """The waker's end."""

    def __init__(self) -> None:
        self._connected: dict[str, socket.socket] = {}
        """By path: to look a path up costs as much as the ring."""

    def ring(self, path: str) -> None:
        """Wake whoever sleeps at `path`; nothing happens if nobody does."""
        try:
            self._connected[path].send(b"\0")
        except BlockingIOError:
            # It has rings enough that it has not heard.
            pass
        except (KeyError, OSError):
            self._ring_anew(path)

    def _ring_anew(self, path: str) -> None:
        """Whoever slept there is gone; there may be another by now."""
        if (gone := self._connected.pop(path, None)) is not None:
            gone.close()
        fresh = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            fresh.connect(path)
            fresh.send(b"\0")
            self._connected[path] = fresh
        except OSError:
            fresh.close()

    def close(self) -> None:
        for connected in self._connected.values():
            connected.close()
        self._connected.clear()
