"""The plain files of an instance in its runtime folder, held for as long as it runs: what a cleaner of /tmp takes away is written again."""

import contextlib
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ...limits import RUNTIME_TOUCH_S
from ...protocol.files import replacing
from ..common.function_libraries import LibrariesFile
from ..common.paths import remove_socket

_KINDS: Final = ("functions", "users")


class RuntimeFiles:
    """Of one instance; the supervisor looks after them."""

    def __init__(self, folder: Path, instance: str) -> None:
        self._folder, self._instance = folder, instance
        self._paths = [folder / f"{instance}.{kind}" for kind in _KINDS]
        self._seen: dict[Path, tuple[int, int, int]] = {}
        self._held: dict[Path, tuple[bytes, os.stat_result]] = {}
        self._touch_at = 0.0

    def look(self) -> None:
        """Keep what has changed, write again what is missing, and now and then make all of them young: cleaners go by age."""
        with contextlib.suppress(OSError):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._paths:
            with contextlib.suppress(OSError):
                self._look(path)
        if time.monotonic() >= self._touch_at:
            self._touch_at = time.monotonic() + RUNTIME_TOUCH_S
            for path in [*self._folder.glob(f"{self._instance}.*"), self._folder]:
                with contextlib.suppress(OSError):
                    os.utime(path)

    def _look(self, path: Path) -> None:
        try:
            status = path.stat()
        except FileNotFoundError:
            if path in self._held:
                data, former = self._held[path]
                with replacing(path, former.st_gid, former.st_mode & 0o777) as file:
                    file.write(data)
            return
        version = status.st_ino, status.st_mtime_ns, status.st_size
        if version != self._seen.get(path):
            self._held[path] = path.read_bytes(), status
            self._seen[path] = version


def remove_sockets(folder: Path, instance: str) -> None:
    """What killed processes leave: observers would take a socket for a process that hangs. Only for the holder of the instance's name."""
    with contextlib.suppress(OSError):
        for path in folder.glob(f"{instance}.*"):
            remove_socket(str(path))
        (folder / f"{instance}.page").unlink(missing_ok=True)


def adopt_libraries(folder: Path, instance: str, gid: int, formers: Sequence[Path]) -> None:
    """Functions of an instance whose last run had another folder by default. Raises OSError."""
    file = LibrariesFile(folder, instance, gid)
    for former in formers:
        old = LibrariesFile(former, instance, gid)
        # Anybody can make a folder in /tmp.
        if former != folder and file.version() is None and old.version() is not None and former.lstat().st_uid == os.geteuid():
            file.write(old.read())
            old.remove()
