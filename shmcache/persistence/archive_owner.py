"""Which instance may write to an archive (docs/internals/data-lifecycle.md). Reading it gives no right.

The owner puts a heartbeat into `owners/` while it runs. Each has the next number and deletes the earlier
ones, so no object is ever rewritten, and of two instances that take the archive at once only one succeeds.
"""

import contextlib
import json
import threading
import time
from collections.abc import Callable
from enum import Enum, auto
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from ..errors import ArchiveError
from ..limits import ARCHIVE_OWNER_MISSES_MAX, ARCHIVE_RIVAL_SILENCE_S
from .archive import Archive, NoSuchObject
from .archive_layout import HistoryEnd, history_url, last_begun
from .files import OS_FILES
from .lifecycle.markers import Standing, archive_standing, note_archive_standing

FOLDER: Final = "owners"
FORMER_NAME: Final = "owner"
"""The one object that release 0.3 rewrites."""
_LISTINGS: Final = 3
_EARLIER_RENEWALS: Final = 3
"""By default, a busy instance uploads a segment in the time of so many renewals."""


class Owner(NamedTuple):
    instance: str
    run: int
    """The random id of its data in shared memory, which only a warm restart keeps."""
    seen_ms: int
    every_ms: int
    """Between heartbeats. 0: it has stopped gracefully."""


class Right(Enum):
    OWNS = auto()
    WAITS = auto()
    """The owner may be dead."""
    REFUSED = auto()


def right_of(own: Owner, standing: Standing, owner: Owner, continues: Callable[[], bool]) -> Right:
    """`own.seen_ms` is the present. `continues`: whether the own files continue the archive's end."""
    if own.instance != owner.instance:
        is_renamed = standing is Standing.NONE and not owner.every_ms and continues()
        return Right.OWNS if is_renamed else Right.REFUSED
    if own.run == owner.run:
        return Right.OWNS
    silent_ms = own.seen_ms - owner.seen_ms
    if standing is Standing.RIVAL and silent_ms < ARCHIVE_RIVAL_SILENCE_S * 1000:
        return Right.REFUSED
    is_dead = not owner.every_ms or silent_ms > ARCHIVE_OWNER_MISSES_MAX * owner.every_ms
    return Right.OWNS if is_dead else Right.WAITS


class Heartbeats(NamedTuple):
    numbers: list[int]
    owner: Owner | None
    """Of the newest one, or of release 0.3 if that is newer. None also if it is corrupt."""


