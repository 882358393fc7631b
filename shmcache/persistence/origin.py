"""Which data folder the data in /dev/shm belong to: both have the same token, drawn anew at every start and stop.

A folder that was brought back from a copy has an older token, one of other data another one or none, and `shmcache snapshot restore` puts a word in its place.
"""

import contextlib
import re
import secrets
import zlib
from pathlib import Path
from typing import Final

from ..protocol.shm.persistence import PersistenceRegion, Word
from .files import Files, replace_durably
from .segments import segment_numbers, segment_path
from .snapshots import MANIFEST, snapshot_folder, snapshot_numbers

FILE: Final = "memory"
SLOTS_FILE: Final = "slots"
"""Of a cluster node: the replica set that wrote the data, and the latest slot owners."""
_RESTORED: Final = "restored"
_REWOUND_FILE: Final = "rewound"
_UPSTREAM_FILE: Final = "upstream"
_HEAD_BYTES: Final = 4096


def is_restored(folder: Path) -> bool:
    """Whether somebody went back to an earlier state, and no start has read it yet."""
    return _read(folder) == _RESTORED


def say_restored(files: Files, folder: Path) -> None:
    """What is in /dev/shm is not the folder's any more. Raises OSError."""
    replace_durably(files, folder / FILE, _RESTORED.encode())


def note_rewind(files: Files, folder: Path, unix_ms: int) -> None:
    """From now on, a node's data count as at least that new when its set chooses a primary. Raises OSError."""
    replace_durably(files, folder / _REWOUND_FILE, b"%d" % unix_ms)


def last_rewind_ms(folder: Path) -> int:
    """0 if there was none."""
    with contextlib.suppress(FileNotFoundError, ValueError):
        return int((folder / _REWOUND_FILE).read_bytes())
    return 0


def upstream_of(folder: Path) -> int:
    """The history that has all writes of a replica's files; 0: unknown.

    It counts only with the current token, so a restore or a start of an earlier release voids it.
    """
    with contextlib.suppress(OSError, ValueError):
        history, _, token = (folder / _UPSTREAM_FILE).read_text("ascii").partition(" ")
        return int(history, 16) if token == _read(folder) else 0
    return 0


def note_upstream(files: Files, folder: Path, history: int) -> None:
    """Does nothing for 0. Raises OSError."""
    if history:
        replace_durably(files, folder / _UPSTREAM_FILE, f"{history:016x} {_read(folder)}".encode())


def forget_upstream(files: Files, folder: Path) -> None:
    """Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        files.unlink(folder / _UPSTREAM_FILE)
    files.sync_folder(folder)


def is_of(region: PersistenceRegion, folder: Path) -> bool:
    """Whether the data that this region belongs to are the folder's. Raises OSError."""
    found = _read(folder)
    # A start that ended between file and region has left the new token in the file.
    return found in [_text(region.word(word)) for word in (Word.TOKEN, Word.NEXT_TOKEN)]


def newest_files(folder: Path) -> int:
    """A checksum of the newest manifest and segment header, which have random ids. 0 if they cannot be read."""
    paths = [snapshot_folder(folder, number) / MANIFEST for number in snapshot_numbers(folder)[-1:]]
    checksum = 0
    try:
        for path in paths + [segment_path(folder, number) for number in segment_numbers(folder)[-1:]]:
            with path.open("rb") as file:
                checksum = zlib.crc32(file.read(_HEAD_BYTES), checksum)
    except OSError:
        return 0
    return 1 + checksum


def join(files: Files, folder: Path, region: PersistenceRegion) -> None:
    """From now on they belong together. Raises OSError: then they share the folder's old token, or none."""
    # These steps need no disk space. Without them, a cold start on a full disk would disown its own data.
    found, upstream = _read(folder), upstream_of(folder)
    if found and not re.fullmatch("[0-7][0-9a-f]{15}", found):
        files.unlink(folder / FILE)
        found = ""
    region.store(Word.TOKEN, int(found or "0", 16))
    token = secrets.randbits(63) | 1
    region.store(Word.NEXT_TOKEN, token)
    replace_durably(files, folder / FILE, _text(token).encode())
    region.store(Word.TOKEN, token)
    note_upstream(files, folder, upstream)


def _text(token: int) -> str:
    """Earlier releases know no tokens: neither the region nor the folder has one."""
    return f"{token:016x}" if token else ""


def _read(folder: Path) -> str:
    with contextlib.suppress(FileNotFoundError):
        return (folder / FILE).read_text("ascii", "replace").strip()
    return ""
