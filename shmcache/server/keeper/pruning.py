"""Surveys the data directory for `plan_retention`, and deletes what that decides.

A month leaves tens of thousands of segments, and acknowledgements wait while this runs. So a step looks only
at the new segments, and the retired ones are deleted in slices.
"""

import contextlib
import threading
import time
from collections import deque
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...errors import ConfigError, DamagedFile
from ...limits import (
    AOF_FRAME_BYTES,
    AOF_LAG_BYTES_MAX,
    FILES_CHECK_S,
    SEGMENTS_CHECKED_MAX,
    SEGMENTS_DELETED_MAX,
    SEGMENTS_DELETION_S_MAX,
    SHORT_WINDOW_WARNING_S,
)
from ...persistence.appending import NO_SPACE
from ...persistence.aside.saving import complete_restore_sets
from ...persistence.aside.sets import automatic_sets, delete_set, linked_sets
from ...persistence.files import free_bytes
from ...persistence.recovery import time_text
from ...persistence.retention import Plan, Policy, Space, Stored, plan_retention
from ...persistence.segments import segment_numbers, segment_path, segments_from, side_files
from ...persistence.snapshots import detach_log, read_manifest, remove_snapshot, snapshot_numbers
from .host import Host

if TYPE_CHECKING:
    from ...persistence.archiving import Archiver


class _Unarchived:
    def __init__(self, pruner: "Pruner") -> None:
        self._pruner = pruner

    def __contains__(self, number: object) -> bool:
        archiver = self._pruner.archiver
        return archiver is not None and isinstance(number, int) and not archiver.has_segment(number)


