"""Descriptors by which an instance's processes reach its objects after their names were removed.

The supervisor keeps each object open, and appends `NAME DESCRIPTOR` to an anonymous file. Its children
open both through /proc. Other processes have only the names.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from ..connections import kernel
from .names import directory_name, instance_of

NAMES_REMOVED: Final = "the instance's names in /dev/shm were removed (systemd's RemoveIPC does so at logout)"


class HeldRegions:
    def __init__(self) -> None:
        self._instance = self._list = ""
        self._list_fd, self._read_bytes = -1, 0
        self._paths: dict[str, str] = {}

    def begin(self, instance: str) -> None:
        """In the supervisor. The descriptors stay open until it exits."""
        fd = kernel.memfd_create(f"regions-of-{instance}", kernel.MFD_CLOEXEC)
        self.follow(instance, os.getpid())
        self._list_fd = fd

    def follow(self, instance: str, supervisor_pid: int) -> None:
        self._instance, self._list_fd = instance, -1
        with contextlib.suppress(OSError):
            for path in Path(f"/proc/{supervisor_pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    if os.readlink(path) == f"/memfd:regions-of-{instance} (deleted)":
                        self._list = str(path)

    @property
    def can_add(self) -> bool:
        return bool(self._list) and self._list_fd >= 0

    def add(self, name: str, fd: int) -> None:
        os.write(self._list_fd, f"{name} {fd}\n".encode())
        self._paths = self._paths | {name: f"{os.path.dirname(self._list)}/{fd}"}

    def paths(self) -> dict[str, str]:
        """By name. Opening one gives an open file description of its own, as `flock` needs."""
        with contextlib.suppress(OSError):
            # The supervisor must not open the list again: a starting child could take that descriptor for it.
            if self._list and self._list_fd < 0 and os.stat(self._list).st_size != self._read_bytes:
                text, folder = Path(self._list).read_text(), os.path.dirname(self._list)
                paths = {name: f"{folder}/{fd}" for name, fd in map(str.split, text.split("\n")[:-1])}
                # Together, or another thread's older list could stay with this size.
                self._paths, self._read_bytes = paths, len(text)
        return self._paths

    def has_lost(self, name: str) -> bool:
        """Whether the name may be another instance's by now. One that is not held goes with the directory."""
        if not self._list or instance_of(name) != self._instance:
            return False
        paths = self.paths()
        with contextlib.suppress(OSError, KeyError):
            return os.stat(paths.get(name) or paths[directory_name(self._instance)]).st_nlink == 0
        return False

    def is_absent(self, name: str) -> bool:
        """Whether an own object is neither named nor held. Cheap, because a keeper asks in each turn."""
        if not self._list or instance_of(name) != self._instance:
            return False
        return not os.access(f"/dev/shm{name}", os.F_OK) and name not in self.paths()

    def has_lost_any(self) -> bool:
        return any(map(self.has_lost, self.paths()))


HELD: Final = HeldRegions()
