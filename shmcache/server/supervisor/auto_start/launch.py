"""A background server's side of the start object (client/routing/launcher.py)."""

import contextlib
import fcntl
import os
from dataclasses import dataclass

from ....protocol.shm.names import start_name
from ....protocol.shm.regions import is_current, unlink_region


@dataclass(slots=True)
class Launch:
    """A start by a client. Clients wait while `fd` is locked."""

    instance: str
    fd: int
    starter: str
    starter_pid: int
    log: str = ""

    def succeed(self) -> None:
        if self.fd >= 0:
            if is_current(start_name(self.instance), self.fd):
                unlink_region(start_name(self.instance))
            self._release()

    def fail(self, reason: str) -> None:
        if self.fd >= 0:
            with contextlib.suppress(OSError):
                os.write(self.fd, os.fsencode(f"log: {self.log}\n{reason}\n"))
            self._release()

    def _release(self) -> None:
        fcntl.flock(self.fd, fcntl.LOCK_UN)
        os.close(self.fd)
        self.fd = -1
