"""Calls and constants of Linux that a Python lacks if it was built against an old glibc, as conda's is."""

import os
import signal
from typing import Final

F_OFD_GETLK: Final = 36
F_OFD_SETLK: Final = 37
F_ADD_SEALS: Final = 1033
F_SEAL_SEAL: Final = 1
F_SEAL_SHRINK: Final = 2
F_SEAL_GROW: Final = 4
MFD_CLOEXEC: Final = 1
MFD_ALLOW_SEALING: Final = 2
# The same on all architectures but Alpha and MIPS.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434


def _libc(function: str, *arguments: int | bytes) -> int:
    """Raises OSError."""
    import ctypes

    words = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    result: int = ctypes.CDLL(None, use_errno=True)[function](*words)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    return os.memfd_create(name, flags) if hasattr(os, "memfd_create") else _libc("memfd_create", name.encode(), flags)


def pidfd_open(pid: int) -> int:
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _libc("syscall", _SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _libc("syscall", _SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)
