"""The keeper process: tails the write logs into the append-only file, and makes snapshots.

    admin   ROUTER at ipc://   operators on this host: save, status
    bell    rung by workers after a write while the keeper sleeps

A snapshot has its own threads and log readers (snapshots.py), so a slow one does not hold up the append-only file.

Nothing of a full sync is written while it runs: the disk keeps the previous complete state until a snapshot of the new one has finished.
"""

import contextlib
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import zmq

from ... import _engine
from ...errors import ProtocolError, ResponseError, ShmcacheError
from ...limits import (
    ASIDE_SIZE_CHECK_S,
    FILES_CHECK_S,
    KEEPER_POLL_MS,
    KEEPER_STOP_FAILED_SNAPSHOTS_MAX,
    KEEPER_STOP_IDLE_S,
    LIBRARIES_LOOK_MS,
    MOVE_SNAPSHOT_FAILURES_MAX,
    PERSISTENCE_RETRY_MS,
)
from ...persistence.appending import Appender
from ...persistence.blocks import open_cipher
from ...persistence.epoch import save_epoch
from ...persistence.gathering import Gathering
from ...persistence.origin import join
from ...persistence.recovery import prepare_folder
from ...persistence.snapshots import Purpose
from ...protocol.attach import open_reader
from ...protocol.connections.doorbell import Doorbell, Ringer
from ...protocol.shm.directory import Directory
from ...protocol.shm.full_syncs import INCOMPLETE, FullSyncs
from ...protocol.shm.persistence import PersistenceRegion, Row, State, Word
from ...protocol.shm.replication import ReplicationRegion
from ...protocol.wire import codec, control, frames
from ...protocol.wire.moves import SaveReport
from ..common import exit_codes
from ..common.malloc import keep_memory
from ..common.network.poller import Selector
from ..common.network.sockets import limit_router, listen, send_now
from ..common.paths import bell_path, remove_socket
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import KeeperSettings
from ..common.stats import process_stats
from .host import Host
from .libraries import KeptLibraries
from .move_save import MoveSave
from .replacement import ReplacementGuard
from .snapshots import Snapshots
from .tailing import NAME, Overrun, Tailers

if TYPE_CHECKING:
    from .archive import KeeperArchive

_KEPT_BYTES: Final = 8 << 20
_MAPPED_BYTES: Final = 4 << 20
"""For blocks of a megabyte, in each thread."""


