"""Small file systems of a test's own: a tmpfs that it can fill, or ext4 on a loop device."""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.owners import is_alive, own_mark, root_or_skip
from tests.support.programs import program_or_skip, skip_for_lack

_NAME = "shmc-disk-"
_CHUNK_BYTES = 65_536
_COMMAND_S_MAX = 20.0


class SmallDisk:
    """`folder` is its root."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._filler = folder / "filler"

    @property
    def free_bytes(self) -> int:
        found = os.statvfs(self.folder)
        return found.f_bavail * found.f_frsize

    def fill(self, leave_bytes: int = 0) -> None:
        """Take all space but `leave_bytes` and less than a page."""
        assert os.path.ismount(self.folder), "the small disk is gone: this would fill the machine's own"
        page_bytes = os.statvfs(self.folder).f_frsize
        with self._filler.open("ab", buffering=0) as file:
            while (size := min(_CHUNK_BYTES, self.free_bytes - leave_bytes) // page_bytes * page_bytes) > 0:
                file.write(bytes(size))

    def free(self) -> None:
        """Give back what `fill` has taken."""
        self._filler.unlink(missing_ok=True)


def small_disk(size_bytes: int = 4 << 20) -> contextlib.AbstractContextManager[SmallDisk]:
    return _mounted("tmpfs", f"size={size_bytes},mode=0700", "tmpfs")


def new_ext4_image(path: Path) -> Path:
    path.write_bytes(b"")
    _run(program_or_skip("mkfs.ext4"), "-q", "-E", "lazy_itable_init=0", str(path), "16M")
    return path


def ext4_disk(image: Path) -> contextlib.AbstractContextManager[SmallDisk]:
    """No timer commits the journal during a test, so an idle disk's image can be copied."""
    if not os.access("/dev/loop-control", os.W_OK):
        skip_for_lack("root and loop devices, for an ext4 file system")
    return _mounted("ext4", "loop,commit=600", str(image))


@contextlib.contextmanager
def _mounted(kind: str, options: str, source: str) -> Iterator[SmallDisk]:
    """Mounted; unmounted at the end even if files are still open there."""
    root_or_skip("file systems of a test's own")
    mount = program_or_skip("mount")
    sweep()
    with tempfile.TemporaryDirectory(prefix=f"{_NAME}{own_mark()}-") as folder:
        _run(mount, "-t", kind, "-o", options, source, folder)
        try:
            yield SmallDisk(Path(folder))
        finally:
            _unmount(folder)


def sweep() -> list[str]:
    """Unmount and remove what a killed test left; returns the folders."""
    left = []
    for line in Path("/proc/self/mounts").read_text().splitlines():
        folder = line.split()[1]
        name = Path(folder).name
        if name.startswith(_NAME) and not is_alive(name.removeprefix(_NAME).partition("-")[0]):
            _unmount(folder)
            with contextlib.suppress(OSError):
                Path(folder).rmdir()
            left.append(folder)
    return left


def _unmount(folder: str) -> None:
    # Lazy: what a process still has open must not keep the folder from going.
    _run(program_or_skip("umount"), "--lazy", folder)


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=_COMMAND_S_MAX)
    if done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")
