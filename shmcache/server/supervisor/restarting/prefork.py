"""The supervisor's side of server/prefork.py, which forks the workers' successors in a rolling restart.

Workers in interpreters of their own would take three times the private memory. A worker that gets no
successor here still starts in that way, for example if the installed release lacks the module.
"""

import contextlib
import ctypes
import os
import signal
import socket
import time
from collections.abc import Sequence
from typing import Final

from ....limits import PREFORK_S_MAX
from ...common.spawn import spawn_module
from ..children import Child
from .successors import Successor

_PR_SET_CHILD_SUBREAPER: Final = 36


def _adopt_orphans(is_on: bool) -> bool:
    """Have orphaned descendants become children of this process. Returns whether the kernel agrees."""
    return bool(ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, int(is_on), 0, 0, 0) == 0)


class Prefork:
    """Call `finish` when it `is_over`, or to end it early."""

    def __init__(self, workers: Sequence[Child]) -> None:
        """Raises OSError."""
        self._sockets: list[tuple[Child, socket.socket, int]] = []
        self._until = time.monotonic() + PREFORK_S_MAX
        words = ["shmcache.server.prefork", workers[0].kind.module]
        with contextlib.ExitStack() as their_ends, contextlib.ExitStack() as on_error:
            for worker in workers:
                ours, theirs = socket.socketpair()
                on_error.enter_context(ours).setblocking(False)
                self._sockets.append((worker, ours, their_ends.enter_context(theirs).fileno()))
                words += [worker.title, str(theirs.fileno())]
            if not _adopt_orphans(True):
                raise OSError("prctl(PR_SET_CHILD_SUBREAPER) failed")
            on_error.callback(_adopt_orphans, False)
            self._pid = spawn_module(words, [fd for _, _, fd in self._sockets])
            on_error.pop_all()

    def is_over(self) -> bool:
        return self._has_ended() or time.monotonic() > self._until

    def _has_ended(self) -> bool:
        try:
            return bool(os.waitid(os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))
        except ChildProcessError:
            # As a container's first process, the supervisor may have collected it already.
            return True

    def finish(self) -> None:
        """Give the workers the successors that were forked."""
        if not self._has_ended():
            os.kill(self._pid, signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self._pid, 0)
        _adopt_orphans(False)
        for worker, ours, their_fd in self._sockets:
            try:
                worker.successor = Successor(int(ours.recv(32)), ours, their_fd, is_loaded=True)
            except OSError, ValueError:
                ours.close()
