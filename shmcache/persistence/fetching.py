"""A data folder's content from an archive: what a start on a new host begins with.

Everything comes into the folder `fetching` first, several objects at a time; what has arrived and is sound has its name there, what has not ends with
`.part` and is gone on with. Only when all is there it is moved to where it belongs. `plan.json` says what belongs to it; a start that finds it goes on.
"""

import json
import os
import shutil
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from ..errors import ArchiveError, ConfigError, DamagedFile
from ..limits import ARCHIVE_FETCHES_AT_ONCE, ARCHIVE_PART_BYTES, ARCHIVE_RETRIES
from .archive import Archive, NoSuchObject
from .archive_layout import (
    HEADER_BYTES,
    archived_manifest,
    history_at,
    history_url,
    numbers_in,
    segment_name,
    snapshot_name,
)
from .files import OS_FILES, Files, file_crc32, write_synced
from .libraries import NAME as LIBRARIES
from .libraries import changes_among
from .lifecycle.markers import Standing, forget_recovery, note_archive_standing
from .point_in_time import choose_snapshot, find_restore_at
from .recovery import FETCHING, time_text
from .segments import open_segment, scan, segment_numbers
from .snapshots import MANIFEST, Manifest, snapshot_numbers

_PLAN: Final = "plan.json"
_PART: Final = ".part"


@dataclass(frozen=True, slots=True)
class Plan:
    """What is fetched."""

    url: str
    until_ms: int
    sizes: dict[str, int]
    manifest: str
    """The snapshot's, as it is in the archive; empty: there is none."""
    history: int = 0

    @property
    def bytes(self) -> int:
        return sum(self.sizes.values())


def is_empty(folder: Path) -> bool:
    """Whether a data folder holds nothing that a start would read."""
    return not snapshot_numbers(folder) and not segment_numbers(folder)


def unfinished(folder: Path) -> str:
    """From where a restore was begun that has not been finished; empty: none."""
    plan = _read_plan(folder)
    return plan.url if plan else ""


def _read_plan(folder: Path) -> Plan | None:
    try:
        return Plan(**json.loads((folder / FETCHING / _PLAN).read_text()))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError) as error:
        raise DamagedFile(str(folder / FETCHING / _PLAN), 0, f"not a plan: {error}") from None


def _from_listing[T](archive: Archive, read: Callable[[dict[str, int]], T]) -> T:
    """The archive's writer may upload and remove objects meanwhile, so an error counts only if the listing still holds."""
    names = archive.list()
    for _ in range(ARCHIVE_RETRIES):
        try:
            return read(names)
        except ArchiveError:
            if names == (names := archive.list()):
                raise
    return read(names)


def _manifests(archive: Archive, names: dict[str, int]) -> list[Manifest]:
    return [archived_manifest(archive, number) for number in numbers_in(names)[0]]


def _make_plan(archive: Archive, names: dict[str, int], until_ms: int) -> Plan:
    """The newest snapshot (from before `until_ms`) and all log from there. Raises ArchiveError, ConfigError, DamagedFile."""
    finished, _, segments = numbers_in(names)
    if not finished and segments[:1] != [1]:
        raise ArchiveError(f"{archive.url}: there is no snapshot")
    if until_ms:
        manifest = choose_snapshot(_manifests(archive, names), segments, until_ms, archive.url)
    else:
        manifest = archived_manifest(archive, finished[-1]) if finished else None
    text = archive.read(snapshot_name(manifest.number)) if manifest else b""
    if manifest and manifest.number != finished[-1] and manifest.first_segment not in (0, *segments):
        # A compaction has removed its log, and the time is the snapshot's own.
        manifest = replace(manifest, first_segment=0)
        text = manifest.dump()
    first = manifest.first_segment if manifest else 1
    wanted = [number for number in segments if number >= first] if first else []
    expected = list(range(first, wanted[-1] + 1)) if wanted else [first] if first else []
    if (gap := min({*expected} - {*wanted}, default=0)) and until_ms and gap > first:
        # `find_restore_at` refuses a time after the beginning of the gap.
        wanted = list(range(first, gap))
    elif gap:
        raise ArchiveError(f"{archive.url}/{segment_name(gap)}: this segment of the log is missing; --until can restore a time before it")
    needed = {name: names[name] for name in (*map(segment_name, wanted), *changes_among(names, wanted))}
    if manifest is not None:
        for part in manifest.shards:
            name = snapshot_name(manifest.number, part.file)
            if name not in names:
                raise ArchiveError(f"{archive.url}/{name}: this file of the snapshot is missing")
            if names[name] != part.bytes:
                raise DamagedFile(f"{archive.url}/{name}", min(names[name], part.bytes), f"{names[name]} bytes, the manifest says {part.bytes}")
            needed[name] = part.bytes
    return Plan(archive.url, until_ms, needed, text.decode() if manifest else "")


