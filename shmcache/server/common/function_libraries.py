"""The libraries of functions of an instance: one file beside its sockets, in which all its processes look.

Shard 0 changes it through its log (engine/shm/src/log/libraries.rs). A start may write it first, from the files of earlier releases.
"""

import hashlib
from pathlib import Path
from typing import Final

import msgpack

from ...protocol.files import replacing
from ...protocol.shm.names import libraries_name

NONE: Final[bytes] = msgpack.packb([])
"""What stands for no libraries."""
Version = tuple[int, ...]


def texts_of(data: bytes) -> list[bytes]:
    texts: list[bytes] = msgpack.unpackb(data)
    return texts


class LibrariesFile:
    """`version` tells whether it is another one than before: None if there is none."""

    def __init__(self, folder: Path | str, instance: str, gid: int) -> None:
        self.path = Path(folder, f"{instance}.functions")
        self.spare = Path(f"/dev/shm{libraries_name(instance)}")
        self.paths, self._gid = (self.path, self.spare), gid

    def version(self) -> Version | None:
        try:
            status = self.path.stat()
        except OSError:
            return None
        return status.st_ino, status.st_mtime_ns, status.st_size

    def is_changing(self) -> bool:
        """Whether shard 0 has begun a change, and has neither published nor discarded it."""
        return Path(f"{self.path}.pending").exists()

    def read(self) -> bytes:
        """`NONE` if there is no file. Raises OSError."""
        try:
            return self.path.read_bytes()
        except FileNotFoundError:
            return NONE

    def write(self, data: bytes) -> None:
        """Raises OSError."""
        with replacing(self.path, self._gid) as file:
            file.write(data)

    def remove(self) -> None:
        self.path.unlink(missing_ok=True)


class Watched:
    """The file as one process has seen it last."""

    def __init__(self, file: LibrariesFile) -> None:
        self.file, self.paths = file, file.paths
        self._seen: Version | None = ()
        self.digest = ""

    def look(self) -> None:
        """Bring `digest` up to date. Raises OSError."""
        if (version := self.file.version()) != self._seen:
            self.digest, self._seen = digest_of(self.file.read()), version


def digest_of(data: bytes) -> str:
    """By which two instances see that they have the same libraries."""
    return hashlib.blake2b(data, digest_size=16).hexdigest()
