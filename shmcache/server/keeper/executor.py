"""Executes the keeper's decisions, and moves records from the logs into the AOF.

It has no sockets. Its files, clock and threads come from a `Host`, so tests run it in their own process.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

from ...errors import ShmcacheError
from ...limits import KEEPER_IDLE_MS, KEEPER_POLL_MS, PERSISTENCE_RETRY_MS
from ...persistence import libraries
from ...persistence.appending import Appender
from ...persistence.lifecycle import keeper_steps as steps
from ...persistence.lifecycle import messages
from ...persistence.lifecycle.keeper import Keeper
from ...persistence.lifecycle.keeper_steps import Do, On
from ...persistence.lifecycle.markers import join, save_epoch
from ...persistence.recovery import prepare_folder
from ...persistence.snapshots import Purpose
from ...protocol.shm.directory import Directory
from ...protocol.shm.held import HELD
from ...protocol.shm.persistence import Word
from ...protocol.shm.replication import ReplicationRegion
from ..common import exit_codes
from ..common.settings import KeeperSettings
from .host import Host
from .storage import Storage
from .tailing import Overrun


class KeeperExecutor:
    def __init__(self, settings: KeeperSettings, log: Any, host: Host) -> None:
        self.directory = Directory.open(settings.instance)
        self.storage = storage = Storage(settings, log, host)
        self._settings, self._log, self._host = settings, log, storage.host
        saves_last, refuses, archives = settings.saves_last, settings.aof_refuses, bool(settings.archive)
        self._core = Keeper(storage, log, saves_last=saves_last, refuses=refuses, archives=archives)
        self._is_throttling = False
        self._epoch, self._epoch_due = 1, 0.0

    def start(self, on_durable: Callable[[], None] = lambda: None) -> None:
        """Take up what is on disk, once every worker has served. Raises DamagedFile, OSError."""
        self._step(self.storage.open(self.directory.snapshot(), on_durable))

    def turn(self) -> bool:
        """Do all that is due. True if it has read records."""
        now, storage = self._host.clock(), self.storage
        before = storage.snapshots.times.records
        if storage.gathering is not None:
            storage.gathering.wait(storage.tailers.lag_bytes)
        # With `always`, each turn ends with an fsync.
        busy = self._drain() if storage.gathering is None and not self._is_throttling else self._catch_up()
        records = storage.snapshots.times.records - before
        if now >= self._epoch_due:
            self._keep_epoch(now)
        if now >= self._core.checks_at:
            self._step(On.CHECKS_DUE, now)
        if storage.aof is not None:
            storage.aof.step(now)
            if storage.gathering is not None:
                storage.gathering.synced(records)
        storage.pruner.delete_some()
        self._step(On.TURN, now)
        if storage.archive is not None:
            storage.archive.step(now, storage.aof, storage.snapshots.last_number)
        storage.snapshots.times.note(now)
        return busy

    def sleep_ms(self, *, has_read: bool) -> float:
        """Until the next turn, unless a worker or a call wakes the keeper."""
        aof, tailers = self.storage.aof, self.storage.tailers
        if self._is_throttling:
            return KEEPER_POLL_MS
        if has_read:
            return 0 if aof is not None and aof.policy == "always" else tailers.pause_ms()
        if self.storage.is_disk_full or self.storage.pruner.is_deleting:
            return KEEPER_POLL_MS
        if not tailers.prepare_wait():
            return 0
        polls = self.storage.snapshots.job or tailers.held_bytes or (aof is not None and aof.is_syncing)
        return KEEPER_POLL_MS if polls else KEEPER_IDLE_MS

    def call(self, name: str, arguments: dict[str, Any], reply: steps.Caller) -> None:
        """`reply` gets the result or an error, now or in a later turn."""
        if isinstance(call := messages.decode(name, arguments), Exception):
            return reply(call)
        self._step(steps.Called(call, reply))

    def status(self) -> dict[str, Any]:
        return self.storage.status(self._core.overruns, has_gap=self._core.has_gap)

    def stop(self, wait: Callable[[float], object]) -> int:
        """Write what the disk lacks, and return the exit code. `wait(ms)` runs between two turns."""
        storage = self.storage
        # In a rolling restart the workers go on, and the next keeper writes what this one leaves.
        is_last = self.directory.snapshot().state == "stopping"
        storage.snapshots.times.stop()
        if is_last:
            self._finish(wait)
        if storage.aof is not None and storage.aof.takes:
            self._catch_up()
        self._keep_epoch(self._host.clock())
        if storage.aof is not None:
            storage.aof.end()
        storage.snapshots.times.note(self._host.clock())
        cause = self._core.unsaved() if is_last else ""
        if cause:
            storage.region.store_unsaved(cause)
        if storage.archive is not None:
            storage.archive.end()
        while storage.pruner.is_deleting:
            storage.pruner.delete_some()
            storage.region.increment(Word.STOP_PROGRESS)
        return exit_codes.UNSAVED if cause else exit_codes.STOPPED

    def _finish(self, wait: Callable[[float], object]) -> None:
        storage = self.storage
        self._follow_syncs()
        self._check_files(is_thorough=True)
        has_all = storage.aof is None and storage.snapshots.has_all(storage.log_ends())
        self._step(steps.Stopping(has_all, HELD.has_lost_any()))
        self._step(steps.Finishing(was_busy=True))
        while self._core.finish is not None:
            if busy := self.turn():
                storage.region.increment(Word.STOP_PROGRESS)
            wait(0 if busy else 1)
            self._step(steps.Finishing(busy))

    def close(self) -> None:
        self.storage.snapshots.close()
        self.storage.syncs.close()

    # --- the path of records ------------------------------------------------------------------------
    def _drain(self) -> bool:
        """Hand on what is new in the logs, a round. True if there was something."""
        aof = self.storage.aof
        self.storage.tailers.pace(aof is not None and aof.takes, is_throttled=self._is_throttling)
        try:
            frames = [] if self.storage.is_disk_full else self.storage.tailers.next_round()
        except Overrun as lost:
            self._step(steps.Overran(lost.shard, lost.reason))
            return True
        self._follow_syncs(will_write=bool(frames))
        for _, frame in frames:
            self.storage.snapshots.times.records += frame.last_seq - frame.first_seq + 1
        if frames and aof is not None and aof.takes:
            aof.append(frames)
        return bool(frames)

    def _catch_up(self) -> bool:
        """As `_drain`, up to the logs' present ends, unless the disk is full or a round is incomplete."""
        ends = self.storage.tailers.ends()
        goes_on = has_read = self._drain()
        while goes_on and not self.storage.tailers.has_reached(ends):
            goes_on = self._drain()
        return has_read

    def _follow_syncs(self, *, will_write: bool = True) -> None:
        """The logs may contain a part of a full sync. Call it after reading them, and before writing."""
        if self.storage.syncs.poll():
            self._step(On.FULL_SYNC)
        self.storage.guard.check(self.storage.syncs, will_write=will_write)

    # --- effects ------------------------------------------------------------------------------------
    def _step(self, event: steps.Event, now: float | None = None) -> None:
        for effect in self._core.step(event, self._host.clock() if now is None else now):
            self._execute(effect)

    def _execute(self, effect: steps.Effect) -> None:
        aof, snapshots = self.storage.aof, self.storage.snapshots
        match effect:
            case Do.WATCH_SNAPSHOT if snapshots.job:
                snapshots.watch(snapshots.job, self._before_publishing)
            case Do.CHECK_ROOM:
                self._is_throttling = self._lacks_room()
            case Do.NOTE_SIZE:
                self._note_size()
            case Do.CHECK_FILES:
                self._check_files()
            case Do.CATCH_UP:
                self._catch_up()
            case Do.SKIP_LOGS:
                self.storage.tailers.open({})
            case Do.FOLLOW_SYNCS:
                self._follow_syncs()
            case Do.SUSPEND_AOF if aof:
                aof.suspend()
            case Do.RESTART_AOF if aof:
                self._restart_aof(aof)
            case Do.ROTATE_AOF if aof:
                aof.rotate()
            case Do.SYNC_AOF if aof:
                aof.sync()
            case Do.MARK_BASED if aof:
                aof.based()
            case Do.CANCEL_SNAPSHOT:
                snapshots.close()
            case Do.KEEP_SNAPSHOT:
                snapshots.purpose = Purpose.BACKUP
            case Do.OWE_SNAPSHOT:
                snapshots.is_owed = True
            case Do.DELAY_RETRY:
                snapshots.retry_at = self._host.clock() + PERSISTENCE_RETRY_MS / 1000
            case Do.ALLOW_RETRY:
                snapshots.retry_at = 0.0
            case steps.StartSnapshot():
                self._start_snapshot(effect)
            case steps.FailSnapshot(reason):
                snapshots.close()
                snapshots.failed(reason)
            case steps.Store(word, value):
                self.storage.region.store(word, value)
            case steps.Answer(reply, result):
                reply(result)
            case steps.AnswerWhenSaved(reply):
                snapshots.waiting.append(reply)
            case steps.AnswerStatus(reply):
                reply(self.status())
            case messages.SetAof(policy):
                ends = self.storage.log_ends()
                while policy == "off" and aof and aof.takes and not self.storage.tailers.has_reached(ends):
                    self._drain()
                self.storage.set_policy(policy)
            case messages.SetSavePoints(points):
                snapshots.times.save_points = points
            case messages.SetCompaction(percentage, min_bytes):
                compaction = snapshots.compaction
                compaction.percentage = compaction.percentage if percentage is None else percentage
                compaction.min_bytes = compaction.min_bytes if min_bytes is None else min_bytes
            case _:
                raise AssertionError(effect)

    def _note_size(self) -> None:
        """By the time that the keeper notices a sync, memory may have other data."""
        if self.storage.aof is None:
            self.storage.guard.used_bytes = None
            return
        used_bytes = self.storage.total("used_bytes")
        self._follow_syncs(will_write=False)
        if self.storage.aof.is_based:
            self.storage.guard.used_bytes = used_bytes

    def _lacks_room(self) -> bool:
        """Whether the AOF could take the disk space of the running snapshot."""
        aof, job, compaction = self.storage.aof, self.storage.snapshots.job, self.storage.snapshots.compaction
        if aof and job and compaction.lacks_room(job.walk, aof.file_bytes, self.storage.total("used_bytes")):
            with contextlib.suppress(OSError):
                return not self.storage.guard.files.reclaim()
            return True
        return False

    def _check_files(self, *, is_thorough: bool = False) -> None:
        """Writes to a deleted segment succeed, so no error would show the loss."""
        if self.storage.aof is not None and self.storage.aof.has_lost_files(is_thorough=is_thorough):
            self._log.error("files were deleted from the data directory; saving all data again")
            with contextlib.suppress(OSError):
                prepare_folder(self.storage.folder, self._host.files)
                join(self._host.files, self.storage.folder, self.storage.region)
            self._step(On.FILES_LOST)

    def _restart_aof(self, aof: Appender) -> None:
        self.storage.guard.save_if_owed()
        try:
            aof.rebase(dict(enumerate(self.storage.tailers.positions)))
        except OSError as error:
            self.storage.snapshots.failed(str(error))

    def _start_snapshot(self, effect: steps.StartSnapshot) -> None:
        storage = self.storage
        fields = {
            "first_segment": storage.aof.segment if storage.aof else 0,
            "replication": self._replication(),
        }
        storage.snapshots.compaction.written_at_snapshot = storage.aof.file_bytes if storage.aof else 0
        on_finished = partial(self._on_snapshot, is_base=effect.is_base)
        storage.snapshots.start(storage.layout, storage.reader, fields, effect.purpose, on_finished)

    def _before_publishing(self) -> None:
        self._follow_syncs()
        self.storage.guard.save_if_owed()

    def _on_snapshot(self, *, is_base: bool) -> None:
        aof, snapshots = self.storage.aof, self.storage.snapshots
        self.storage.guard.settle()
        with contextlib.suppress(OSError):
            # The snapshot supersedes this file of earlier releases.
            (self.storage.folder / libraries.NAME).unlink()
        if aof is not None:
            snapshots.compaction.note_snapshot(
                snapshots.last, aof.file_bytes, self.storage.total("used_bytes")
            )
            if is_base:
                self._step(On.BASE_SAVED)

    # --- the replication identity -------------------------------------------------------------------
    def _keep_epoch(self, now: float) -> None:
        """Save the epoch after a promotion; a failure is tried again."""
        self._epoch_due = now + PERSISTENCE_RETRY_MS / 1000
        found = self._replication()
        if found.get("role") == "primary" and found["epoch"] != self._epoch:
            with contextlib.suppress(OSError):
                save_epoch(self._host.files, self.storage.folder, found["epoch"])
                self._epoch = found["epoch"]

    def _replication(self) -> dict[str, Any]:
        """Whose logs the positions in a snapshot are, for a replica that begins with it."""
        try:
            region = ReplicationRegion.open(self._settings.instance)
        except ShmcacheError:
            return {}
        identity = region.identity()
        region.close()
        return (
            {"history": identity.history, "epoch": identity.epoch, "role": identity.role} if identity else {}
        )
