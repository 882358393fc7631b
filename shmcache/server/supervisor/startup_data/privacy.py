"""Whether only this user can have written an instance's data: the private mark, and its twin in the data folder."""

import contextlib
import hashlib
import os
from pathlib import Path

from .... import _engine
from ....config import Config
from ....errors import InstanceNotFound
from ....persistence.aside.sets import list_sets
from ....persistence.files import OS_FILES
from ....persistence.lifecycle import markers
from ....persistence.lifecycle.start import Start
from ....persistence.segments import segment_numbers
from ....persistence.snapshots import snapshot_numbers
from ....protocol.shm.names import private_name
from ....protocol.shm.private_mark import CLEARED, SET, is_users_alone
from ....protocol.shm.regions import create_region, opened, remove_region
from ..plan import needs_relay
from ..regions import SHM


def lets_others_write(config: Config) -> bool:
    ways = (config.instance.group, config.network.listen, config.resp.resp, config.resp.resp_tls, config.persistence.restore)
    return any(ways) or needs_relay(config)


def _digest(instance: str) -> bytes:
    """It changes with each new worker, so it shows that a release without marks has served the regions."""
    found = []
    for path in sorted(SHM.glob(f"shmcache.{instance}.*.data")):
        with contextlib.suppress(OSError, InstanceNotFound, _engine.EngineError), opened(f"/{path.name}") as fd:
            status = os.fstat(fd)
            found.append((status.st_ino, is_users_alone(status), _engine.region_info(fd)["generation"]))
    return hashlib.sha256(repr(found).encode()).digest()


def is_marked(instance: str) -> bool:
    """Whether the regions that an earlier run left are private."""
    with contextlib.suppress(OSError, InstanceNotFound), opened(private_name(instance)) as fd:
        return is_users_alone(os.fstat(fd)) and os.pread(fd, 64, 0) == SET + _digest(instance)
    return False


def _is_guarded(folder: Path) -> bool:
    found = [path.stat() for path in (folder, *folder.glob("*/")) if path.name != "lost+found"]
    return all(status.st_uid == os.geteuid() and not status.st_mode & 0o022 for status in found)


class Privacy:
    """Of one run. It is made before the data are touched."""

    def __init__(self, config: Config) -> None:
        self._instance = config.instance.name
        self._fd = -1
        self._folder: Path | None = None
        self.is_private = not lets_others_write(config)
        self._has_private_regions = self.is_private and is_marked(self._instance)
        if not self._has_private_regions:
            with contextlib.suppress(FileNotFoundError, PermissionError, InstanceNotFound):
                remove_region(private_name(self._instance))

    def take_folder(self, folder: Path) -> None:
        """A data folder is private if only private instances have used it since it was empty. Raises OSError."""
        self._folder = folder
        if not self.is_private or not _is_guarded(folder):
            self._clear_folder()
        elif not snapshot_numbers(folder) and not segment_numbers(folder) and not list_sets(folder):
            markers.note_private(folder)

    def begin(self, found: Start) -> None:
        """Set the mark if the data of this start allow it. No worker runs yet. Raises OSError."""
        if found.warm:
            self.is_private &= self._has_private_regions
        elif found.restore is not None:
            self.is_private &= self._folder is not None and markers.is_private(self._folder)
        if self.is_private:
            with contextlib.suppress(PermissionError):
                self._fd = create_region(private_name(self._instance))
                os.pwrite(self._fd, SET, 0)
        else:
            self.clear()

    def note_workers(self) -> None:
        if self._fd >= 0:
            os.pwrite(self._fd, _digest(self._instance), len(SET))

    def clear(self) -> None:
        """Others can write from now on. Raises OSError."""
        self.is_private = False
        self.clear_mark()
        self._clear_folder()

    def clear_mark(self) -> None:
        if self._fd >= 0:
            os.pwrite(self._fd, CLEARED, 0)

    def _clear_folder(self) -> None:
        if self._folder is not None:
            markers.forget_private(OS_FILES, self._folder)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
