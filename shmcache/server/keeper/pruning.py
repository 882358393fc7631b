"""Surveys the data directory for `plan_retention`, and deletes what that decides."""

import contextlib
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...errors import ConfigError, DamagedFile
from ...limits import AOF_FRAME_BYTES, AOF_LAG_BYTES_MAX, FILES_CHECK_S, SHORT_WINDOW_WARNING_S
from ...persistence.appending import NO_SPACE
from ...persistence.aside.saving import complete_restore_sets
from ...persistence.aside.sets import automatic_sets, delete_set, linked_sets
from ...persistence.files import free_bytes
from ...persistence.recovery import time_text
from ...persistence.retention import Plan, Policy, Space, Stored, plan_retention
from ...persistence.segments import remove_segment, segment_numbers, segment_path
from ...persistence.snapshots import detach_log, read_manifest, remove_snapshot, snapshot_numbers
from .host import Host

if TYPE_CHECKING:
    from ...persistence.archiving import Archiver


class Pruner:
    """Thread-safe, because the threads of a snapshot meet a full disk too."""

    def __init__(self, host: Host, folder: Path, log: Any) -> None:
        self._files, self._clock, self._folder, self._log = host.files, host.clock, folder, log
        self.archiver: Archiver | None = None
        self._lock = threading.Lock()
        self._policy, self._stored = Policy(), Stored()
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
            try:
                space = Space(free_bytes(self._folder), log_bytes, snapshot_bytes)
                self.stride_bytes = max(AOF_FRAME_BYTES, space.free_bytes // 8)
                plan = self._plan(space, open_segment)
                # A survey of thousands of files is too slow for each step, but precedes each deletion.
                if now >= self._retry_at and (plan.deletes or now >= self._survey_at):
                    self._survey()
                    self._execute(plan := self._plan(space, open_segment))
            except OSError as error:
                if now >= self._retry_at:
                    self._log.warning("old snapshots and logs could not be removed", reason=str(error))
                    self._retry_at = now + FILES_CHECK_S
            return plan is not None and plan.compacts

    def reclaim(self) -> bool:
        """The disk is full: delete the least valuable files. False if there are none. Raises OSError."""
        with self._lock:
            self._survey()
            sets = automatic_sets(self._folder)
            while True:
                self._stored = replace(self._stored, sets=sets, linked_sets=linked_sets(self._folder, sets))
                self._execute(plan := self._plan(Space(free_bytes(self._folder), is_full=True)))
                if not (undeletable := [one for one in plan.sets if one.path.exists()]):
                    return plan.deletes
                sets = [one for one in sets if one not in undeletable]

    def _survey(self) -> None:
        manifests, segments, keep = [], {}, self._policy.keep
        for number in snapshot_numbers(self._folder):
            try:
                with contextlib.suppress(ConfigError):
                    manifests += [read_manifest(self._folder, number)] if number <= self._newest else []
            except DamagedFile:
                if keep and number <= self._newest - keep:
                    remove_snapshot(self._files, self._folder, number)
        for number in segment_numbers(self._folder):
            with contextlib.suppress(FileNotFoundError):
                status = segment_path(self._folder, number).stat()
                segments[number] = status.st_size if status.st_nlink == 1 else 0
        is_intact = manifests and manifests[-1].number == self._newest
        self._stored = Stored(manifests if is_intact else [], segments)
        self._survey_at = self._clock() + FILES_CHECK_S

    def _plan(self, space: Space, open_segment: int = 0) -> Plan:
        if (archiver := self.archiver) is not None:
            self._stored = replace(
                self._stored,
                unarchived={number for number in self._stored.segments if not archiver.has_segment(number)},
                open_segment=open_segment or max(self._stored.segments, default=0),
                awaits_upload=archiver.awaits_snapshot(self._newest),
            )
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
        for number in plan.segments:
            remove_segment(self._files, self._folder, number)
        if not is_detached:
            self._detach(plan)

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
