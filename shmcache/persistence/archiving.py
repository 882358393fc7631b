"""Copies finished snapshots and ended log segments to the archive, in a thread of the keeper.

What is there already is not sent again, so that a killed keeper's successor goes on: an object of the same size that begins with the same bytes (every file
begins with a random id) is the same file, as stores show no object before all of it is there. An object of other data is never overwritten: who sends a
segment or a snapshot claims it before, by an object that can be made only once, and then looks whether it is there already.
The segment that a snapshot begins with goes before its manifest: what the archive shows can be restored at any time.
"""

import contextlib
import hashlib
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..errors import ArchiveError, ConfigError, DamagedFile
from ..limits import (
    ARCHIVE_CLAIM_S,
    ARCHIVE_LISTED_OBJECTS,
    ARCHIVE_OWNER_RENEW_S,
    ARCHIVE_RETRY_S,
    ARCHIVE_RETRY_S_MAX,
)
from .archive import Archive, NoSuchObject
from .archive_layout import (
    HEADER_BYTES,
    HistoryEnd,
    archived_manifest,
    history_at,
    history_url,
    last_begun,
    last_complete,
    mark_complete,
    numbers_in,
    segment_name,
    snapshot_name,
)
from .archive_owner import Ownership, Right
from .archived_slots import outdated_slots, send_slots
from .files import file_crc32, held_open
from .libraries import changes_among, logged_changes
from .lifecycle.markers import SLOTS_FILE, read_slots_file
from .retention import Policy, Stored, plan_retention
from .segments import segment_path
from .snapshots import MANIFEST, Manifest, read_manifest, snapshot_folder, snapshot_numbers


@dataclass(frozen=True, slots=True)
class Wanted:
    """What the archive is to have, in order."""

    segments: tuple[int, ...] = ()
    """Ended ones."""
    snapshots: tuple[int, ...] = ()
    """Finished ones."""
    has_keys: bool = True
    """Whether these files restore any. A new history replaces the newest backup only if so."""
    is_timed: bool = False
    """Whether backups are scheduled."""


