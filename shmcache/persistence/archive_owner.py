"""Which data directory may write to an archive (docs/internals/data-lifecycle.md).

The object `owner` names it, and its keeper renews that while it runs. Reading an archive gives no right.
"""

import contextlib
import json
import threading
import time
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple

from ..errors import ArchiveError
from ..limits import ARCHIVE_OWNER_MISSES_MAX, ARCHIVE_RIVAL_SILENCE_S
from . import birth, snapshots
from .archive import Archive, NoSuchObject
from .archive_layout import HistoryEnd, history_url, last_begun

NAME: Final = "owner"
_SKEW_MS: Final = 2_000
_EARLIER_RENEWALS: Final = 3
"""By default, a busy instance uploads a segment in the time of so many renewals."""


class Owner(NamedTuple):
    instance: str
    directory: int
    """Its birth in Unix ns, or else its inode."""
    seen_ms: int
    every_ms: int
    """Between renewals. 0: it has stopped."""


class Right(Enum):
    OWNS = auto()
    INHERITS = auto()
    """It replaces a dead owner, and so begins a new history."""
    WAITS = auto()
    """The owner may be dead."""
    REFUSED = auto()


def right_of(own: Owner, born_ms: int, owner: Owner) -> Right:
    """`own.seen_ms` is the present. A directory that has existed beside the owner is another deployment's."""
    if own.directory == owner.directory:
        return Right.OWNS
    if own.instance != owner.instance:
        return Right.REFUSED
    silent_ms = own.seen_ms - owner.seen_ms
    is_dead = not owner.every_ms or silent_ms > ARCHIVE_OWNER_MISSES_MAX * owner.every_ms
    if owner.seen_ms > born_ms + _SKEW_MS and silent_ms < ARCHIVE_RIVAL_SILENCE_S * 1000:
        return Right.REFUSED
    return Right.INHERITS if is_dead else Right.WAITS


class Ownership:
    """For two threads, so that a long upload delays no renewal. Methods raise ShmcacheError, OSError."""

    def __init__(self, folder: Path, instance: str, every_s: float) -> None:
        self._folder, self._instance, self._every_ms = folder, instance, int(every_s * 1000)
        self._started_ms, self._lock = time.time_ns() // 10**6, threading.Lock()
        self._root: Archive | None = None
        """Once it is the owner."""
        self._renewed_ms, self._had_owner = 0, False

    def _own(self) -> tuple[Owner, int]:
        born_ns, now_ms = birth.birth_ns(self._folder), time.time_ns() // 10**6
        directory = born_ns or (self._folder / snapshots.FOLDER).stat().st_ino
        return Owner(self._instance, directory, now_ms, self._every_ms), born_ns // 10**6 or self._started_ms

    def _earlier_owner(self, root: Archive, own: Owner, born_ms: int) -> tuple[Right, str]:
        """An earlier release has written the archive. Only its uploads show that it lives."""
        end = HistoryEnd(Archive(history_url(root.url, last_begun(root)), retries=1, create=True))
        # Only the original directory is older than its files.
        is_original = born_ms <= end.written_ms or not birth.birth_ns(self._folder)
        if not end.instance or (is_original and end.is_continued_by(self._folder)):
            return Right.OWNS, ""
        owner = Owner(end.instance, 0, end.written_ms, self._every_ms * _EARLIER_RENEWALS)
        if self._had_owner:
            # An operator has deleted the object.
            owner = owner._replace(seen_ms=0, every_ms=0)
        # The original directory may have been restored to an earlier state.
        return right_of(own, max(born_ms, self._started_ms), owner), end.instance

    def judge(self, root: Archive) -> Right:
        """Raises ArchiveError instead of REFUSED."""
        (own, born_ms), owner = self._own(), read_owner(root)
        if owner is not None:
            right, name, self._had_owner = right_of(own, born_ms, owner), owner.instance, True
        else:
            right, name = self._earlier_owner(root, own, born_ms)
        if right is Right.REFUSED:
            self._root = None
            raise ArchiveError(
                f"{root.url} belongs to other data, of an instance named {name!r}, so nothing is uploaded: "
                "give each instance its own --archive. If that instance has gone for good, give this one "
                f"its name, and {f'delete {root.url}/{NAME}' if owner else 'restart it'}"
            )
        return right

    def take(self, root: Archive) -> None:
        """After `judge`. It writes only if the last renewal is no longer recent."""
        with self._lock:
            own, _ = self._own()
            if self._root is None or abs(own.seen_ms - self._renewed_ms) >= self._every_ms // 2:
                data = json.dumps(own._asdict()).encode()
                if self._root is None and not root.create(NAME, data) and self.judge(root) is Right.WAITS:
                    raise ArchiveError(f"another instance has just taken {root.url}")
                root.put(NAME, data)
                self._renewed_ms = own.seen_ms
            self._root = root

    def renew(self) -> None:
        if (root := self._root) is not None and self.judge(root) is Right.OWNS:
            self.take(root)

    def leave(self) -> None:
        """At a graceful stop, so that a replacement need not wait."""
        self._every_ms = 0
        self.renew()


def read_owner(root: Archive) -> Owner | None:
    """None also if the object is corrupt."""
    with contextlib.suppress(NoSuchObject, ValueError, TypeError, KeyError):
        found = json.loads(root.read(NAME))
        return Owner(str(found["instance"]), *(int(found[name]) for name in Owner._fields[1:]))
    return None
