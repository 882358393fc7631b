"""Stop an instance from another process."""

import contextlib
import os
import select
import signal
import time
from collections.abc import Callable
from pathlib import Path

from ...errors import CacheTimeout, InstanceNotFound, LayoutMismatch, NotDurable, ShmcacheError, Unavailable
from ...limits import STOP_TIMEOUT_S
from ...protocol.connections import kernel
from ...protocol.shm.directory import Directory, DirectorySnapshot
from ...protocol.shm.names import directory_name
from ...protocol.shm.persistence import PersistenceRegion, Text, Word, unsaved_message
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common.paths import socket_folder
from . import unsaved
from .regions import SHM, supervisor_alive

_LOOK_S = 0.05


def stop(instance: str, timeout: float | None = None) -> int:
    """Ask the supervisor of an instance on this host to stop and wait for it; returns its pid.

    Without a `timeout` it waits as long as the stop makes progress.
    Raises InstanceNotFound if none runs, CacheTimeout if it is still there after `timeout` seconds, Unavailable if it runs where it cannot be reached,
    NotDurable if it has stopped with acknowledged writes that are not on disk.
    """
    try:
        # Now, because the stop may remove its name.
        region = PersistenceRegion.open(instance)
    except (ShmcacheError, OSError):
        return _stop(instance, timeout)
    with contextlib.closing(region):
        pid = _stop(instance, timeout)
        if region.word(Word.UNSAVED):
            raise NotDurable(unsaved_message(instance, region.text(Text.SNAPSHOT_ERROR)))
    return pid


def _stop(instance: str, timeout: float | None) -> int:
    snapshot = None
    try:
        snapshot = Directory.open(instance).snapshot()
        pid = snapshot.supervisor_pid
    except LayoutMismatch:
        if not (pid := _locker(instance)):
            raise
    if not supervisor_alive(instance):
        raise InstanceNotFound(f"instance {instance!r} is not running (its regions are still in /dev/shm)")
    try:
        pidfd = kernel.pidfd_open(pid)
    except OSError:
        # The process is gone, the kernel is older than 5.3, or a seccomp filter refuses the call.
        pidfd = -1
    try:
        if not holds_directory(pid, instance):
            if snapshot is None:
                raise Unavailable(f"instance {instance!r} runs another release: stop it with that release")
            _stop_elsewhere(snapshot)
        elif pidfd < 0:
            os.kill(pid, signal.SIGTERM)
        else:
            kernel.pidfd_send_signal(pidfd, signal.SIGTERM)
            poll = select.poll()
            poll.register(pidfd, select.POLLIN)
            _await_end(instance, pid, timeout, lambda: bool(poll.poll(_LOOK_S * 1000)))
            return pid
        _await_end(instance, pid, timeout, lambda: _has_unlocked(instance))
    finally:
        if pidfd >= 0:
            os.close(pidfd)
    return pid


def _locker(instance: str) -> int:
    """The pid of a supervisor whose directory this release cannot read; 0 if none is seen from here."""
    status = (SHM / directory_name(instance)[1:]).stat()
    file = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}:{status.st_ino}"
    rows = map(str.split, Path("/proc/locks").read_text().splitlines())
    return next((int(row[4]) for row in rows if (row[1], row[3], row[5]) == ("FLOCK", "WRITE", file)), 0)


def holds_directory(pid: int, instance: str) -> bool:
    """Whether this process has the instance's directory open, as only its supervisor has. In another pid namespace the same number is somebody else."""
    # Gone meanwhile, or another user's: both are not it.
    with contextlib.suppress(OSError):
        wanted = (SHM / directory_name(instance)[1:]).stat()
        for path in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(path.stat(), wanted):
                    return True
    return False


def _stop_elsewhere(snapshot: DirectorySnapshot) -> None:
    """Of another container that shares /dev/shm, say: by its socket, if that is shared, too."""
    try:
        ask_supervisor(socket_folder(snapshot), snapshot.instance, "stop")
    except ShmcacheError as error:
        raise Unavailable(
            f"instance {snapshot.instance!r} runs in another container or pid namespace (pid {snapshot.supervisor_pid} there): stop it there ({error})"
        ) from None


def _has_unlocked(instance: str) -> bool:
    time.sleep(_LOOK_S)
    return not supervisor_alive(instance)


def _sign_of_progress(instance: str) -> tuple[int, int]:
    """It changes while the keeper writes, or the supervisor frees regions, for the stop."""
    with contextlib.suppress(ShmcacheError, OSError):
        directory = Directory.open(instance)
        if directory.snapshot().state == "stopping":
            return unsaved.progress(instance), directory.progress_word
    return 0, 0


def _await_end(instance: str, pid: int, timeout: float | None, has_ended: Callable[[], bool]) -> None:
    """`has_ended` waits for a moment."""
    since, seen = time.monotonic(), (0, 0)
    while not has_ended():
        now = time.monotonic()
        if timeout is not None:
            if now - since > timeout:
                raise CacheTimeout(f"instance {instance!r} (pid {pid}) has not stopped within {timeout:g} s")
            continue
        before, seen = seen, _sign_of_progress(instance)
        if seen != before:
            since = now
        if now - since > STOP_TIMEOUT_S:
            raise CacheTimeout(f"instance {instance!r} (pid {pid}) has not stopped, and has made no progress for {STOP_TIMEOUT_S:g} s")