class Pruner:
    """Thread-safe, because the threads of a snapshot meet a full disk too."""

    def __init__(self, host: Host, folder: Path, log: Any) -> None:
        self._files, self._clock, self._folder, self._log = host.files, host.clock, folder, log
        self.archiver: Archiver | None = None
        self._lock = threading.Lock()
        self._policy, self._stored = Policy(), Stored()
        self._segments: dict[int, int] = {}
        """As in `Stored`, which shares it. The retired ones are not among them."""
        self._retired: deque[int] = deque()
        """The segments that are still to be deleted."""
        self._side_files: dict[int, list[Path]] | None = None
        self._newest = 0
        self.stride_bytes = AOF_LAG_BYTES_MAX
        """By how much the AOF may grow between two steps."""
        self._survey_at = self._retry_at = self._warns_until = 0.0
        self._warning = ""

    @property
    def warning(self) -> str:
        return self._warning if self._clock() < self._warns_until else ""

    def note_snapshot(self, number: int, policy: Policy) -> None:
        """This one is durable, and a cold start needs nothing before it. Later ones are ignored."""
        with self._lock:
            self._newest, self._policy, self._survey_at, self._retry_at = number, policy, 0.0, 0.0

    def step(
        self, policy: Policy, open_segment: int = 0, log_bytes: int = 0, snapshot_bytes: int = 0
    ) -> bool:
        """Returns whether the AOF needs a compaction."""
        with self._lock:
            self._policy, now, plan = policy, self._clock(), None
            if self._retired:
                return False
            try:
                space = Space(free_bytes(self._folder), log_bytes, snapshot_bytes)
                self.stride_bytes = max(AOF_FRAME_BYTES, space.free_bytes // 8)
                plan = self._plan(space, open_segment)
                # A survey is too slow for each step, but precedes each deletion.
                if now >= self._retry_at and (plan.deletes or now >= self._survey_at):
                    self._survey(open_segment, is_thorough=plan.shortens_window)
                    self._execute(plan := self._plan(space, open_segment))
            except OSError as error:
                self._note_failure(error)
            return plan is not None and plan.compacts

    def _note_failure(self, error: OSError) -> None:
        """The next survey lists all segments again."""
        self._retired.clear()
        self._segments, self._stored = {}, Stored()
        if (now := self._clock()) >= self._retry_at:
            self._log.warning("old snapshots and logs could not be removed", reason=str(error))
            self._retry_at = now + FILES_CHECK_S

    @property
    def is_deleting(self) -> bool:
        return bool(self._retired)

    def delete_some(self) -> None:
        if self._retired:
            with self._lock:
                try:
                    self._delete_slice()
                except OSError as error:
                    self._note_failure(error)

    def ended_segments(self, open_segment: int) -> tuple[int, ...]:
        """Those on disk that are not retired, oldest first."""
        with self._lock:
            with contextlib.suppress(OSError):
                self._survey_segments(open_segment, is_thorough=False)
            return tuple(number for number in self._segments if number != open_segment)

    def reclaim(self) -> bool:
        """The disk is full: delete the least valuable files. False if there are none. Raises OSError."""
        with self._lock:
            if self._retired:
                self._delete_retired()
                return True
            self._survey(0, is_thorough=True)
            sets = automatic_sets(self._folder)
            while True:
                self._stored = replace(self._stored, sets=sets, linked_sets=linked_sets(self._folder, sets))
                self._execute(plan := self._plan(Space(free_bytes(self._folder), is_full=True)))
                self._delete_retired()
                if not (undeletable := [one for one in plan.sets if one.path.exists()]):
                    return plan.deletes
                sets = [one for one in sets if one not in undeletable]

    def _survey(self, open_segment: int, *, is_thorough: bool) -> None:
        manifests, keep = [], self._policy.keep
        for number in snapshot_numbers(self._folder):
            try:
                with contextlib.suppress(ConfigError):
                    manifests += [read_manifest(self._folder, number)] if number <= self._newest else []
            except DamagedFile:
                if keep and number <= self._newest - keep:
                    remove_snapshot(self._files, self._folder, number)
        is_thorough |= len(self._segments) <= SEGMENTS_CHECKED_MAX
        self._survey_segments(open_segment, is_thorough=is_thorough)
        snapshots = manifests if manifests and manifests[-1].number == self._newest else []
        if snapshots != self._stored.snapshots or self._segments is not self._stored.segments:
            self._stored = Stored(snapshots, self._segments, unarchived=_Unarchived(self))
        self._survey_at = self._clock() + FILES_CHECK_S

    def _survey_segments(self, open_segment: int, *, is_thorough: bool) -> None:
        """Only a short disk needs the present sizes of old segments, which change when a set links them."""
        found = []
        if self._segments and not is_thorough:
            found = [*segments_from(self._folder, next(reversed(self._segments)))]
        if not found or found[-1][0] < open_segment:
            self._segments, found, retired = {}, [], set(self._retired)
            for number in [number for number in segment_numbers(self._folder) if number not in retired]:
                with contextlib.suppress(FileNotFoundError):
                    found.append((number, segment_path(self._folder, number).stat()))
        self._segments.update((number, one.st_size if one.st_nlink == 1 else 0) for number, one in found)

    def _plan(self, space: Space, open_segment: int = 0) -> Plan:
        stored, archiver = self._stored, self.archiver
        open_segment = open_segment or next(reversed(self._segments), 0)
        awaits_upload = archiver is not None and archiver.awaits_snapshot(self._newest)
        if (open_segment, awaits_upload) != (stored.open_segment, stored.awaits_upload):
            self._stored = replace(stored, open_segment=open_segment, awaits_upload=awaits_upload)
        return plan_retention(self._stored, self._policy, space)

    def _execute(self, plan: Plan) -> None:
        if plan.deletes:
            self._survey_at = 0.0
            self._warn(plan)
        for saved in plan.sets:
            self._log.warning("the disk is short of space: deleting replaced files", path=str(saved.path))
            delete_set(self._files, saved)
        for manifest in plan.snapshots:
            complete_restore_sets(self._files, self._folder, manifest)
            remove_snapshot(self._files, self._folder, manifest.number)
        # A manifest stops naming its AOF before that goes, unless the disk is too full even for a manifest.
        is_detached = self._detach(plan)
        if plan.segments:
            self._retired += plan.segments
            retired, self._side_files = set(plan.segments), None
            self._segments = {
                number: size for number, size in self._segments.items() if number not in retired
            }
            self._stored = replace(self._stored, segments=self._segments)
            if len(plan.segments) <= SEGMENTS_DELETED_MAX:
                self._delete_slice()
        if not is_detached:
            self._delete_retired()
            self._detach(plan)

    def _delete_retired(self) -> None:
        while self._retired:
            self._delete_slice()

    def _delete_slice(self) -> None:
        if self._side_files is None:
            self._side_files = side_files(self._folder)
        until = self._clock() + SEGMENTS_DELETION_S_MAX
        for _ in range(min(len(self._retired), SEGMENTS_DELETED_MAX)):
            number = self._retired.popleft()
            for path in (*self._side_files.get(number, ()), segment_path(self._folder, number)):
                with contextlib.suppress(FileNotFoundError):
                    self._files.unlink(path)
            if self._clock() >= until:
                break

    def _detach(self, plan: Plan) -> bool:
        try:
            for manifest in plan.detached:
                detach_log(self._files, self._folder, manifest)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            return False
        return True

    def _warn(self, plan: Plan) -> None:
        if lost := [number for number in plan.segments if number in self._stored.unarchived]:
            self._log.warning("deleting AOF segments before their upload", first=lost[0], last=lost[-1])
        if plan.shortens_window:
            when = time_text(time.time_ns() // 1_000_000)
            self._warning = f"the disk was short of space at {when}: the recovery window was shortened"
            self._warning += ", also in the archive" if lost else ""
            self._warns_until = self._clock() + SHORT_WINDOW_WARNING_S
            self._log.warning(self._warning, segments=len(plan.segments), snapshots=len(plan.snapshots))
