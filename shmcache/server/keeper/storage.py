"""The parts that the keeper works with: logs, AOF, snapshots and archive. It is the core's `View`."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...persistence.appending import Appender
from ...persistence.blocks import open_cipher
from ...persistence.gathering import Gathering
from ...persistence.lifecycle.keeper_steps import Started
from ...persistence.lifecycle.messages import Status
from ...persistence.recovery import prepare_folder
from ...protocol.attach import open_reader
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.full_syncs import FullSyncs
from ...protocol.shm.persistence import PersistenceRegion, State, Word
from ...protocol.wire.moves import SaveReport
from ..common.settings import KeeperSettings
from ..common.stats import process_stats
from .host import Host
from .pruning import Pruner
from .replacement import ReplacementGuard
from .snapshots import Snapshots
from .tailing import Tailers

if TYPE_CHECKING:
    from .archive import KeeperArchive


class Storage:
    def __init__(self, settings: KeeperSettings, log: Any, host: Host) -> None:
        self._settings, self._log, self.folder = settings, log, Path(settings.data_dir)
        self._cipher = open_cipher(settings.data_key_file)
        self.region = PersistenceRegion.open(settings.instance, writable=True)
        self.syncs = FullSyncs(settings.instance, self.region.word(Word.FULL_SYNCS))
        self.pruner = Pruner(host, self.folder, log)
        self.guard = ReplacementGuard(host.files, self.folder, self.region, log, self.pruner.reclaim)
        self.host = replace(host, files=self.guard.files)
        self.aof: Appender | None = None
        self.gathering: Gathering | None = None
        self.archive: KeeperArchive | None = None
        self.snapshots = Snapshots(settings, self.region, self._cipher, log, self.host, self.pruner)
        self.snapshots.on_disk_error = lambda why: self.aof.note_failed_snapshot(why) if self.aof else None

    def open(self, layout: DirectorySnapshot, on_durable: Callable[[], None]) -> Started:
        """Raises DamagedFile, OSError."""
        self.layout, self.reader, self._on_durable = layout, open_reader(layout), on_durable
        prepare_folder(self.folder, self.host.files)
        self.snapshots.open()
        self.set_policy(self._settings.aof)
        starts = self.aof.begin() if self.aof else {}
        if self._settings.archive:
            # Its library is only loaded where it is needed.
            from .archive import KeeperArchive

            self.archive = KeeperArchive(
                self._settings,
                self._log,
                self.region.word(Word.LINEAGE),
                self.pruner.ended_segments,
                self._has_saved_keys,
                lambda: self.snapshots.times.is_set,
            )
            self.pruner.archiver = self.archive.archiver
        self.tailers = Tailers(layout, self.reader, self.host.clock)
        return Started(starts is not None, is_overrun=starts is not None and not self.tailers.open(starts))

    def set_policy(self, policy: str) -> None:
        self.gathering = Gathering() if policy == "always" else None
        if policy == "off":
            if self.aof is not None:
                self.aof.end()
            self.aof = None
            self.region.store(Word.STATE, State.OFF)
        elif self.aof is not None:
            self.aof.policy = policy
        else:
            self.aof = Appender(
                self.host.files,
                self.folder,
                self.region,
                len(self.layout.shards),
                policy=policy,
                is_spread=self.layout.table.is_spread,
                instance=self._settings.instance,
                segment_bytes=self._settings.aof_segment_bytes,
                cipher=self._cipher,
                log=self._log,
                made_durable=self._on_durable,
                pool=self.host.sync_pool,
            )

    @property
    def is_disk_full(self) -> bool:
        """The records stay in the rings meanwhile."""
        return self.aof is not None and not self.aof.takes and not self.aof.needs_base

    def log_ends(self) -> list[int]:
        return self.tailers.ends()

    def unread_bytes(self) -> int:
        return self.tailers.held_bytes + self.tailers.lag_bytes()

    def archived(self, segment: int, snapshot: int) -> SaveReport:
        return SaveReport(is_saved=True) if self.archive is None else self.archive.report(segment, snapshot)

    def needs_compaction(self, now: float) -> bool:
        """Also deletes what retention no longer keeps: one plan decides both."""
        aof, compaction = self.aof, self.snapshots.compaction
        if not compaction.begins_check(now, aof.file_bytes if aof else 0, self.pruner.stride_bytes):
            return False
        if aof is None:
            return self.pruner.step(self.snapshots.policy)
        sizes = compaction.log_bytes(aof.file_bytes), compaction.snapshot_bytes(self.total("used_bytes"))
        is_due = self.pruner.step(self.snapshots.policy, aof.segment, *sizes)
        self.tailers.limit_lag(self.pruner.stride_bytes)
        return is_due and aof.is_based and aof.takes and now >= compaction.retry_at

    def _has_saved_keys(self) -> bool:
        """Whether the files on disk are those of the present data, and these are not empty."""
        if self.aof is not None:
            return self.aof.is_based and self.total("keys") > 0
        last = self.snapshots.last
        return last is not None and last.keys > 0 and not self.snapshots.is_recovering

    def total(self, name: str) -> int:
        return sum(self.reader.shard_info(shard)[name] for shard in range(len(self.layout.shards)))

    def status(self, overruns: int, *, has_gap: bool) -> dict[str, Any]:
        aof, compaction = None, self.snapshots.compaction
        if self.aof is not None:
            aof = self.aof.status() | {"log_bytes": compaction.log_bytes(self.aof.file_bytes)}
            aof |= {"base_bytes": compaction.base_bytes, "has_gap": has_gap}
        status = Status(
            instance=self._settings.instance,
            data_dir=str(self.folder),
            keys=self.total("keys"),
            aof=aof,
            segment_bytes_max=self._settings.aof_segment_bytes,
            archive=self.archive.status() if self.archive is not None else None,
            overtaken=overruns,
            last_error=self.snapshots.last_error,
            process=process_stats(),
        )
        return {**status, **self.snapshots.status(self.total("used_bytes")), **self.guard.status()}
