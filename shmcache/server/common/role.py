"""What every child process of the supervisor does first, and how it reports back.

A child is usually forked (`spawn.py`). `python -m shmcache.server.spawned MODULE TITLE SETTINGS` is the other way to begin one: in an interpreter of its own.
"""

import ctypes
import importlib
import json
import os
import resource
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import setproctitle

from ...errors import InstanceNotFound, ReleaseMismatch
from ...limits import MALLOC_KEPT_BYTES
from ...protocol.connections.host_addresses import set_fallback
from ...protocol.releases import check_supervisor
from ...protocol.shm.directory import Directory
from ...protocol.shm.held import HELD
from . import exit_codes
from .logs import configure_logs, logger
from .malloc import keep_memory
from .network.node_addresses import stored_addresses
from .settings import Settings

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""They reach the whole instance at once, from a terminal or from systemd: the supervisor orders the stop."""
STOP_ORDER: Final = b"!"
"""No other order contains this byte."""
_ORDERS_BYTES_MAX: Final = 4_096
_PR_SET_PDEATHSIG: Final = 1


class StopFlag:
    """Set by a SIGTERM of the supervisor, which has written a byte to this process before (supervisor/children.py). Signals of others change nothing."""

    def __init__(self, orders_fd: int) -> None:
        self.set = False
        self._orders_fd = orders_fd
        signal.signal(signal.SIGTERM, self.look)
        for number in (signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)

    def look(self, *_: object) -> None:
        """At SIGTERM. It only peeks, because a worker reads other orders from the same socket."""
        try:
            orders = socket.socket(fileno=self._orders_fd)
            try:
                waiting = orders.recv(_ORDERS_BYTES_MAX, socket.MSG_PEEK)
            finally:
                orders.detach()
            if waiting and STOP_ORDER not in waiting:
                return
        except BlockingIOError:
            return
        except OSError:
            # The supervisor has ended.
            pass
        self.set = True


def die_with_parent(parent_pid: int) -> None:
    """Have the kernel kill this process when the supervisor ends in any way."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG)")
    # It may have ended before the call above: then nobody would ever tell.
    if os.getppid() != parent_pid:
        os._exit(0)


def raise_descriptor_limit() -> int:
    """Allow as many descriptors as the host lets this user have; returns that number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (OSError, ValueError):
        # More than the kernel's own limit, which was lowered meanwhile.
        return soft
    return hard


def fill_role(module: str, title: str, found: dict[str, Any]) -> int:
    """Be one of the instance's processes until SIGTERM; returns the exit code. `title`: what `ps` shows; `found`: its settings."""
    settings = Settings.from_json(found)
    stop = StopFlag(settings.report_fd)
    die_with_parent(settings.supervisor_pid)
    # Blocked since before this process began: without a handler they would end it.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    keep_memory(MALLOC_KEPT_BYTES, MALLOC_KEPT_BYTES)
    raise_descriptor_limit()
    setproctitle.setproctitle(title)
    HELD.follow(settings.instance, settings.supervisor_pid)
    try:
        check_supervisor(settings.instance, Directory.open(settings.instance).snapshot().release)
    except ReleaseMismatch as error:
        return start_failed(settings, str(error))
    except InstanceNotFound:
        # An auto-started instance whose names were removed is about to stop.
        pass
    set_fallback(partial(stored_addresses, settings.instance))
    code: int = importlib.import_module(module).main(found, stop)
    return code


Main = Callable[[dict[str, Any], StopFlag], int]


def process_main[S: Settings](
    role: str, kind: type[S]
) -> Callable[[Callable[[S, StopFlag, Any], int]], Main]:
    """Decorates the `main` of a process, which then gets its parsed settings, the stop flag and its logger."""

    def decorate(main: Callable[[S, StopFlag, Any], int]) -> Main:
        def begin(found: dict[str, Any], stop: StopFlag) -> int:
            settings = kind.from_json(found)
            configure_logs(settings.log_level, settings.log_format)
            return main(settings, stop, logger(process=role, instance=settings.instance, pid=os.getpid()))

        return begin

    return decorate


def start_failed(settings: Settings, reason: str) -> int:
    """Tell the supervisor why this process cannot start. Returns the exit code."""
    report(settings, error=reason)
    return exit_codes.START_FAILED


def report(settings: Settings, **fields: Any) -> None:
    """Tell the supervisor, in one line, that this process is ready, why it cannot be, or about its memory."""
    try:
        os.write(settings.report_fd, json.dumps(fields).encode() + b"\n")
    except BrokenPipeError:
        pass
