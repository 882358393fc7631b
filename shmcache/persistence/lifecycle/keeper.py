"""The keeper's core: `step(event, now) -> effects` (docs/internals/log-and-files.md).

It reads a `View`, and changes it only through effects. The clock, sockets, threads and files are in
`shmcache.server.keeper`. Any disk operation can fail, so effects are yielded: the executor completes each
one, with the events that it causes, before the core decides the next. Invariants:

1. During a full sync, no snapshot starts or survives, and the AOF is suspended.
2. At most one snapshot runs. With an AOF, it starts together with a new segment.
3. Records are skipped only without an AOF, or if it restarts. It is then not durable until its base is saved.
4. Workers begin to wait for the AOF, or to refuse writes for it, only once it has a base.
5. A waiting `save` gets an error, or a snapshot with all writes before its first call.
6. A stop ends when nothing is `unsaved`, or after a limited number of failures or idle seconds.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, Protocol, assert_never

from ... import limits
from ...errors import ShmcacheError
from ...protocol.shm.full_syncs import INCOMPLETE, FullSyncs
from ...protocol.shm.persistence import PersistenceRegion, Row, State, Word
from ...protocol.wire.moves import SaveReport
from ..appending import Appender
from ..snapshot_job import SnapshotJob
from ..snapshots import Purpose
from . import keeper_steps as steps
from . import messages
from .keeper_steps import Answer, Caller, Do, FailSnapshot, On, StartSnapshot, Store

Effects = Iterator[steps.Effect]
_CHECKS_S: Final = {
    Do.NOTE_SIZE: limits.ASIDE_SIZE_CHECK_S,
    Do.CHECK_FILES: limits.FILES_CHECK_S,
    Do.CHECK_ROOM: limits.KEEPER_POLL_MS / 1000,
}


class Schedule(Protocol):
    @property
    def is_set(self) -> bool: ...
    def is_due(self, now: float) -> bool: ...


class SnapshotsView(Protocol):
    job: SnapshotJob | None
    purpose: Purpose
    is_owed: bool
    last_error: str

    @property
    def times(self) -> Schedule: ...
    @property
    def last_number(self) -> int: ...
    @property
    def is_recovering(self) -> bool: ...
    def may_start(self, now: float) -> bool: ...


class View(Protocol):
    aof: Appender | None
    syncs: FullSyncs
    region: PersistenceRegion

    @property
    def snapshots(self) -> SnapshotsView: ...
    def log_ends(self) -> list[int]: ...
    def unread_bytes(self) -> int: ...
    def needs_compaction(self, now: float) -> bool: ...
    def archived(self, segment: int, snapshot: int) -> SaveReport: ...


@dataclass(slots=True)
class _Move:
    """What disk and archive must have before the source of a slot move may drop its keys."""

    attempt: str
    log_ends: list[int]
    snapshot_before: int
    """Snapshots up to this number may have begun before the copy ended."""
    failures_before: int
    to_archive: tuple[int, int] | None = None
    """Once the disk has the keys: the segment and the snapshot that the archive needs. 0: none."""


@dataclass(slots=True)
class _Finish:
    purpose: Purpose
    failures_max: int
    idle_since: float
    turn_began: float


class Keeper:
    def __init__(self, view: View, log: Any, *, saves_last: bool, refuses: bool, archives: bool) -> None:
        self._view, self._log = view, log
        self._saves_last, self._refuses, self._archives = saves_last, refuses, archives
        self._may_save_last = True
        self._due, self.checks_at = dict.fromkeys(_CHECKS_S, 0.0), 0.0
        self._move: _Move | None = None
        self._late_saves: list[Caller] = []
        """They came too late for the running snapshot, and get the next one."""
        self.finish: _Finish | None = None
        """Set while a stop needs further turns."""
        self.overruns = 0
        self.has_gap = False
        """Until the next base: the AOF has missed writes."""

    def step(self, event: steps.Event, now: float) -> Effects:
        """Nothing happens until the effects are iterated."""
        match event:
            case On.TURN:
                return self._turn(now)
            case On.CHECKS_DUE:
                return self._checks(now)
            case On.FULL_SYNC:
                return self._stop_writing()
            case On.FILES_LOST:
                return self._rebase("files were deleted", has_gap=True)
            case On.BASE_SAVED:
                return self._based()
            case steps.Started():
                return self._start(event)
            case steps.Overran():
                return self._overran(event)
            case steps.Called():
                return self._on_call(event.call, event.caller, now)
            case steps.Stopping():
                return self._begin_stop(event, now)
            case steps.Finishing():
                return self._continue_stop(event, now)
        assert_never(event)

    def _start(self, event: steps.Started) -> Effects:
        snapshots = self._view.snapshots
        if event.is_overrun or not event.continues:
            has_gap = event.is_overrun or self._view.region.state == State.BASING or snapshots.is_recovering
            yield from self._rebase("the files on disk do not match the data in memory", has_gap=has_gap)
        if snapshots.is_recovering and snapshots.job is None:
            yield from self._begin_snapshot("the data were recovered to a point before the newest on disk")

    def _checks(self, now: float) -> Effects:
        for check, due in self._due.items():
            if now >= due:
                self._due[check] = now + _CHECKS_S[check]
                yield check
        self.checks_at = min(self._due.values())

    def _turn(self, now: float) -> Effects:
        aof, snapshots, syncs = self._view.aof, self._view.snapshots, self._view.syncs
        if aof is not None and not aof.is_based and snapshots.may_start(now) and not syncs.is_running:
            yield from self._rebase(aof.last_error or "a full sync has ended")
        if snapshots.job is not None:
            yield Do.WATCH_SNAPSHOT
        elif self._late_saves:
            late, self._late_saves = self._late_saves, []
            for caller in late:
                yield from self._save(messages.Save(is_repeated=True), caller)
        elif aof is None and snapshots.is_recovering and snapshots.may_start(now):
            yield from self._begin_snapshot("the recovered data are not saved yet")
        elif snapshots.times.is_due(now) and not syncs.is_running:
            yield from self._begin_snapshot("scheduled")
        elif self._view.needs_compaction(now):
            yield from self._begin_snapshot("the append-only file has grown", Purpose.COMPACTION)

    # --- gaps in the AOF ----------------------------------------------------------------------------
    def _stop_writing(self) -> Effects:
        if self._view.snapshots.job is not None:
            yield FailSnapshot("a full sync has begun")
        if self._view.aof is not None:
            yield Do.SUSPEND_AOF
        yield Do.ALLOW_RETRY

    def _overran(self, event: steps.Overran) -> Effects:
        syncs, seen = self._view.syncs, self._view.syncs.count
        yield Do.FOLLOW_SYNCS
        # The records of a full sync are not needed.
        if is_loss := not syncs.is_running and syncs.count == seen:
            self.overruns += 1
            text = "log overrun: a shard's write log was overwritten before it was saved"
            self._log.error(text, shard=event.shard, reason=event.reason)
        if is_loss and self._view.aof is not None:
            yield from self._rebase(f"the log of shard {event.shard} has a gap", has_gap=True)
        else:
            yield Do.SKIP_LOGS

    def _rebase(self, reason: str, *, has_gap: bool = False) -> Effects:
        """Restart the AOF, with a snapshot that it continues from."""
        view = self._view
        assert view.aof is not None
        self.has_gap |= has_gap
        yield from (Do.FOLLOW_SYNCS, Do.DELAY_RETRY)
        if view.snapshots.job is not None:
            yield FailSnapshot("the append-only file is restarting")
        yield Do.SKIP_LOGS
        if view.syncs.is_running:
            yield Do.SUSPEND_AOF
            return
        self._log.info("restarting the append-only file with a snapshot", reason=reason)
        yield Do.RESTART_AOF
        if not view.aof.needs_base:
            yield Store(Word.FULL_SYNCS, view.syncs.count)
            yield StartSnapshot(Purpose.REBASE, is_base=True)

    def _based(self) -> Effects:
        self.has_gap = False
        yield Do.MARK_BASED
        yield from self._tell_workers()

    def _tell_workers(self) -> Effects:
        """Without a base, what was in force stays: the disk may have failed."""
        aof = self._view.aof
        always = aof is not None and aof.policy == "always"
        if aof is None or aof.is_based or not always:
            yield Store(Word.ALWAYS, int(always))
        if aof is None or aof.is_based:
            yield Store(Word.REFUSES, int(aof is not None and self._refuses))

    # --- snapshots and calls ------------------------------------------------------------------------
    def _begin_snapshot(self, reason: str, purpose: Purpose = Purpose.BACKUP) -> Effects:
        aof = self._view.aof
        yield Do.CATCH_UP
        if self._view.syncs.is_running or self._view.snapshots.job is not None:
            return
        if aof is not None and aof.needs_base:
            yield from self._rebase(reason)
            return
        self._log.info("snapshot started", reason=reason)
        before = aof.segment if aof else 0
        yield Do.ROTATE_AOF if aof else Do.SKIP_LOGS
        if aof is None or aof.segment > before:
            yield StartSnapshot(purpose, is_base=False)
        else:
            yield FailSnapshot(aof.last_error or "the append-only file is not writable")

    def _on_call(self, call: messages.Call, caller: Caller, now: float) -> Effects:
        aof = self._view.aof
        match call:
            case messages.Save():
                yield from self._save(call, caller)
            case messages.SaveMove():
                yield from self._save_move(call.attempt, caller, now)
            case messages.GetStatus():
                yield steps.AnswerStatus(caller)
            case messages.Sync():
                yield from (Do.CATCH_UP, Do.SYNC_AOF) if aof else (Do.CATCH_UP,)
                yield Answer(caller, {})
            case messages.NoSave():
                self._may_save_last = False
                yield Answer(caller, {})
            case messages.SetAof():
                yield call
                if aof is None and call.policy != "off":
                    yield from self._rebase("requested by a client")
                self._log.info("the fsync policy of the append-only file changed", policy=call.policy)
                yield from self._tell_workers()
                yield Answer(caller, {})
            case _:
                yield call
                yield Answer(caller, {})

    def _save(self, call: messages.Save, caller: Caller) -> Effects:
        snapshots = self._view.snapshots
        if snapshots.purpose == Purpose.COMPACTION:
            # The next compaction would remove the snapshot that the caller wants to keep.
            yield Do.CANCEL_SNAPSHOT
        may_have_ended = snapshots.job is not None and snapshots.job.walk.shard < 0
        if call.wait and may_have_ended and (self._late_saves or not call.is_repeated):
            self._late_saves.append(caller)
            return
        if snapshots.job is None:
            yield from self._begin_snapshot("asked for")
        if snapshots.job is not None and snapshots.purpose in (Purpose.REBASE, Purpose.MOVE):
            yield Do.KEEP_SNAPSHOT
        if snapshots.job is None:
            cause = INCOMPLETE if self._view.syncs.is_running else snapshots.last_error
            yield Answer(caller, ShmcacheError(f"snapshot failed: {cause}"))
        elif call.wait:
            yield steps.AnswerWhenSaved(caller)
        else:
            yield Answer(caller, {"number": snapshots.job.walk.number})

    def _save_move(self, attempt: str, caller: Caller, now: float) -> Effects:
        """One step towards a disk and an archive with the data of the first call. The relay repeats it."""
        aof, snapshots, region = self._view.aof, self._view.snapshots, self._view.region
        if self._move is None or self._move.attempt != attempt:
            begun = snapshots.job.walk.number if snapshots.job else snapshots.last_number
            self._move = _Move(attempt, self._view.log_ends(), begun, region.word(Word.SNAPSHOTS_FAILED))
        move, trouble = self._move, None
        if move.to_archive is None and aof is not None:
            yield from (Do.CATCH_UP, Do.SYNC_AOF)
            ends, segment = enumerate(move.log_ends), aof.segment
            if aof.is_based and all(region.row(shard, Row.DURABLE) >= end for shard, end in ends):
                if self._archives:
                    # Only ended segments are archived.
                    yield Do.ROTATE_AOF
                if not self._archives or aof.segment > segment:
                    move.to_archive = segment, snapshots.last_number
                trouble = aof.last_error
        elif move.to_archive is None and snapshots.last_number > move.snapshot_before:
            move.to_archive = 0, snapshots.last_number
        elif move.to_archive is None and snapshots.may_start(now):
            yield from self._begin_snapshot("slots are moving to this node", Purpose.MOVE)
        if trouble is None:
            failures = region.word(Word.SNAPSHOTS_FAILED) - move.failures_before
            has_failed = failures > limits.MOVE_SNAPSHOT_FAILURES_MAX
            trouble = region.trouble or (f"snapshots fail: {snapshots.last_error}" if has_failed else "")
        report = self._view.archived(*move.to_archive) if move.to_archive else SaveReport(trouble=trouble)
        yield Answer(caller, report.to_json())

    # --- the stop -----------------------------------------------------------------------------------
    def _begin_stop(self, event: steps.Stopping, now: float) -> Effects:
        snapshots = self._view.snapshots
        purpose = snapshots.purpose if snapshots.job is not None else Purpose.STOP
        failures = self._view.region.word(Word.SNAPSHOTS_FAILED)
        self.finish = _Finish(purpose, failures + limits.KEEPER_STOP_FAILED_SNAPSHOTS_MAX, now, now)
        if self._view.aof is None:
            is_wanted = self._may_save_last and (
                self._saves_last or event.loses_memory or snapshots.times.is_set
            )
            if is_wanted and not event.snapshot_has_all:
                # A running one may end before the last writes.
                yield from (Do.CANCEL_SNAPSHOT, Do.OWE_SNAPSHOT)
            elif snapshots.job is not None:
                yield Do.OWE_SNAPSHOT
        yield Do.ALLOW_RETRY

    def _continue_stop(self, event: steps.Finishing, now: float) -> Effects:
        finish, snapshots = self.finish, self._view.snapshots
        assert finish is not None
        if event.was_busy or snapshots.job is not None:
            finish.idle_since = now
        # A slow fsync within the latest turn is not idle time.
        idle_s, finish.turn_began = finish.turn_began - finish.idle_since, now
        has_failed = self._view.region.word(Word.SNAPSHOTS_FAILED) >= finish.failures_max
        if has_failed or idle_s > limits.KEEPER_STOP_IDLE_S or not self.unsaved():
            self.finish = None
        elif snapshots.is_owed and snapshots.may_start(now):
            yield from self._begin_snapshot("the instance is stopping", finish.purpose)

    def unsaved(self) -> str:
        """What a cold start would not find; empty if the disk has all that it is to have."""
        aof, snapshots = self._view.aof, self._view.snapshots
        if self._view.syncs.is_running:
            return ""
        if aof is not None and not aof.is_based:
            cause = snapshots.last_error or aof.last_error
            return f"the append-only file has a gap, and no snapshot could close it ({cause})"
        if snapshots.is_owed:
            return f"the last snapshot failed ({snapshots.last_error})"
        if aof is None or not (lacking := aof.stuck_bytes + self._view.unread_bytes()):
            return ""
        cause = aof.last_error or "a cross-shard transaction is incomplete"
        return f"the append-only file lacks the last {lacking} bytes of the write log ({cause})"
