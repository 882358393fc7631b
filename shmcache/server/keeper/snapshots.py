"""The life cycle of the keeper's snapshots, from the start of a job to the replies for those who wait."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ... import _engine
from ...errors import ShmcacheError
from ...limits import PERSISTENCE_RETRY_MS
from ...persistence.blocks import Cipher
from ...persistence.lifecycle.markers import forget_recovery, note_recovery, unfinished_recovery_ms
from ...persistence.recovery import sync_names
from ...persistence.retention import Policy
from ...persistence.snapshot_job import SnapshotJob
from ...persistence.snapshots import (
    Manifest,
    Purpose,
    SnapshotWriter,
    read_manifest,
    remove_unfinished,
    snapshot_numbers,
)
from ...persistence.walking import Walk
from ...protocol.attach import open_tailer
from ...protocol.progress import Progress
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.persistence import PersistenceRegion, Text, Word
from ...protocol.shm.progress import pack_progress
from ...protocol.shm.streams import stream_threads
from ..common.function_libraries import LibrariesFile
from ..common.progress import LoggedProgress
from ..common.settings import KeeperSettings
from ..common.versions import OWN_VERSION
from .compaction import Compaction
from .host import Host
from .pruning import Pruner
from .schedule import SnapshotTimes


def _pacing_tailer(log_name: str) -> _engine.LogTailer:
    tailer = open_tailer(log_name, "snapshot", None)
    tailer.pace(tailer.ring_bytes)
    return tailer


class Snapshots:
    """At most one runs at a time. The keeper decides when one starts, since it must fit the AOF."""

    def __init__(
        self,
        settings: KeeperSettings,
        region: PersistenceRegion,
        cipher: Cipher | None,
        log: Any,
        host: Host,
        pruner: Pruner,
    ) -> None:
        self._settings, self._region, self._cipher, self._log = settings, region, cipher, log
        self._folder, self._host, self._pruner = Path(settings.data_dir), host, pruner
        self.times = SnapshotTimes(settings, host.clock)
        self.job: SnapshotJob | None = None
        self.last: Manifest | None = None
        self.is_owed = False
        """The keeper must not stop before the next snapshot has finished."""
        self.retry_at = 0.0
        self.last_error = ""
        self.waiting: list[Callable[[Any], None]] = []
        """Each gets the result or the error of the running snapshot."""
        self.on_disk_error: Callable[[OSError], None] = lambda _: None
        self.purpose = Purpose.BACKUP
        """Of the running snapshot."""
        self.compaction = Compaction(settings)
        self._made = self._compactions = 0

    def open(self) -> None:
        """Find the newest snapshot on disk. Raises DamagedFile, OSError."""
        for name in remove_unfinished(self._folder, self._host.files):
            self._log.warning("removing an incomplete snapshot left by a crash", snapshot=name)
        numbers = snapshot_numbers(self._folder)
        self.last = read_manifest(self._folder, numbers[-1]) if numbers else None
        self._region.store(Word.SNAPSHOTTING, 0)
        self.is_owed = self.is_recovering
        try:
            sync_names(self._host.files, self._folder)
            # An unfinished recovery needs the older files.
            self._pruner.note_snapshot(0 if self.is_recovering else self.last_number, self.policy)
        except OSError as error:
            self._log.error("cannot sync the data directory", reason=str(error))
            self.is_owed = True
        self._note_recovery()
        self.compaction.note_snapshot(self.last, 0, None)
        self.times.resume(time.time_ns() // 1_000_000)

    @property
    def policy(self) -> Policy:
        """A start with the wrong `--snapshot-keep` deletes nothing before it has made a snapshot."""
        keep = self._settings.snapshot_keep if self._made else 0
        return Policy(keep, self.times.is_set, log_bytes_max=self.compaction.log_bytes_max)

    @property
    def is_recovering(self) -> bool:
        """Whether the result of a point-in-time recovery is yet to be saved."""
        return self._region.word(Word.RECOVERED_TO_MS) > 0 and not self._has_lineage()

    def _note_recovery(self) -> None:
        """Raises OSError."""
        if not self.is_recovering:
            self._region.store(Word.RECOVERED_TO_MS, 0)
            forget_recovery(self._host.files, self._folder)
        elif (until_ms := self._region.word(Word.RECOVERED_TO_MS)) != unfinished_recovery_ms(self._folder):
            note_recovery(self._host.files, self._folder, until_ms)

    def _has_lineage(self) -> bool:
        return self.last is not None and self.last.lineage == self._region.word(Word.LINEAGE)

    def has_all(self, log_ends: list[int]) -> bool:
        """Whether nothing has changed since the newest snapshot."""
        ends = [shard.end for shard in self.last.shards] if self.last else []
        is_current = self._has_lineage() and ends == log_ends and not self.times.records
        # An operator may have deleted it.
        return is_current and self.last_number in snapshot_numbers(self._folder)

    @property
    def last_number(self) -> int:
        return self.last.number if self.last else 0

    def may_start(self, now: float) -> bool:
        """Whether none runs, and the pause after a failure is over."""
        return self.job is None and now >= self.retry_at

    def start(
        self,
        directory: DirectorySnapshot,
        reader: _engine.Reader,
        fields: dict[str, Any],
        purpose: Purpose,
        on_finished: Callable[[], None],
    ) -> None:
        """`fields` go into the manifest. `on_finished` runs before anybody hears of the snapshot."""
        number = max([*snapshot_numbers(self._folder), self.last_number]) + 1
        self.purpose = Purpose.RECOVERY if self.is_recovering else purpose
        fields = fields | {
            "instance": self._settings.instance,
            "lineage": self._region.word(Word.LINEAGE),
            "is_spread": directory.table.is_spread,
            "release": OWN_VERSION,
            "key": self._cipher.key_id if self._cipher else "",
        }
        try:
            level = self._settings.snapshot_level
            writer = SnapshotWriter(self._host.files, self._folder, number, level=level, cipher=self._cipher)
        except OSError as error:
            self.on_disk_error(error)
            return self.failed(str(error))
        logs = [record.log_name for record in directory.shards]
        libraries = LibrariesFile(self._settings.folder, self._settings.instance, self._settings.gid).paths
        walk = Walk(writer, reader, len(logs), lambda shard: _pacing_tailer(logs[shard]), fields, libraries)
        threads = min(stream_threads(len(logs)), writer.threads_max)
        self.job = SnapshotJob(walk, threads, self._host.start_thread)
        self._on_finished = on_finished
        self._progress = LoggedProgress("snapshot", self._log, self._publish_progress)
        self._progress.note(0, 1000)
        self.times.begun()
        self._region.store(Word.SNAPSHOTTING, number)

    def _publish_progress(self, progress: Progress) -> None:
        self._region.store(Word.SNAPSHOT_PROGRESS, pack_progress(progress))
        self._region.increment(Word.STOP_PROGRESS)

    def watch(self, job: SnapshotJob, validate: Callable[[], None]) -> None:
        """`validate` is the last chance to `drop` a snapshot whose files are written."""
        self._progress.note(job.walk.permille, 1000, (job.walk.walked_bytes, job.walk.synced_files))
        if job.error is not None:
            if isinstance(job.error, OSError):
                self.on_disk_error(job.error)
            self.drop(str(job.error))
        elif job.walk.manifest is not None:
            self._finish(job.walk.manifest, job.began)
        elif job.is_written:
            validate()
            job.walk.purpose = self.purpose
            job.publish()

    def _finish(self, manifest: Manifest, began: float) -> None:
        self.close()
        self.last, self.last_error, self.is_owed = manifest, "", False
        self._region.store(Word.SNAPSHOTTING, 0)
        self._region.store(Word.LAST_SNAPSHOT_MS, manifest.ended_ms)
        self.times.made(manifest)
        self._made += 1
        self._compactions += manifest.purpose == Purpose.COMPACTION
        self._on_finished()
        result = {"number": manifest.number, "bytes": manifest.bytes, "keys": manifest.keys}
        self._log.info("snapshot finished", **result, seconds=round(time.monotonic() - began, 3))
        try:
            self._note_recovery()
        except OSError as error:
            self._log.warning("cannot remove the marker of the recovery", reason=str(error))
        self._pruner.note_snapshot(manifest.number, self.policy)
        self._pruner.step(self.policy)
        self._answer(result)

    def drop(self, reason: str) -> None:
        """End the running snapshot, if there is one, as a failure."""
        if self.job is not None:
            self.close()
            self.failed(reason)

    def failed(self, reason: str) -> None:
        self.last_error = reason
        self._region.store(Word.SNAPSHOTTING, 0)
        self._region.store_text(Text.SNAPSHOT_ERROR, reason)
        self._region.increment(Word.SNAPSHOTS_FAILED)
        self._log.error("snapshot failed", reason=reason)
        self.retry_at = self._host.clock() + PERSISTENCE_RETRY_MS / 1000
        self.times.failed(self.retry_at)
        self.compaction.note_failure(self._host.clock())
        self._answer(ShmcacheError(f"snapshot failed: {reason}"))

    def _answer(self, result: Any) -> None:
        waiting, self.waiting = self.waiting, []
        for reply in waiting:
            reply(result)

    def status(self, used_bytes: int) -> dict[str, Any]:
        """The snapshots' part of the keeper's status. The used memory estimates the size of a running one."""
        making = last = None
        if self.job is not None:
            walk = self.job.walk
            making = {
                "number": walk.number,
                "shard": walk.shard,
                "bytes": walk.walked_bytes,
                "expected_bytes": used_bytes,
                "seconds": time.monotonic() - self.job.began,
                "permille": walk.permille,
                "purpose": str(self.purpose),
            }
        if self.last is not None:
            names = "number", "began_ms", "ended_ms", "bytes", "keys"
            last = {name: getattr(self.last, name) for name in names}
        return {
            "snapshots": snapshot_numbers(self._folder),
            "last_snapshot": last,
            "making": making,
            "made": self._made,
            "compactions": self._compactions,
            "rewrite_percentage": self.compaction.percentage,
            "rewrite_min_bytes": self.compaction.min_bytes,
            "snapshot_overdue": self.times.is_overdue(self._host.clock()),
            "short_window": self._pruner.warning,
            "save_points": self.times.save_points,
            "snapshot_every_ms": self._settings.snapshot_every_ms,
            "snapshot_after_writes": self._settings.snapshot_after_writes,
            "records_since_snapshot": self.times.records,
        }

    def close(self) -> None:
        """Wait for the job's threads. Its files are removed unless it has published them."""
        job, self.job = self.job, None
        if job is not None:
            job.close()