class Keeper:
    """The keeper of one instance."""

    def __init__(self, settings: KeeperSettings, log: Any, host: Host) -> None:
        self._settings, self._log = settings, log
        self._folder = Path(settings.data_dir)
        self._cipher = open_cipher(settings.data_key_file)
        self._directory = Directory.open(settings.instance)
        self._region = PersistenceRegion.open(settings.instance, writable=True)
        self._syncs = FullSyncs(settings.instance, self._region.word(Word.FULL_SYNCS))
        self._guard = ReplacementGuard(host.files, self._folder, self._region, log)
        self._host = host = replace(host, files=self._guard.files)
        self._context = zmq.Context(io_threads=1)
        self._admin = self._context.socket(zmq.ROUTER)
        limit_router(self._admin, settings.message_bytes)
        self._selector = Selector()
        self._bell = Doorbell(bell_path(settings.folder, settings.instance, NAME), settings.gid)
        self._ringer = Ringer()
        self._snapshots = Snapshots(settings, self._region, self._cipher, log, host)
        self._snapshots.on_disk_error = lambda error: self._aof.note_failed_snapshot(error) if self._aof else None
        self._is_throttling = False
        self._epoch_due = self._size_due = self._files_due = self._room_due = 0.0
        self._epoch = 1
        self._archive: KeeperArchive | None = None
        self._move: MoveSave | None = None
        self.overtaken = 0
        self._late_saves: list[Callable[[Any], None]] = []
        """They came too late for the running snapshot, and get the next one."""
        self._may_save_last = True
        self._has_gap = False
        """Until the next base: the append-only file has missed writes."""

    # --- the beginning ------------------------------------------------------------------------------
    def start(self, stop: StopFlag) -> bool:
        """Wait for the workers, then take up what is on disk. False if a stop was asked for meanwhile.

        Raises DamagedFile, OSError.
        """
        listen(self._admin, self._settings.endpoint, self._settings.gid)
        # No deadline: a restore from disk can take an hour, and the supervisor ends a start that fails.
        while True:
            snapshot = self._directory.snapshot()
            # Served once is enough: at a stop the workers are on their way out, and what they wrote is still to be read.
            if all(record.generation for record in snapshot.shards):
                break
            if stop.set:
                return False
            time.sleep(0.01)
        self._layout = snapshot
        self._shards = len(snapshot.shards)
        self._reader = open_reader(snapshot)
        prepare_folder(self._folder, self._host.files)
        self._snapshots.open()
        self._libraries = KeptLibraries(self._settings, self._host.files, self._cipher, self._log, self._log_libraries)
        folder, name = self._settings.folder, self._settings.instance
        self._worker_bells = [str(bell_path(folder, name, f"w{shard}")) for shard in range(self._shards)]
        self._rung_at = [-1] * self._shards
        self._aof: Appender | None = None
        self._gathering: Gathering | None = None
        starts: dict[int, int] | None = {}
        if self._settings.aof == "off":
            self._region.store(Word.STATE, State.OFF)
        else:
            starts = self._open_aof(self._settings.aof).begin()
        if self._settings.archive:
            # Its library is only loaded where it is needed.
            from .archive import KeeperArchive

            self._archive = KeeperArchive(self._settings, self._log, self._has_saved_keys)
            self._snapshots.may_retire = self._archive.may_retire
        self._tailers = Tailers(snapshot, self._reader, self._host.clock)
        if starts is None or not self._tailers.open(starts):
            self._has_gap = starts is not None or self._region.state == State.BASING or self._snapshots.is_recovering
            self._rebase("the files on disk do not match the data in memory")
        if self._snapshots.is_recovering and self._snapshots.job is None:
            self._begin_snapshot("the data were recovered to a point before the newest on disk")
        self._selector.add(self._admin, self._on_call)
        self._selector.add_bell(self._bell.fileno(), self._bell.silence)
        return True

    def _open_aof(self, policy: str) -> Appender:
        self._gathering = Gathering() if policy == "always" else None
        self._aof = Appender(
            self._host.files,
            self._folder,
            self._region,
            self._shards,
            policy=policy,
            is_spread=self._layout.table.is_spread,
            instance=self._settings.instance,
            segment_bytes=self._settings.aof_segment_bytes,
            cipher=self._cipher,
            log=self._log,
            made_durable=self._ring_workers,
            pool=self._host.sync_pool,
        )
        return self._aof

    # --- the loop -----------------------------------------------------------------------------------
    def run(self, stop: StopFlag) -> int:
        """Keep until `stop` is set, then write what the disk still lacks. Returns the exit code."""
        self._selector.wake_on_signals()
        while not stop.set:
            self._selector.run(self._sleep_ms(has_read=self._turn()))
        # In a rolling restart the workers go on, and the next keeper writes what this one leaves.
        is_last = self._directory.snapshot().state == "stopping"
        self._snapshots.times.stop()
        if is_last:
            self._finish()
        if self._aof is not None and self._aof.takes:
            self._catch_up()
        self._libraries.keep(self._host.clock())
        self._keep_epoch(self._host.clock())
        if self._aof is not None:
            self._aof.end()
        cause = self._unsaved() if is_last else ""
        if is_last and not cause and self._libraries.last_error:
            cause = f"the function libraries were not saved ({self._libraries.last_error})"
        if cause:
            self._region.store_unsaved(cause)
        if self._archive is not None:
            self._archive.end()
        return exit_codes.UNSAVED if cause else exit_codes.STOPPED

    def _sleep_ms(self, *, has_read: bool) -> float:
        aof = self._aof
        if self._is_throttling:
            return KEEPER_POLL_MS
        if has_read:
            return 0 if aof is not None and aof.policy == "always" else self._tailers.pause_ms()
        if self._is_disk_full:
            return KEEPER_POLL_MS
        if not self._tailers.prepare_wait():
            return 0
        polls = self._snapshots.job is not None or self._tailers.held_bytes or (aof is not None and aof.is_syncing)
        return KEEPER_POLL_MS if polls else LIBRARIES_LOOK_MS

    @property
    def _is_disk_full(self) -> bool:
        """The records stay in the rings meanwhile."""
        return self._aof is not None and not self._aof.takes and not self._aof.needs_base

    def _finish(self) -> None:
        """The workers have ended: go on until the disk has everything, or does not take it."""
        self._follow_syncs()
        self._libraries.keep(self._host.clock())
        self._check_files(self._host.clock())
        snapshots = self._snapshots
        purpose = snapshots.purpose if snapshots.job is not None else Purpose.STOP
        if self._aof is None:
            snapshots.is_owed |= snapshots.job is not None
            is_wanted = self._may_save_last and (self._settings.saves_last or snapshots.times.is_set)
            if is_wanted and not snapshots.has_all(self._tailers.ends()):
                # A running one may end before the last writes.
                snapshots.close()
                snapshots.is_owed = True
        failed_max = self._region.word(Word.SNAPSHOTS_FAILED) + KEEPER_STOP_FAILED_SNAPSHOTS_MAX
        self._snapshots.retry_at, idle_since = 0.0, self._host.clock()
        while self._unsaved() and self._region.word(Word.SNAPSHOTS_FAILED) < failed_max:
            if self._snapshots.is_owed and self._snapshots.may_start(self._host.clock()):
                self._begin_snapshot("the instance is stopping", purpose)
            # A slow fsync within this turn is not idle time.
            idle_s = self._host.clock() - idle_since
            if busy := self._turn():
                self._region.increment(Word.STOP_PROGRESS)
            if busy or self._snapshots.job is not None:
                idle_since = self._host.clock()
            elif idle_s > KEEPER_STOP_IDLE_S:
                return
            self._selector.run(0 if busy else 1)

    def _unsaved(self) -> str:
        """What a cold start would not find; empty if the disk has all that it is to have."""
        aof = self._aof
        if self._syncs.is_running:
            return ""
        if aof is not None and not aof.is_based:
            return f"the append-only file has a gap, and no snapshot could close it ({self._snapshots.last_error or aof.last_error})"
        if self._snapshots.is_owed:
            return f"the last snapshot failed ({self._snapshots.last_error})"
        if aof is None:
            return ""
        lacking = aof.stuck_bytes + self._tailers.held_bytes + self._tailers.lag_bytes()
        cause = aof.last_error or "a cross-shard transaction is incomplete"
        return f"the append-only file lacks the last {lacking} bytes of the write log ({cause})" if lacking else ""

    def _turn(self) -> bool:
        """One look at everything; True if there is more to do at once."""
        now = self._host.clock()
        before = self._snapshots.times.records
        if self._gathering is not None:
            self._gathering.wait(self._tailers.lag_bytes)
        # With `always`, each turn ends with an fsync.
        busy = self._drain() if self._gathering is None and not self._is_throttling else self._catch_up()
        records = self._snapshots.times.records - before
        self._libraries.step(now)
        if now >= self._epoch_due:
            self._keep_epoch(now)
        if now >= self._size_due:
            self._note_size(now)
        if now >= self._files_due:
            self._check_files(now)
        if now >= self._room_due:
            self._check_room(now)
        if self._aof is not None:
            self._aof.step(now)
            if self._gathering is not None:
                self._gathering.synced(records)
            if not self._aof.is_based and self._snapshots.may_start(now) and not self._syncs.is_running:
                self._rebase(self._aof.last_error or "a full sync has ended")
        if self._snapshots.job is not None:
            self._snapshots.watch(self._snapshots.job, self._before_publishing)
        elif self._late_saves:
            late, self._late_saves = self._late_saves, []
            for reply in late:
                self._save(reply, waits=True, is_repeated=True)
        elif self._snapshots.is_recovering and self._aof is None and self._snapshots.may_start(now):
            self._begin_snapshot("the recovered data are not saved yet")
        elif self._snapshots.times.is_due(now) and not self._syncs.is_running:
            self._begin_snapshot("scheduled")
        elif self._needs_compaction(now):
            self._begin_snapshot("the append-only file has grown", Purpose.COMPACTION)
        if self._archive is not None:
            self._archive.step(now, self._aof, self._snapshots.last_number)
            if self._archive.has_advanced():
                self._snapshots.trim_log()
        return busy

    def _note_size(self, now: float) -> None:
        """By the time that the keeper notices a sync, memory may have other data."""
        self._size_due, used_bytes = now + ASIDE_SIZE_CHECK_S, self._total("used_bytes")
        self._follow_syncs(will_write=False)
        if self._aof is None:
            self._guard.used_bytes = None
        elif self._aof.is_based:
            self._guard.used_bytes = used_bytes

    def _check_room(self, now: float) -> None:
        """Throttle writes while the AOF could take the disk space of the running snapshot."""
        self._room_due = now + KEEPER_POLL_MS / 1000
        if self._aof is None or (job := self._snapshots.job) is None:
            self._is_throttling = False
        else:
            self._is_throttling = self._snapshots.compaction.lacks_room(job.walk, self._aof.file_bytes, self._total("used_bytes"))
        with contextlib.suppress(OSError):
            self._is_throttling = self._is_throttling and not self._guard.files.reclaim()

    def _check_files(self, now: float) -> None:
        """Writes to a deleted segment succeed, so no error would show the loss."""
        self._files_due = now + FILES_CHECK_S
        if self._aof is None or not self._aof.has_lost_files():
            return
        self._log.error("files were deleted from the data directory; saving all data again")
        with contextlib.suppress(OSError):
            prepare_folder(self._folder, self._host.files)
            join(self._host.files, self._folder, self._region)
        self._has_gap = True
        self._rebase("files were deleted")

    def _needs_compaction(self, now: float) -> bool:
        """Timed snapshots bound the file by themselves, and their recovery window must stay."""
        aof = self._aof
        if aof is None or not (aof.is_based and aof.takes) or self._snapshots.times.is_set:
            return False
        if self._archive is not None and not self._archive.may_compact(self._snapshots.last, aof.segment):
            return False
        return self._snapshots.compaction.is_due(now, aof.file_bytes, partial(self._total, "used_bytes"))

    def _has_saved_keys(self) -> bool:
        """Whether the files on disk are those of the present data, and these are not empty."""
        if self._aof is not None:
            return self._aof.is_based and self._total("keys") > 0
        last = self._snapshots.last
        return last is not None and last.keys > 0 and not self._snapshots.is_recovering

    def _total(self, name: str) -> int:
        return sum(self._reader.shard_info(shard)[name] for shard in range(self._shards))

    def _log_libraries(self, data: bytes) -> None:
        # They may have come with a sync that began after this turn's check.
        self._follow_syncs(will_write=False)
        self._snapshots.times.records += 1
        if self._aof is not None:
            self._aof.append_libraries(data)

    def _keep_epoch(self, now: float) -> None:
        """Save the epoch after a promotion; a failure is tried again."""
        self._epoch_due = now + PERSISTENCE_RETRY_MS / 1000
        found = self._replication()
        if found.get("role") == "primary" and found["epoch"] != self._epoch:
            with contextlib.suppress(OSError):
                save_epoch(self._host.files, self._folder, found["epoch"])
                self._epoch = found["epoch"]

    def _drain(self) -> bool:
        """Hand on what is new in the logs, a round. True if there was something."""
        aof = self._aof
        self._tailers.pace(aof is not None and aof.takes, is_throttled=self._is_throttling)
        try:
            frames = [] if self._is_disk_full else self._tailers.next_round()
        except Overrun as lost:
            self._overtaken(lost.shard, lost.reason)
            return True
        self._follow_syncs(will_write=bool(frames))
        for _, frame in frames:
            self._snapshots.times.records += frame.last_seq - frame.first_seq + 1
        if frames and aof is not None and aof.takes:
            aof.append(frames)
        return bool(frames)

    def _catch_up(self) -> bool:
        """As `_drain`, up to the logs' present ends, unless the disk is full or a round is incomplete."""
        ends = self._tailers.ends()
        goes_on = has_read = self._drain()
        while goes_on and not self._tailers.has_reached(ends):
            goes_on = self._drain()
        return has_read

    def _follow_syncs(self, *, will_write: bool = True) -> None:
        """Stop all writing if the logs may contain a part of a full sync. Call it after reading them, and before writing."""
        if self._syncs.poll():
            self._snapshots.drop("a full sync has begun")
            if self._aof is not None:
                self._aof.suspend()
            self._snapshots.retry_at = 0.0
        self._guard.check(self._syncs, will_write=will_write)

    def _before_publishing(self) -> None:
        self._follow_syncs()
        self._guard.save_if_owed()

    def _overtaken(self, shard: int, reason: str) -> None:
        """Writes were faster than the disk, by more than a ring."""
        seen = self._syncs.count
        self._follow_syncs()
        if self._syncs.is_running or self._syncs.count != seen:
            # The records of a full sync are not needed.
            self._tailers.open({})
            return
        self.overtaken += 1
        self._log.error("log overrun: a shard's write log was overwritten before it was saved", shard=shard, reason=reason)
        if self._aof is None:
            self._tailers.open({})
        else:
            self._has_gap = True
            self._rebase(f"the log of shard {shard} has a gap")

    def _ring_workers(self) -> None:
        """Only those whose own log has advanced on disk, or that wait for other logs."""
        for shard, path in enumerate(self._worker_bells):
            durable = self._region.row(shard, Row.DURABLE)
            if durable != self._rung_at[shard] or self._region.row(shard, Row.WAITING):
                self._rung_at[shard] = durable
                self._ringer.ring(path)

    def _switch_aof(self, policy: str) -> None:
        """Go on with another policy, as CONFIG SET asks for."""
        aof = self._aof
        if policy == "off":
            ends = self._tailers.ends()
            while aof is not None and aof.takes and not self._tailers.has_reached(ends):
                self._drain()
            self._aof = self._gathering = None
            if aof is not None:
                aof.end()
            self._region.store(Word.STATE, State.OFF)
        elif aof is None:
            self._open_aof(policy)
            self._rebase("requested by a client")
        else:
            aof.policy = policy
            self._gathering = Gathering() if policy == "always" else None
        self._settings = replace(self._settings, aof=policy)
        self._log.info("the fsync policy of the append-only file changed", policy=policy)
        self._tell_workers()

    def _tell_workers(self) -> None:
        """For what writes wait, and when they are refused: not before there is something on the disk that the file leads on from."""
        aof, always = self._aof, self._settings.aof == "always"
        if aof is None or aof.is_based or not always:
            self._region.store(Word.ALWAYS, int(always))
        if aof is None or aof.is_based:
            # Else what was in force stays: the disk may have failed.
            self._region.store(Word.REFUSES, int(aof is not None and self._settings.aof_refuses))

    # --- snapshots ----------------------------------------------------------------------------------
    def _rebase(self, reason: str) -> None:
        """Begin the append-only file anew, with a snapshot that it leads on from."""
        assert self._aof is not None
        self._follow_syncs()
        self._snapshots.retry_at = self._host.clock() + PERSISTENCE_RETRY_MS / 1000
        self._snapshots.drop("the append-only file is restarting")
        self._tailers.open({})
        if self._syncs.is_running:
            return self._aof.suspend()
        self._guard.save_if_owed()
        self._log.info("restarting the append-only file with a snapshot", reason=reason)
        try:
            segment = self._aof.rebase(dict(enumerate(self._tailers.positions)))
        except OSError as error:
            return self._snapshots.failed(str(error))
        self._region.store(Word.FULL_SYNCS, self._syncs.count)
        self._start_snapshot(segment, Purpose.BACKUP, is_base=True)

    def _begin_snapshot(self, reason: str, purpose: Purpose = Purpose.BACKUP) -> None:
        """Does nothing during a full sync."""
        self._catch_up()
        if self._syncs.is_running or self._snapshots.job is not None:
            return
        if self._aof is not None and self._aof.needs_base:
            return self._rebase(reason)
        self._log.info("snapshot started", reason=reason)
        segment = 0
        if self._aof is not None:
            segment = self._aof.rotate()
            if not segment:
                return self._snapshots.failed(self._aof.last_error or "the append-only file is not writable")
        else:
            self._tailers.open({})
        self._start_snapshot(segment, purpose, is_base=False)

    def _start_snapshot(self, segment: int, purpose: Purpose, *, is_base: bool) -> None:
        fields = {"first_segment": segment, "replication": self._replication(), "libraries": self._libraries.for_manifest()}
        self._snapshots.compaction.written_at_snapshot = self._aof.file_bytes if self._aof else 0
        self._snapshots.start(self._layout, self._reader, fields, purpose, partial(self._on_snapshot, is_base=is_base))

    def _on_snapshot(self, *, is_base: bool) -> None:
        self._guard.settle()
        if self._aof is None:
            return
        self._snapshots.compaction.note_snapshot(self._snapshots.last, self._aof.file_bytes, self._total("used_bytes"))
        if is_base:
            self._has_gap = False
            self._aof.based()
            self._tell_workers()

    def _replication(self) -> dict[str, Any]:
        """Whose logs the positions in a snapshot are, for a replica that begins with it."""
        try:
            region = ReplicationRegion.open(self._settings.instance)
        except ShmcacheError:
            return {}
        identity = region.identity()
        region.close()
        return {"history": identity.history, "epoch": identity.epoch, "role": identity.role} if identity else {}

    # --- slot moves ---------------------------------------------------------------------------------
    def _sync(self) -> None:
        """Sync the append-only file now, whatever its policy."""
        self._catch_up()
        if self._aof is not None:
            self._aof.sync()

    def _save_move(self, attempt: str) -> SaveReport:
        """One step towards a disk and an archive that have the data of the first call. The relay repeats it."""
        if self._move is None or self._move.attempt != attempt:
            ends = self._tailers.ends()
            begun = self._snapshots.job.walk.number if self._snapshots.job else self._snapshots.last_number
            self._move = MoveSave(attempt, ends, begun, self._region.word(Word.SNAPSHOTS_FAILED))
        move = self._move
        if move.to_archive is None:
            if not self._has_on_disk(move):
                failures = self._region.word(Word.SNAPSHOTS_FAILED) - move.failures_before
                failure = f"snapshots fail: {self._snapshots.last_error}" if failures > MOVE_SNAPSHOT_FAILURES_MAX else ""
                return SaveReport(trouble=self._region.trouble or failure)
            segment = self._aof.segment if self._aof is not None else 0
            # Only ended segments are archived.
            if self._archive is not None and self._aof is not None and not self._aof.rotate():
                return SaveReport(trouble=self._aof.last_error)
            move.to_archive = segment, self._snapshots.last_number
        return SaveReport(is_saved=True) if self._archive is None else self._archive.report(*move.to_archive)

    def _has_on_disk(self, move: MoveSave) -> bool:
        """If not, it starts what is needed."""
        if self._aof is not None:
            self._sync()
            return self._aof.is_based and all(self._region.row(shard, Row.DURABLE) >= end for shard, end in enumerate(move.ends))
        if self._snapshots.last_number > move.snapshot_before:
            return True
        if self._snapshots.may_start(self._host.clock()):
            self._begin_snapshot("slots are moving to this node")
        return False

    # --- operators ----------------------------------------------------------------------------------
    def _on_call(self, message: list[bytes]) -> None:
        if len(message) < 3:
            return
        route = message[:-2]
        try:
            header = frames.unpack_header(message[-2])
            call, arguments = codec.decode_control(message[-1])
        except ProtocolError as error:
            return self._send([*route, *control.reply(ResponseError("PROTOCOL", str(error)), 0)])

        def reply(result: Any) -> None:
            self._send([*route, *control.reply(result, header.request_id)])

        match call:
            case "save":
                self._save(reply, waits=arguments.get("wait", True), is_repeated=arguments.get("is_repeated", False))
            case "sync":
                self._sync()
                reply({})
            case "save_move":
                reply(self._save_move(str(arguments["attempt"])).to_json())
            case "aof":
                self._switch_aof(str(arguments["policy"]))
                reply({})
            case "save_points":
                self._snapshots.times.save_points = arguments["points"]
                reply({})
            case "compaction":
                compaction = self._snapshots.compaction
                compaction.percentage = int(arguments.get("rewrite_percentage", compaction.percentage))
                compaction.min_bytes = int(arguments.get("rewrite_min_bytes", compaction.min_bytes))
                reply({})
            case "no_save":
                self._may_save_last = False
                reply({})
            case "status":
                reply(self.status())
            case _:
                reply(ProtocolError(f"unknown control call {call!r}"))

    def _save(self, reply: Callable[[Any], None], *, waits: bool, is_repeated: bool) -> None:
        """A caller that waits gets a snapshot with all writes before its first call."""
        snapshots = self._snapshots
        if snapshots.purpose == Purpose.COMPACTION:
            # The next compaction would remove the snapshot that the caller wants to keep.
            snapshots.close()
        may_have_ended = snapshots.job is not None and snapshots.job.walk.shard < 0
        if waits and may_have_ended and (self._late_saves or not is_repeated):
            return self._late_saves.append(reply)
        if snapshots.job is None:
            self._begin_snapshot("asked for")
        if snapshots.job is None:
            reply(ShmcacheError(f"snapshot failed: {INCOMPLETE if self._syncs.is_running else snapshots.last_error}"))
        elif waits:
            snapshots.waiting.append(reply)
        else:
            reply({"number": snapshots.job.walk.number})

    def _send(self, message: list[bytes]) -> None:
        try:
            send_now(self._admin, message)
            self._selector.used(self._admin)
        except zmq.ZMQError:
            pass

    def status(self) -> dict[str, Any]:
        """For operators: what is on disk, what is being done."""
        aof, compaction = None, self._snapshots.compaction
        if self._aof is not None:
            aof = self._aof.status() | {"log_bytes": compaction.log_bytes(self._aof.file_bytes), "base_bytes": compaction.base_bytes, "has_gap": self._has_gap}
        return {
            "instance": self._settings.instance,
            "data_dir": str(self._folder),
            "keys": self._total("keys"),
            "aof": aof,
            "segment_bytes_max": self._settings.aof_segment_bytes,
            **self._snapshots.status(self._total("used_bytes")),
            "archive": self._archive.status() if self._archive is not None else None,
            **self._guard.status(),
            "overtaken": self.overtaken,
            "last_error": self._snapshots.last_error or self._libraries.last_error,
            "process": process_stats(),
        }

    def close(self) -> None:
        """Stop listening."""
        self._snapshots.close()
        self._syncs.close()
        self._selector.close()
        self._bell.close()
        self._ringer.close()
        self._context.destroy(linger=200)
        remove_socket(self._settings.endpoint)


@process_main("keeper", KeeperSettings)
def main(settings: KeeperSettings, stop: StopFlag, log: Any) -> int:
    """Keep until SIGTERM; returns the exit code."""
    keep_memory(_KEPT_BYTES, _MAPPED_BYTES)
    try:
        keeper = Keeper(settings, log, Host())
        if not keeper.start(stop):
            return exit_codes.STOPPED
    except (ShmcacheError, _engine.EngineError, OSError) as error:
        return start_failed(settings, f"keeper: {error}")
    report(settings, ready=True)
    log.debug("keeper ready")
    code = keeper.run(stop)
    keeper.close()
    return code