class Ownership:
    """For two threads, so that a long upload delays no heartbeat. Methods raise ShmcacheError, OSError."""

    def __init__(self, folder: Path, instance: str, run: int, every_s: float) -> None:
        self._folder, self._instance, self._run = folder, instance, run
        self._every_ms, self._renewed_ms = int(every_s * 1000), 0
        self._lock = threading.RLock()
        self._root: Archive | None = None
        """While it is the owner."""
        self._found = Heartbeats([], None)
        self._first_seen: Owner | None = None
        self._standing = archive_standing(folder)
        self.has_seen_owner = self._standing is Standing.RIVAL
        """If the archive has none now, an operator has deleted it."""

    @property
    def is_held(self) -> bool:
        return self._root is not None

    def _own(self) -> Owner:
        return Owner(self._instance, self._run, time.time_ns() // 10**6, self._every_ms)

    def judge(self, root: Archive) -> Right:
        """Raises ArchiveError instead of REFUSED."""

        @cache
        def end() -> HistoryEnd:
            return HistoryEnd(Archive(history_url(root.url, last_begun(root)), retries=1, create=True))

        with self._lock:
            found = self._found = read_heartbeats(root)
            self.has_seen_owner |= found.owner is not None
            if (owner := found.owner or self._presumed_owner(end)) is None:
                return Right.OWNS
            self._first_seen = self._first_seen or owner
            if owner.run != self._run:
                self._root = None
                # An owner that shows a sign of life has run at the same time as this instance.
                if owner != self._first_seen and not self._is_copy_of(owner.instance):
                    self._standing = Standing.RIVAL
            right = right_of(self._own(), self._standing, owner, lambda: end().is_continued_by(self._folder))
            if right is Right.REFUSED and found.owner and not self._is_copy_of(owner.instance):
                self._note_standing(Standing.RIVAL)
        if right is not Right.REFUSED:
            return right
        remedy = f"delete {root.url}/{f'{FOLDER}/' if found.numbers else FORMER_NAME}"
        if found.owner is None or self._is_copy_of(owner.instance):
            remedy = "restart this one with its name"
        raise ArchiveError(
            f"{root.url} belongs to other data, of an instance named {owner.instance!r}, so nothing is "
            f"uploaded: give each instance its own --archive. If that instance has gone for good, {remedy}"
        )

    def _is_copy_of(self, instance: str) -> bool:
        """Whether this is a staging instance, which has restored the archive under another name."""
        return self._standing is Standing.FETCHED and instance != self._instance

    def _presumed_owner(self, end: Callable[[], HistoryEnd]) -> Owner | None:
        """Releases before 0.3 send no heartbeats, so only their uploads show that they are alive."""
        if (
            self.is_held
            or not (name := end().instance)
            or (self.has_seen_owner and not self._is_copy_of(name))
        ):
            return None
        is_upgraded = self._standing is Standing.NONE and end().is_continued_by(self._folder)
        every_ms = 0 if is_upgraded else self._every_ms * _EARLIER_RENEWALS
        return Owner(name, end().lineage, end().written_ms, every_ms)

    def _note_standing(self, standing: Standing) -> None:
        self._standing = standing
        if standing is not archive_standing(self._folder):
            # A full disk must not stop the uploads.
            with contextlib.suppress(OSError):
                note_archive_standing(OS_FILES, self._folder, standing)

    def take(self, root: Archive) -> None:
        """After `judge`. It writes only if the last heartbeat is no longer recent."""
        with self._lock:
            own, (numbers, owner) = self._own(), self._found
            if self.is_held and abs(own.seen_ms - self._renewed_ms) < self._every_ms // 2:
                return
            number = max(numbers, default=0) + 1
            if not root.create(_name(number), json.dumps(own._asdict()).encode()):
                self.judge(root)
                raise ArchiveError(f"another instance has just taken {root.url}")
            self._found, self._root, self._renewed_ms = Heartbeats([number], own), root, own.seen_ms
            self._first_seen = own
            self._note_standing(Standing.NONE)
            for name in [*map(_name, numbers), *([FORMER_NAME] if owner and not owner.run else [])]:
                root.delete(name)

    def renew(self) -> None:
        with self._lock:
            if (root := self._root) is not None and self.judge(root) is Right.OWNS and self.is_held:
                self.take(root)

    def leave(self) -> None:
        """At a graceful stop, so that a replacement need not wait."""
        self._every_ms = 0
        self.renew()


def _name(number: int) -> str:
    return f"{FOLDER}/{number:013d}"


def read_heartbeats(root: Archive) -> Heartbeats:
    """The owner may replace its heartbeat during a listing, which then shows a deleted one, or none."""
    for _ in range(_LISTINGS):
        names = (name.removeprefix(f"{FOLDER}/") for name in root.list(FOLDER))
        numbers = sorted(int(name) for name in names if name.isdecimal())
        if newest := _read(root, _name(numbers[-1])) if numbers else None:
            break
    owners = [owner for owner in (newest, _read(root, FORMER_NAME)) if owner]
    return Heartbeats(numbers, max(owners, key=lambda owner: owner.seen_ms, default=None))


def _read(root: Archive, name: str) -> Owner | None:
    with contextlib.suppress(NoSuchObject, ValueError, TypeError, KeyError):
        found = {"run": 0} | json.loads(root.read(name))
        return Owner(str(found["instance"]), *(int(found[field]) for field in Owner._fields[1:]))
    return None