class Archiver:
    """The thread, and what it has done. Its errors are in `status`; they stop nothing else."""

    def __init__(
        self, folder: Path, url: str, *, keep: int, verify: bool, log: Any, instance: str = "", prepare: Callable[[], None] = lambda: None,
        check_s: float | None = None, run: int = 0,
    ) -> None:
        """`keep`: snapshots; `verify`: read everything back; `prepare` is called first, in the thread; `check_s`: between listings; `run`: as in `Owner`."""
        self._check_s, self._listed_at = check_s, 0.0
        self._folder, self._url, self._keep, self._verify, self._log, self._prepare = folder, url, keep, verify, log, prepare
        self._instance, self._started_ms = instance, time.time_ns() // 1_000_000
        self._history: int | None = None
        self._archive: Archive | None = None
        """Of that history."""
        self._offered_at: float | None = None
        self._taken_at: float | None = None
        """Of the oldest offer that the thread has not taken, and of the oldest that it has not finished."""
        self._there: dict[str, int] = {}
        self._claims: dict[Path, bytes] = {}
        """Of unfinished uploads. Retention may rewrite a manifest between two attempts."""
        self._segments: set[int] = set()
        self._snapshots: dict[int, Manifest] = {}
        """Archived, or known to be."""
        self._orphans: set[int] = set()
        """Segments after a gap, which are not uploaded."""
        self._retired: dict[str, None] = {}
        """Objects that are still to be deleted, in this order."""
        self._wanted, self._is_new, self._stopping = Wanted(), False, False
        self._condition = threading.Condition()
        self.is_superseding = False
        """It uploads a new history, and a restore would still read the previous one."""
        self._working = False
        self._doing = self._delay = ""
        self.uploaded = self.uploaded_bytes = self.skipped = self.failures = self.last_ms = 0
        self.last_error = ""
        self._every_s = min(check_s or ARCHIVE_OWNER_RENEW_S, ARCHIVE_OWNER_RENEW_S)
        self._ownership, self._has_ended = Ownership(folder, instance, run or secrets.randbits(63), self._every_s), threading.Event()
        threading.Thread(target=self._renew, name="archive owner", daemon=True).start()
        self._thread = threading.Thread(target=self._run, name="archive", daemon=True)
        self._thread.start()

    # --- for the keeper -----------------------------------------------------------------------------
    def offer(self, wanted: Wanted) -> None:
        """This is what is on disk now."""
        with self._condition:
            self._wanted, self._is_new = wanted, True
            self._offered_at = self._offered_at or time.monotonic()
            self._condition.notify_all()

    def has_segment(self, number: int) -> bool:
        """Whether it needs no upload any more."""
        return number in self._segments or number in self._orphans

    def awaits_snapshot(self, number: int) -> bool:
        return number > max(self._snapshots, default=0) and not self.last_error

    def stop(self, patience_s: float) -> None:
        """Let it finish what was offered, for a while."""
        with self._condition:
            self._stopping = True
            self._condition.notify_all()
        self._thread.join(patience_s)

    def status(self) -> dict[str, Any]:
        wanted = self._wanted
        segments = [number for number in wanted.segments if not self.has_segment(number)]
        has_gap = max(self._orphans, default=0) > max((one.first_segment for one in self._snapshots.values()), default=0)
        error = self.last_error or ("segments were removed before their upload; the next snapshot closes the gap" if has_gap else "")
        since = self._taken_at or self._offered_at
        return {
            "url": self._url,
            "history_url": history_url(self._url, self._history or 0),
            "lag_s": round(time.monotonic() - since, 1) if since else 0,
            "is_failing": bool(error),
            "state": "waiting" if self.last_error else "archiving" if self._working or self._is_new else "idle",
            "doing": self._doing,
            "delay": self._delay,
            "snapshot": max(self._snapshots, default=0),
            "segment": max(self._segments, default=0),
            "segments_pending": len(segments),
            "uploaded": self.uploaded,
            "uploaded_bytes": self.uploaded_bytes,
            "skipped": self.skipped,
            "failures": self.failures,
            "last_archived_ms": self.last_ms,
            "last_error": error,
        }

    # --- the thread ---------------------------------------------------------------------------------
    def _renew(self) -> None:
        while not self._has_ended.wait(self._every_s):
            try:
                self._ownership.renew()
            except (ArchiveError, DamagedFile, OSError):
                # The other thread finds the cause, and reports it.
                with self._condition:
                    self._is_new = True
                    self._condition.notify_all()

    def _run(self) -> None:
        self._prepare()
        try:
            self._upload()
            with contextlib.suppress(ArchiveError, DamagedFile, OSError):
                self._has_ended.set()
                self._ownership.leave()
        finally:
            self._has_ended.set()

    def _upload(self) -> None:
        pause = ARCHIVE_RETRY_S
        while True:
            needs_listing = self._may_have_lost_files()
            with self._condition:
                if needs_listing:
                    self._archive, self._is_new = None, True
                if not self._condition.wait_for(lambda: self._is_new or self._stopping, self._check_s):
                    continue
                if not self._is_new:
                    return
                wanted, self._is_new, self._working = self._wanted, False, True
                self._taken_at, self._offered_at = self._taken_at or self._offered_at, None
            try:
                while not self._carry_out(wanted):
                    with self._condition:
                        if self._condition.wait_for(lambda: self._stopping, self._every_s / 4):
                            self._is_new = True
                            return
                if self.last_error:
                    self._log.info("archive uploads work again", url=self._url)
                self.last_error, self._taken_at, pause = "", None, ARCHIVE_RETRY_S
            except Exception as error:
                # Whatever it is, the data are on disk and the instance serves.
                if str(error) != self.last_error:
                    known = isinstance(error, (ArchiveError, ConfigError, DamagedFile, OSError))
                    self._log.warning("archive upload failed; retrying", reason=str(error), exc_info=not known)
                self.last_error = str(error) or type(error).__name__
                self.failures += 1
                # What is there is looked up anew.
                self._archive = None
                with self._condition:
                    self._is_new = True
                    if self._condition.wait_for(lambda: self._stopping, pause):
                        return
                pause = min(2 * pause, ARCHIVE_RETRY_S_MAX)
            finally:
                self._working, self._doing = False, ""

    def _may_have_lost_files(self) -> bool:
        """A replaced volume or a bucket's expiry rule makes no upload fail."""
        if self._archive is None or self._check_s is None or self._stopping:
            return False
        if time.monotonic() < self._listed_at + self._check_s * max(1, len(self._there) / ARCHIVE_LISTED_OBJECTS):
            return False
        self._listed_at = time.monotonic()
        with contextlib.suppress(Exception):
            return bool(self._missing_from(self._archive.list()))
        return True

    def _missing_from(self, listing: dict[str, int]) -> list[str]:
        own = (name for name in self._there if name.startswith(("log/", "snapshots/")) and not name.endswith(".claim"))
        return [name for name in own if name not in listing]

    def _carry_out(self, wanted: Wanted) -> bool:
        """False while the archive's owner may still be alive."""
        if self._archive is None:
            self._root = Archive(self._url, retries=1, create=True)
        right = self._ownership.judge(self._root)
        self._delay = "uploads wait until the archive's former owner counts as dead" if right is Right.WAITS else ""
        if self._delay:
            return False
        if self._history is None or not self._ownership.is_held:
            self._history, self._archive, self._there = self._choose_history(), None, {}
            self._segments, self._snapshots, self._orphans, self._retired = set(), {}, set(), {}
        self._ownership.take(self._root)
        if self._archive is None:
            archive = Archive(history_url(self._url, self._history), retries=1, create=True)
            if missing := self._missing_from(listing := archive.list()):
                self._log.warning("files were deleted from the archive; uploading those on disk again", count=len(missing), first=missing[0])
                self._segments, self._snapshots = set(), {}
            self._there, self._listed_at = listing, time.monotonic()
            self._archive = archive
        history, newest = self._history or 0, last_complete(self._root)
        self.is_superseding = history > newest
        # First, so that no segment with the drop of moved keys is there without the new owners.
        if history == newest:
            self._send_slots()
        self._send_files(self._archive, wanted)
        is_restorable = wanted.snapshots[-1] in self._snapshots if wanted.snapshots else 1 in self._segments
        if history > newest and wanted.has_keys and is_restorable:
            # The upload may have taken long.
            if self._ownership.judge(self._root) is not Right.OWNS or not self._ownership.is_held:
                return False
            self._send_slots()
            mark_complete(self._root, history)
            self.is_superseding = False
        self._retire(self._archive)
        # A month's segments take minutes to delete, and new files must not wait for that.
        for name in [*self._retired]:
            self._delete(self._archive, [name])
            del self._retired[name]
            if self._offered_at is not None and not self._stopping:
                break
        if history < newest:
            raise ArchiveError(f"another instance named {self._instance!r} has begun a newer history in {self._url}: give each instance its own prefix")
        return True

    def _send_files(self, archive: Archive, wanted: Wanted) -> None:
        """A snapshot goes directly after its first segment, because the next compaction waits for it."""
        manifests = list(self._manifests(wanted.snapshots))
        surplus = plan_retention(Stored(manifests), self._policy).snapshots
        # A corrupt newest one must fail the upload.
        snapshots = sorted({*(one.number for one in manifests if one not in surplus), *wanted.snapshots[-1:]})
        starts = {first: at for at, number in enumerate(snapshots) for first in self._first_segments([number])}
        missing = [number for number in wanted.segments if not self.has_segment(number)]
        # Only earlier releases have left such files, so the usual single segment needs no listing.
        changes = logged_changes(self._folder, missing) if missing and missing[0] - 1 not in self._segments else []
        for number in missing:
            if self._is_orphan(number):
                self._orphans.add(number)
                continue
            self._send_segment(archive, number, changes_among(changes, [number]))
            if number in starts:
                self._send_snapshots(archive, snapshots[: starts[number] + 1])
        self._send_snapshots(archive, snapshots)

    def _send_snapshots(self, archive: Archive, numbers: Iterable[int]) -> None:
        for number in numbers:
            if number > max(self._snapshots, default=0):
                self._send_snapshot(archive, number)

    @property
    def _policy(self) -> Policy:
        return Policy(self._keep, self._wanted.is_timed, compactions_kept=self._keep)

    def _manifests(self, snapshots: Iterable[int]) -> Iterator[Manifest]:
        for number in snapshots:
            with contextlib.suppress(FileNotFoundError, ConfigError, DamagedFile):
                yield read_manifest(self._folder, number)

    def _first_segments(self, snapshots: Iterable[int]) -> list[int]:
        return [one.first_segment for one in self._manifests(snapshots) if one.first_segment]

    def _is_orphan(self, segment: int) -> bool:
        """Whether no restore could use it: the archive lacks its predecessor, and all snapshots on disk are later."""
        if segment == 1 or any(segment_name(number) in self._there for number in (segment - 1, segment)):
            return False
        return segment < min(self._first_segments(snapshot_numbers(self._folder)), default=0)

    def _choose_history(self) -> int:
        """The newest, if the files on disk continue it, else a new one. Raises ArchiveError for another instance's archive."""
        begun, complete = last_begun(self._root), history_at(self._root)
        for history in dict.fromkeys([begun, complete]):
            end = HistoryEnd(Archive(history_url(self._url, history), retries=1, create=True))
            if end.is_continued_by(self._folder) or (end.is_empty and history == complete):
                return history
        if not end.instance and not self._ownership.has_seen_owner:
            raise _of_others(self._root, "")
        history = max(self._started_ms, begun + 1)
        self._log.warning("the data on disk do not continue the archive: beginning a new history", url=history_url(self._url, history))
        return history

    def _send_slots(self) -> None:
        """They are named by their time, so all histories share them."""
        if read_slots_file(self._folder):
            send_slots(self._root, self._root.list(SLOTS_FILE) if self._history else self._there, self._folder)

    def _send_segment(self, archive: Archive, number: int, changes: list[str]) -> None:
        try:
            with self._claimed(archive, segment_name(number), segment_path(self._folder, number)):
                for name in changes:
                    self._send(archive, name, self._folder / name, may_replace=True)
                self._send(archive, segment_name(number), segment_path(self._folder, number), may_replace=False)
        except FileNotFoundError:
            # A snapshot has retired it meanwhile.
            return
        self._segments.add(number)
        self.last_ms = time.time_ns() // 1_000_000

    def _send_snapshot(self, archive: Archive, number: int) -> None:
        try:
            manifest = read_manifest(self._folder, number)
            if manifest.first_segment and manifest.first_segment not in self._segments:
                # It has not ended yet; the next offer has it.
                return
            path = snapshot_folder(self._folder, number)
            with held_open(path / MANIFEST) as held, self._claimed(archive, snapshot_name(number), path / MANIFEST) as check_claim:
                is_there = snapshot_name(number) in self._there
                for part in manifest.shards:
                    self._send(archive, snapshot_name(number, part.file), path / part.file, may_replace=not is_there, crc32=part.crc32)
                check_claim()
                if is_there:
                    # Its shard files are the same. Retention may have changed the local manifest.
                    manifest = archived_manifest(archive, number)
                    self.skipped += 1
                else:
                    self._send(archive, snapshot_name(number), held, may_replace=False)
        except (FileNotFoundError, ConfigError):
            if snapshot_numbers(self._folder)[-1:] == [number]:
                # Retention has not removed it, and no later snapshot replaces it.
                raise
            return
        self._snapshots = self._snapshots | {number: manifest}
        self.last_ms = time.time_ns() // 1_000_000
        self._log.info("snapshot archived", number=number, bytes=manifest.bytes, url=self._url)

    @contextlib.contextmanager
    def _claimed(self, archive: Archive, name: str, path: Path) -> Iterator[Callable[[], None]]:
        """Nobody else sends a segment or snapshot of that name meanwhile, and `_there` knows whether somebody has. `path`: the file that tells whose it is.

        What it gives looks whether it still holds. After an error the claim stays: the next attempt has the same one. Raises ArchiveError, FileNotFoundError.
        """
        if name in self._there:
            # It is only compared.
            yield _nothing
            return
        claim = f"{name}.claim"
        self._claims = {other: own for other, own in self._claims.items() if other.exists()}
        with path.open("rb") as file:
            own = self._claims.setdefault(path, hashlib.sha256(file.read(HEADER_BYTES)).hexdigest().encode())

        def check() -> None:
            if archive.read(claim) != own:
                raise _of_others(archive, name)

        if not archive.create(claim, own) and archive.read(claim) != own:
            if archive.age_s(claim) < ARCHIVE_CLAIM_S:
                raise _of_others(archive, name)
            archive.put(claim, own)
        with contextlib.suppress(NoSuchObject):
            self._there[name] = archive.size(name)
        yield check
        del self._claims[path]
        # One that stays does no harm: what it stood for is there.
        with contextlib.suppress(ArchiveError):
            archive.delete(claim)

    def _send(self, archive: Archive, name: str, path: Path, *, may_replace: bool, crc32: int | None = None) -> None:
        """One file, if it is not there. Raises ArchiveError, OSError."""
        self._doing = name
        size = path.stat().st_size
        there = self._there.get(name)
        if there is not None:
            compared = min(there, size, HEADER_BYTES)
            with path.open("rb") as file:
                is_same = archive.read(name, 0, compared) == file.read(compared) if compared else there == size
            if is_same and there == size:
                self.skipped += 1
                return
            if not is_same and not may_replace:
                raise _of_others(archive, name)
        archive.put_file(name, path)
        found = archive.size(name)
        if found != size:
            raise ArchiveError(f"{archive.url}/{name} has {found} bytes after its upload, {size} were sent")
        if self._verify and archive.crc32(name) != (file_crc32(path) if crc32 is None else crc32):
            archive.delete(name)
            self._there.pop(name, None)
            raise ArchiveError(f"{archive.url}/{name} has a wrong checksum after its upload; retrying")
        self._there[name] = size
        self.uploaded += 1
        self.uploaded_bytes += size

    def _retire(self, archive: Archive) -> None:
        """Remove snapshots beyond those that are kept, and the log that no kept one needs."""
        finished, anything, segments = numbers_in(self._there)
        if not self._snapshots or len(finished) <= self._keep:
            return
        manifests = [self._snapshots.get(number) or archived_manifest(archive, number) for number in finished]
        plan = plan_retention(Stored(manifests, dict.fromkeys(segments, 0)), self._policy)
        self._snapshots = {manifest.number: manifest for manifest in manifests if manifest not in plan.snapshots}
        for number in [number for number in anything if number < finished[-1] and number not in self._snapshots]:
            # The manifest first, so that no half of one is ever taken for one.
            names = sorted((name for name in self._there if name.startswith(snapshot_name(number, ""))), key=lambda name: not name.endswith(MANIFEST))
            self._delete(archive, names)
        if plan.first_segment or not segments:
            self._delete(archive, outdated_slots(self._there, self._snapshots[min(self._snapshots)].last_ms))
        # Otherwise these would grow by one number for each segment, for as long as the keeper runs.
        oldest = min(self._wanted.segments, default=0)
        self._segments = {number for number in self._segments if number >= min(oldest, plan.first_segment)}
        self._orphans = {number for number in self._orphans if number >= min(oldest, plan.first_segment)}
        self._retired |= dict.fromkeys([*changes_among(self._there, plan.segments), *map(segment_name, plan.segments)])

    def _delete(self, archive: Archive, names: list[str]) -> None:
        for name in names:
            archive.delete(name)
            self._there.pop(name, None)


def _nothing() -> None:
    pass


def _of_others(archive: Archive, name: str) -> ArchiveError:
    return ArchiveError(
        f"{archive.url}/{name} belongs to other data and is not replaced: another instance "
        "uses this archive. Give each instance its own prefix, or start with --restore"
    )
