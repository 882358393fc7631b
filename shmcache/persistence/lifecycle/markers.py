"""The only reader and writer of a data directory's marker files (docs/internals/data-lifecycle.md).

The directory and its data in /dev/shm share a token, which changes at every start and stop. A copy of
the directory has an older token, and `shmcache snapshot restore` puts a word in its place.
"""

import contextlib
import os
import re
import secrets
import zlib
from enum import Enum
from pathlib import Path
from typing import Final

from ...protocol.shm.persistence import PersistenceRegion, Word
from ...protocol.shm.replication import BODY_BYTES
from ...protocol.shm.tokens import TOKEN_FILE, token_text
from ...protocol.shm.tokens import token_of as token_of
from ...protocol.shm.tokens import tokens_of as tokens_of
from ..files import Files, replace_durably
from ..segments import segment_numbers, segment_path
from ..snapshots import MANIFEST, Manifest, snapshot_folder, snapshot_numbers

FILE: Final = TOKEN_FILE
SLOTS_FILE: Final = "slots"
"""Of a cluster node: the replica set that wrote the data, and the latest slot owners."""
RESTORING_FILE: Final = "restoring"
_RESTORED: Final = "restored"
_REWOUND_FILE: Final = "rewound"
_UPSTREAM_FILE: Final = "upstream"
_EPOCH_FILE: Final = "epoch"
_ANCESTRY_FILE: Final = "ancestry"
_RECOVERING_FILE: Final = "recovering"
_SCHEDULE_FILE: Final = "schedule"
_UNSAVED_FILE: Final = "unsaved"
_PRIVATE_FILE: Final = "private"
_STANDING_FILE: Final = "standing"
KEPT_ASIDE: Final = (_EPOCH_FILE, SLOTS_FILE, _RECOVERING_FILE)
"""`private` is not among them: an instance that loads a set must not trust unsigned pickles."""
_UNKNOWN: Final = "the cause could not be recorded, probably because the disk was full"
_HEAD_BYTES: Final = 4096


class Standing(Enum):
    """Why a data directory that does not own its archive is known not to be the owner's."""

    NONE = ""
    FETCHED = "fetched"
    """It was restored from the archive."""
    RIVAL = "rival"
    """Its instance has run at the same time as the owner, or was refused for another reason."""


def archive_standing(folder: Path) -> Standing:
    with contextlib.suppress(OSError, ValueError):
        return Standing((folder / _STANDING_FILE).read_text("ascii"))
    return Standing.NONE


def note_archive_standing(files: Files, folder: Path, standing: Standing) -> None:
    """Raises OSError."""
    if standing is Standing.NONE:
        files.unlink(folder / _STANDING_FILE)
        files.sync_folder(folder)
    else:
        replace_durably(files, folder / _STANDING_FILE, standing.value.encode())


def is_restored(folder: Path) -> bool:
    """Whether an operator has restored an earlier state, and no start has read it yet."""
    return token_of(folder) == _RESTORED


def say_restored(files: Files, folder: Path) -> None:
    """What is in /dev/shm is not the folder's any more. Raises OSError."""
    if (folder / _ANCESTRY_FILE).exists() and not read_ancestry(folder):
        # Only the token shows that it is outdated.
        forget_ancestry(files, folder)
    replace_durably(files, folder / FILE, _RESTORED.encode())


def begin_restore(files: Files, folder: Path, snapshot: int, first_segment: int, aside: str) -> None:
    """Keep the plan of a `snapshot restore`, whose steps remove the manifests behind it. Raises OSError."""
    replace_durably(files, folder / RESTORING_FILE, f"{snapshot} {first_segment} {aside}".encode())


def unfinished_restore(folder: Path, snapshot: int) -> tuple[int, str] | None:
    """The first segment and the set of an interrupted restore of this snapshot. A start voids them."""
    with contextlib.suppress(FileNotFoundError):
        text = (folder / RESTORING_FILE).read_text("ascii", "replace")
        if is_restored(folder) and (found := re.fullmatch(rf"{snapshot} (\d+) ([\w-]+)", text)):
            return int(found[1]), found[2]
    return None


def end_restore(files: Files, folder: Path) -> None:
    """Raises OSError."""
    if (folder / RESTORING_FILE).exists():
        files.unlink(folder / RESTORING_FILE)


def note_rewind(files: Files, folder: Path, unix_ms: int) -> None:
    """From now on, the data count as at least that new, as in an election. Raises OSError."""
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
        return int(history, 16) if token == token_of(folder) else 0
    return 0


def note_upstream(files: Files, folder: Path, history: int) -> None:
    """Does nothing for 0. Raises OSError."""
    if history:
        replace_durably(files, folder / _UPSTREAM_FILE, f"{history:016x} {token_of(folder)}".encode())


def forget_upstream(files: Files, folder: Path) -> None:
    """Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        files.unlink(folder / _UPSTREAM_FILE)
    files.sync_folder(folder)


def newest_files(folder: Path) -> int:
    """A checksum of the newest manifest and segment header, which have random ids; 0: unreadable."""
    paths = [snapshot_folder(folder, number) / MANIFEST for number in snapshot_numbers(folder)[-1:]]
    checksum = 0
    try:
        for path in paths + [segment_path(folder, number) for number in segment_numbers(folder)[-1:]]:
            with path.open("rb") as file:
                checksum = zlib.crc32(file.read(_HEAD_BYTES), checksum)
    except OSError:
        return 0
    return 1 + checksum


def adopt_token(files: Files, folder: Path) -> int:
    """The directory's token; 0: none. Anything else in its place is removed. Raises OSError."""
    if re.fullmatch("([0-7][0-9a-f]{15})?", found := token_of(folder)):
        return int(found or "0", 16)
    end_restore(files, folder)
    files.unlink(folder / FILE)
    return 0