class Fetching:
    """One restore from an archive."""

    def __init__(
        self, url: str, folder: Path, files: Files, log: Any, until_ms: int = 0, progress: Callable[[int, int, int], object] = lambda *_: None
    ) -> None:
        """`progress` gets the bytes fetched, to be fetched, and verified. Raises ArchiveError, ConfigError."""
        self._progress, self._verified = progress, 0
        self._root = self._archive = Archive(url, retries=ARCHIVE_RETRIES)
        self._folder, self._into, self._files, self._log, self._until_ms = folder, folder / FETCHING, files, log, until_ms
        self._lock = threading.Lock()
        self._failed = threading.Event()
        self._fetched = 0
        self._began = time.monotonic()

    def run(self) -> Plan:
        """Raises ArchiveError, ConfigError, DamagedFile, OSError; done again, it goes on."""
        plan = _read_plan(self._folder)
        if plan is not None and (plan.url, plan.until_ms) != (self._root.url, self._until_ms):
            raise ConfigError(
                f"restore: a restore from {plan.url} (until {time_text(plan.until_ms) if plan.until_ms else 'the end'}) is not finished: repeat it "
                f"with the same options, or remove {self._into}"
            )
        is_resumed = plan is not None
        self._history = plan.history if plan else history_at(self._root, self._until_ms)
        self._archive = Archive(history_url(self._root.url, self._history), retries=ARCHIVE_RETRIES)
        plan = plan or self._begin()
        self._log.info("restoring from the archive", url=self._archive.url, objects=len(plan.sizes), bytes=plan.bytes, resumed=is_resumed)
        try:
            self._fetch_all(plan)
        except (NoSuchObject, DamagedFile):
            # The archive may have retired it since the plan was made, or somebody has put a whole one there.
            fresh = self._plan()
            if fresh == plan:
                raise
            plan = fresh
            self._write_plan(plan)
            self._fetch_all(plan)
        if self._until_ms and is_empty(self._folder):
            try:
                archived = _from_listing(self._archive, partial(_manifests, self._archive))
                find_restore_at(self._into, self._until_ms, where=plan.url, archived=archived)
            except ConfigError:
                # The next attempt may need other files, and would not fetch into a directory with data.
                shutil.rmtree(self._into)
                raise
        self._move(plan)
        seconds = time.monotonic() - self._began
        self._log.info("restored from the archive", bytes=plan.bytes, seconds=round(seconds, 1), bytes_per_s=int(self._fetched / max(seconds, 1e-3)))
        return plan

    def _plan(self) -> Plan:
        plan = _from_listing(self._archive, partial(_make_plan, self._archive, until_ms=self._until_ms))
        return replace(plan, url=self._root.url, history=self._history)

    def _begin(self) -> Plan:
        plan = self._plan()
        shutil.rmtree(self._into, ignore_errors=True)
        self._into.mkdir(mode=0o700)
        self._write_plan(plan)
        return plan

    def _write_plan(self, plan: Plan) -> None:
        write_synced(OS_FILES, self._into / (_PLAN + _PART), json.dumps(asdict(plan)).encode())
        os.replace(self._into / (_PLAN + _PART), self._into / _PLAN)
        self._files.sync_folder(self._into)

    # --- fetching -----------------------------------------------------------------------------------
    def _fetch_all(self, plan: Plan) -> None:
        manifest = Manifest.parse(plan.manifest.encode(), f"{plan.url}: manifest") if plan.manifest else None
        checksums = {snapshot_name(manifest.number, part.file): part.crc32 for part in manifest.shards} if manifest else {}
        for name in plan.sizes:
            (self._into / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        missing = [name for name in plan.sizes if not (self._into / name).exists() and not (self._folder / name).exists()]
        self._fetched, self._failed = 0, threading.Event()
        total = sum(plan.sizes[name] for name in missing)

        def one(name: str) -> None:
            try:
                self._fetch(name, plan.sizes, checksums.get(name))
            except BaseException:
                self._failed.set()
                raise

        with ThreadPoolExecutor(ARCHIVE_FETCHES_AT_ONCE, "fetch") as pool:
            jobs = [pool.submit(one, name) for name in missing]
            while not all(job.done() for job in jobs) and not self._failed.wait(0.05):
                self._progress(self._fetched, total, self._verified)
            errors = [error for job in jobs if (error := job.exception()) is not None]
        for error in sorted(errors, key=lambda error: isinstance(error, _GivenUp)):
            raise error
        if manifest is not None:
            path = self._into / snapshot_name(manifest.number)
            if not (self._folder / snapshot_name(manifest.number)).exists():
                write_synced(OS_FILES, path, plan.manifest.encode())

    def _fetch(self, name: str, sizes: dict[str, int], crc32: int | None) -> None:
        path = self._into / name
        part = path.with_name(path.name + _PART)
        had = part.stat().st_size if part.exists() else 0
        self._load(name, part, sizes[name])
        try:
            self._check(name, part, sizes, crc32)
        except DamagedFile:
            if not had:
                part.unlink()
                raise
            # What an earlier start left may be what is wrong.
            part.unlink()
            self._load(name, part, sizes[name])
            self._check(name, part, sizes, crc32)
        os.replace(part, path)

    def _load(self, name: str, part: Path, size: int) -> None:
        with open(part, "ab", opener=_private) as file:
            if file.tell() > size:
                file.truncate(0)
                file.seek(0)
            at = file.tell()
            with self._lock:
                self._fetched += at
            while at < size:
                if self._failed.is_set():
                    raise _GivenUp(f"{name}: cancelled because another download failed")
                data = self._archive.read(name, at, min(ARCHIVE_PART_BYTES, size - at))
                if not data:
                    raise DamagedFile(f"{self._archive.url}/{name}", at, f"the object is truncated: its listed size is {size} bytes")
                file.write(data)
                at += len(data)
                with self._lock:
                    self._fetched += len(data)
            file.flush()
            os.fsync(file.fileno())

    def _check(self, name: str, path: Path, sizes: dict[str, int], crc32: int | None) -> None:
        where = f"{self._archive.url}/{name}"
        if crc32 is not None:
            if file_crc32(path, self._note_verified) != crc32:
                raise DamagedFile(where, 0, "its checksum does not match the manifest")
            return
        if not name.endswith(".aof"):
            # Function libraries are checked when they are read, which needs the key.
            return
        try:
            found = scan(path)
        except DamagedFile as damage:
            raise DamagedFile(where, damage.offset, damage.what) from None
        if not found.is_whole and not self._is_abandoned(found.meta.number, sizes):
            raise DamagedFile(where, found.end, found.torn.what if found.torn else "the segment has no end marker")

    def _note_verified(self, count: int) -> None:
        with self._lock:
            self._verified += count

    def _is_abandoned(self, number: int, sizes: dict[str, int]) -> bool:
        """Whether a segment was given up, as its disk had failed: what follows it does not go on from it then."""
        following = segment_name(number + 1)
        if following not in sizes:
            return False
        header = self._into / (following + ".header")
        write_synced(OS_FILES, header, self._archive.read(following, 0, min(HEADER_BYTES, sizes[following])))
        with open_segment(header) as (meta, _):
            return not meta.continues

    # --- moving -------------------------------------------------------------------------------------
    def _move(self, plan: Plan) -> None:
        """To where it belongs. The snapshot goes whole; a start in between goes on, because the plan is still there."""
        folders = {str(Path(name).parent) for name in plan.sizes if not name.startswith("log/")}
        for source in sorted(folders):
            if (self._into / source).exists() and not (self._folder / source / MANIFEST).exists():
                self._files.sync_folder(self._into / source)
                shutil.rmtree(self._folder / source, ignore_errors=True)
                self._files.rename(self._into / source, self._folder / source)
        for name in plan.sizes:
            if name.startswith("log/") and (self._into / name).exists():
                self._files.rename(self._into / name, self._folder / name)
        # Both describe whatever was here before. The archive's libraries are in its snapshot and its log.
        (self._folder / LIBRARIES).unlink(missing_ok=True)
        forget_recovery(self._files, self._folder)
        note_archive_standing(self._files, self._folder, Standing.FETCHED)
        for parent in ("snapshots", "log", ""):
            self._files.sync_folder(self._folder / parent)
        self._files.unlink(self._into / _PLAN)
        self._files.sync_folder(self._into)
        shutil.rmtree(self._into, ignore_errors=True)


class _GivenUp(ArchiveError):
    """Another object's error is the one to tell."""


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


