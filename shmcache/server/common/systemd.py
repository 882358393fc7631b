"""systemd's two protocols for services: readiness (sd_notify(3)) and priorities of log lines (sd-daemon(3))."""

import os
import socket
from typing import Final, TextIO

_PRIORITIES: Final = {"critical": 2, "error": 3, "exception": 3, "warning": 4, "info": 6, "debug": 7}
_SEND_S: Final = 5.0


def notify_ready(status: str) -> None:
    """Tell the service manager, if there is one, that the instance serves. Raises OSError."""
    _notify("READY=1\nSTATUS=" + status.replace("\n", " "))


def extend_timeout(seconds: float, status: str = "") -> None:
    """Ask the service manager, if there is one, to wait at least so long from now for the start or stop.

    `systemctl status` shows `status`. Raises OSError.
    """
    _notify(f"EXTEND_TIMEOUT_USEC={int(seconds * 1e6)}" + (f"\nSTATUS={status}" if status else ""))


def _notify(message: str) -> None:
    if address := os.environ.get("NOTIFY_SOCKET"):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.settimeout(_SEND_S)
            manager.sendto(message.encode(errors="replace"), "\0" + address[1:] if address[0] == "@" else address)


def is_journal(stream: TextIO) -> bool:
    """The variable alone does not tell: a process inherits it also when its output is redirected."""
    try:
        status = os.fstat(stream.fileno())
    except (AttributeError, OSError, ValueError):  # Closed, or no file.
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def with_priority(level: str, text: str) -> str:
    """Each line gets the prefix that the journal turns into its priority."""
    prefix = f"<{_PRIORITIES[level]}>"
    return prefix + text.replace("\n", "\n" + prefix)
