"""The supervisor's side of a process that starts before its turn (server/successor.py)."""

import contextlib
import json
import os
import signal
import socket
from dataclasses import replace

from ..common.settings import Settings
from ..common.spawn import spawn_module


class Successor:
    def __init__(self, module: str, title: str, settings: Settings) -> None:
        self._socket, theirs = socket.socketpair()
        with theirs:
            self._their_fd = theirs.fileno()
            words = ["shmcache.server.successor", module, title, str(self._their_fd)]
            self._pid = spawn_module(words, [self._their_fd, *settings.kept_fds])
        self._socket.setblocking(False)
        self.is_loaded = self.has_failed = False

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
