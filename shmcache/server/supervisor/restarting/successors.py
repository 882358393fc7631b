"""The supervisor's side of a process that starts before its turn (server/successor.py)."""

import contextlib
import json
import os
import signal
import socket
from dataclasses import replace
from typing import Self

from ...common.settings import Settings
from ...common.spawn import spawn_module


class Successor:
    def __init__(self, pid: int, ours: socket.socket, their_fd: int, *, is_loaded: bool = False) -> None:
        """`ours` does not block. `their_fd`: the other end's number in the process."""
        self._pid, self._socket, self._their_fd = pid, ours, their_fd
        self.is_loaded, self.has_failed = is_loaded, False

    @classmethod
    def spawn(cls, module: str, title: str, settings: Settings) -> Self:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with theirs:
            fd = theirs.fileno()
            words = ["shmcache.server.successor", module, title, str(fd)]
            return cls(spawn_module(words, [fd, *settings.kept_fds]), ours, fd)

    def fileno(self) -> int:
        """Readable when `hear` has news."""
        return self._socket.fileno()

    def hear(self) -> None:
        self.is_loaded = bool(self._socket.recv(1))
        self.has_failed = not self.is_loaded

    def begin(self, settings: Settings) -> tuple[int, int] | None:
        """Returns its pid and the descriptor of its reports; None if it has ended."""
        settings = replace(settings, supervisor_pid=os.getpid(), report_fd=self._their_fd)
        with contextlib.suppress(OSError):
            self._socket.sendall(json.dumps(settings.to_json()).encode() + b"\n")
            return self._pid, self._socket.detach()
        self.discard()
        return None

    def discard(self) -> None:
        # As a container's first process, the supervisor may have collected it already.
        with contextlib.suppress(ChildProcessError):
            if not os.waitpid(self._pid, os.WNOHANG)[0]:
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)
        self._socket.close()