def join(files: Files, folder: Path, region: PersistenceRegion) -> None:
    """From now on they belong together. Raises OSError: then they share the folder's old token, or none."""
    # These steps need no disk space. Without them, a cold start on a full disk would disown its own data.
    upstream = upstream_of(folder)
    region.store(Word.TOKEN, adopt_token(files, folder))
    token = secrets.randbits(61) << 2 | 2
    region.store(Word.NEXT_TOKEN, token)
    replace_durably(files, folder / FILE, token_text(token).encode())
    region.store(Word.TOKEN, token)
    note_upstream(files, folder, upstream)


def note_recovery(files: Files, folder: Path, until_ms: int) -> None:
    """Until the next snapshot, a start from disk repeats this recovery. Raises OSError."""
    replace_durably(
        files, folder / _RECOVERING_FILE, b"%d %d" % (until_ms, max(snapshot_numbers(folder), default=0))
    )


def unfinished_recovery_ms(folder: Path) -> int:
    """0 if there is none."""
    with contextlib.suppress(FileNotFoundError, ValueError):
        until_ms, newest = map(int, (folder / _RECOVERING_FILE).read_bytes().split())
        return until_ms if newest >= max(snapshot_numbers(folder), default=0) else 0
    return 0


def forget_recovery(files: Files, folder: Path) -> None:
    """Raises OSError."""
    if (folder / _RECOVERING_FILE).exists():
        files.unlink(folder / _RECOVERING_FILE)


def read_ancestry(folder: Path) -> bytes:
    """Empty also if an earlier release has run since it was written. Only those draw odd tokens."""
    with contextlib.suppress(OSError), (folder / _ANCESTRY_FILE).open("rb") as file:
        return b"" if re.fullmatch("[0-9a-f]+[13579bdf]", token_of(folder)) else file.read(BODY_BYTES)
    return b""


def save_ancestry(files: Files, folder: Path, data: bytes) -> None:
    """Raises OSError."""
    replace_durably(files, folder / _ANCESTRY_FILE, data)


def forget_ancestry(files: Files, folder: Path) -> None:
    with contextlib.suppress(OSError):
        files.unlink(folder / _ANCESTRY_FILE)
        files.sync_folder(folder)


def save_epoch(files: Files, folder: Path, epoch: int) -> None:
    """Replicas would refuse a promoted primary that returns with an older epoch. Raises OSError."""
    replace_durably(files, folder / _EPOCH_FILE, b"%d" % epoch)


def saved_epoch(folder: Path, snapshot: Manifest | None) -> int:
    """1 if the instance was never promoted. Archives and earlier releases have it only in snapshots."""
    epoch = 1
    if snapshot is not None and snapshot.replication.get("role") == "primary":
        epoch = int(snapshot.replication["epoch"])
    with contextlib.suppress(FileNotFoundError, ValueError):
        epoch = max(epoch, int((folder / _EPOCH_FILE).read_bytes()))
    return epoch


def note_schedule(folder: Path, backup: int, since_ms: int, writes: int) -> None:
    """In place and without a sync, because its loss only delays one backup. Raises OSError."""
    with open(os.open(folder / _SCHEDULE_FILE, os.O_WRONLY | os.O_CREAT, 0o600), "wb", 0) as file:
        file.write(b"%20d %20d %20d\n" % (backup, since_ms, writes))


def read_schedule(folder: Path) -> tuple[int, int, int]:
    """Raises OSError, ValueError."""
    backup, since_ms, writes = map(int, (folder / _SCHEDULE_FILE).read_bytes()[:64].split())
    return backup, since_ms, writes


def note_unsaved(files: Files, folder: Path, cause: str) -> None:
    path = folder / _UNSAVED_FILE
    # A full disk usually still takes the name of an empty file, which is enough to warn the next start.
    with contextlib.suppress(OSError):
        path.unlink(missing_ok=True)
        with contextlib.closing(files.create(path)) as file:
            files.sync_folder(path.parent)
            file.write(cause.encode())
            file.sync()


def unsaved_cause(folder: Path) -> str:
    """Why the last stop left writes off the disk; empty if it did not."""
    try:
        return (folder / _UNSAVED_FILE).read_text("utf-8", "replace") or _UNKNOWN
    except FileNotFoundError:
        return ""


def forget_unsaved(folder: Path) -> None:
    """Called once a start has reported the note."""
    with contextlib.suppress(OSError):
        (folder / _UNSAVED_FILE).unlink()


def is_private(folder: Path) -> bool:
    return (folder / _PRIVATE_FILE).exists()


def note_private(folder: Path) -> None:
    with contextlib.suppress(OSError):
        (folder / _PRIVATE_FILE).touch(0o600)


def forget_private(files: Files, folder: Path) -> None:
    """Raises OSError."""
    if is_private(folder):
        files.unlink(folder / _PRIVATE_FILE)
        files.sync_folder(folder)


def read_slots_file(folder: Path) -> tuple[bytes, int] | None:
    """Its content, and when it was written, in Unix ms. Raises OSError."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, IsADirectoryError):
        with (folder / SLOTS_FILE).open("rb") as file:
            return file.read(), os.fstat(file.fileno()).st_mtime_ns // 1_000_000
    return None


def slots_changed_ns(folder: Path) -> int:
    """Raises OSError."""
    return (folder / SLOTS_FILE).stat().st_mtime_ns


def write_slots_file(files: Files, folder: Path, data: bytes) -> None:
    """Raises OSError."""
    replace_durably(files, folder / SLOTS_FILE, data)
