"""Child processes of the supervisor: started, watched by SIGCHLD, heard and told to end through a pair of sockets."""

import contextlib
import json
import os
import signal
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ..common.role import STOP_ORDER
from ..common.settings import Settings
from ..common.spawn import fork, import_without_gc, may_fork, spawn
from .ports import KeptPorts
from .processes import Kind
from .restarting.successors import Successor

_REPORT_BYTES_MAX: Final = 65_536


class Child:
    """One role (a worker's or the router's) and the process that fills it at present."""

    def __init__(self, kind: Kind, settings: Settings, number: int = 0) -> None:
        """`number`: among those of its kind."""
        self.kind, self.settings = kind, settings
        self.role = f"{kind.role} {number}" if kind.is_numbered else kind.role
        # Now, so that what is forked later has it, as old as the rest.
        import_without_gc(kind.module)
        self.is_replaced = False
        """Whether its next process takes the package as it is installed then, because a rolling restart asked for that."""
        self.successor: Successor | None = None
        """Its next process, if that was started in advance."""
        self.deaths: list[float] = []
        self.failed_starts = 0
        """In a row, since it served last."""
        self.error = ""
        """Why its latest process could not start, or was killed."""
        self.exit_code: int | None = None
        """Of its latest process that has ended."""
        self.restart_at: float | None = None
        self.was_ready = False
        self.ready = False
        self.pid = 0
        """0 while there is no process."""
        self.report_fd = -1
        self.ports = KeptPorts()
        self._heard = b""

    def start(self) -> None:
        """Start a process; `report_fd` is to be watched for reading."""
        assert not self.pid
        self.restart_at, self.ready, self._heard, self.error = None, False, b"", ""
        successor, self.successor = self.successor, None
        if successor is not None and (begun := successor.begin(self.settings)) is not None:
            self.pid, self.report_fd = begun
            return
        self.report_fd, theirs = (end.detach() for end in socket.socketpair())
        for fd in (self.report_fd, theirs):
            os.set_blocking(fd, False)
        settings = replace(self.settings, supervisor_pid=os.getpid(), report_fd=theirs)
        begin = fork if may_fork() and not self.is_replaced else spawn
        try:
            self.pid = begin(self.kind.module, self.title, settings)
        finally:
            os.close(theirs)

    @property
    def title(self) -> str:
        return f"shmcache {self.settings.instance}: {self.role}"

    @property
    def sockets(self) -> list[Path]:
        """Files of the sockets that others find it by."""
        return [Path(endpoint.removeprefix("ipc://")) for endpoint in self.settings.endpoints if endpoint.startswith("ipc://")]

    def change(self, **settings: Any) -> None:
        """For its successors."""
        self.settings = self.settings.from_json(self.settings.to_json() | settings)

    def hear(self) -> list[dict[str, Any]] | None:
        """Reports that have come; None once the process has closed its end."""
        try:
            data = os.read(self.report_fd, _REPORT_BYTES_MAX)
        except BlockingIOError:
            return []
        except ConnectionResetError:
            # It has ended without reading that it is to end.
            return None
        if not data:
            return None
        *lines, self._heard = (self._heard + data).split(b"\n")
        reports = [json.loads(line) for line in lines]
        self.error = next((report["error"] for report in reports if "error" in report), self.error)
        return reports

    def has_ended(self) -> bool:
        """Whether its process is waiting for `reap`."""
        return bool(self.pid and os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))

    def reap(self) -> int:
        """Collect a process that has ended; returns its exit code (negative: the signal)."""
        code = self.exit_code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        self.ports.hold()
        os.close(self.report_fd)
        self.pid, self.ready, self.report_fd = 0, False, -1
        return code

    def end(self) -> None:
        """Tell it to end in order. A SIGTERM without the byte is somebody else's, and changes nothing."""
        if self.pid:
            with contextlib.suppress(BrokenPipeError):
                os.write(self.report_fd, STOP_ORDER)
            self.signal(signal.SIGTERM)

    def tell(self, **order: Any) -> None:
        """Send a worker an order. At most a few are unread, so the socket has room."""
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            os.write(self.report_fd, json.dumps(order).encode() + b"\n")

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, if there is a process. Its pid cannot be reused before `reap`."""
        if self.pid:
            os.kill(self.pid, number)


def reap_orphans(children: list[Child]) -> None:
    """As a container's first process, collect the ended processes that the kernel has handed to it."""
    with contextlib.suppress(ChildProcessError):
        while os.getpid() == 1 and (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
            if any(child.pid == ended.si_pid for child in children):
                return
            os.waitpid(ended.si_pid, 0)
