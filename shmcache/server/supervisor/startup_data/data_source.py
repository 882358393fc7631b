"""Where the data of a start come from: the regions in /dev/shm, else the disk, else nowhere."""

import contextlib
import time
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from ....config import Config
from ....errors import ConfigError, InstanceNotFound, LayoutMismatch, NoSpace, ShmcacheError
from ....persistence.aside.saving import save_aside
from ....persistence.blocks import Cipher, open_cipher
from ....persistence.epoch import saved_epoch
from ....persistence.files import OS_FILES
from ....persistence.libraries import NAME as LIBRARIES
from ....persistence.libraries import load as load_libraries
from ....persistence.libraries import logged_changes, of_manifest, unpack
from ....persistence.origin import is_of, is_restored, join, last_rewind_ms, newest_files
from ....persistence.point_in_time import find_restore_at, unfinished_recovery_ms
from ....persistence.recovery import (
    FETCHING,
    NOWHERE,
    Restore,
    check_keys,
    close_open_segments,
    find_restore,
    followed_from,
    prepare_folder,
    time_text,
)
from ....persistence.segments import Scan, segment_numbers
from ....persistence.snapshots import snapshot_numbers
from ....protocol.shm.directory import SHARDS_MAX
from ....protocol.shm.names import persistence_name
from ....protocol.shm.persistence import PersistenceRegion, Row, State, Word
from ....protocol.shm.regions import opened, unlink_region
from ....protocol.shm.replication import Completeness, Followed, ReplicationRegion, new_identity
from ...common.foreign_keys import refuse_foreign_keys
from ...common.function_libraries import NONE, LibrariesFile
from ...common.settings import RestoreSettings, WorkerSettings
from ..node_names import restore_url
from ..plan import Plan
from ..progress import Steps
from ..regions import Leftover, adoptable, fits, leftovers, list_objects, remove_regions
from .resharding import repair, reshard, undo_half_set_aside
from .restored_slots import has_no_backup_yet


@dataclass(frozen=True, slots=True)
class Found:
    """Where the data of a start come from."""

    warm: frozenset[int]
    restore: Restore | None = None
    followed: Followed | None = None
    """Of data from an archive: the logs that they are a state of, and at which positions."""
    rewound_ms: int = 0
    """When an operator's restore to an earlier state was loaded; 0: this start is none."""
    has_gap: bool = False
    """The append-only file had restarted, and the snapshot for that never finished."""
    is_complete: bool = False
    """Every shard of the earlier run is still in /dev/shm."""

    def begins_as_replica(self, config: Config) -> bool:
        """Whether no write must come in between the data and the log that is followed: no full copy would undo it."""
        return self.followed is not None and bool(config.replication.replica_of)

    def begin(self, worker: WorkerSettings, config: Config) -> WorkerSettings:
        """Have a worker begin with these data."""
        restore, found = None, self.restore
        if found is not None:
            restore = RestoreSettings(snapshot=found.snapshot.number if found.snapshot else 0, segments=tuple(found.segments), until_ms=found.until_ms, rewound_ms=self.rewound_ms or last_rewind_ms(found.folder))
        primary = config.replication.replica_of if self.begins_as_replica(config) else ""
        return replace(worker, create=worker.shard not in self.warm, restore=restore, replica_of=primary)

    def text(self, keys: int) -> str:
        """For the line that says that the instance is ready."""
        if self.warm:
            return f"warm with {keys} keys"
        if self.restore is None:
            return "empty"
        source = f"snapshot {self.restore.snapshot.number}" if self.restore.snapshot else "the append-only file"
        return f"{keys} keys read from {source}"

    def why_empty(self, config: Config) -> str:
        """For the history."""
        if self.warm or self.restore is not None:
            return self.text(0)
        memory = "a cold start" if config.instance.cold else "no data in /dev/shm"
        return f"{memory}, and {'nothing in the data directory' if config.persistence.data_dir else 'no --data-dir'}"


def with_slot_table(config: Config, plan: Plan, *, is_sharded: bool) -> Plan:
    """A sharded node spreads its slots, unless only that would move its data and cost its replicas a full sync."""
    if not is_sharded or plan.workers == 1:
        return plan
    with contextlib.suppress(LayoutMismatch):
        left = [] if config.instance.cold else [item for item in leftovers(plan.instance) if item.info]
        if left and all(fits(item, plan.table, plan.shard_memory_bytes) for item in left):
            return plan
    return replace(plan, is_spread=True)


def find_data(config: Config, plan: Plan, log: Any, steps: Steps, forbidden: bytes | None = None) -> Found:
    """Look at what an earlier run left in /dev/shm and on disk; what is of no use in /dev/shm is removed.

    `forbidden`: as `forbidden_in_memory`. Raises ConfigError, LayoutMismatch, DamagedFile, OSError.
    """
    # A recovery to a point in time may be refused, so it keeps the regions until it has found its files.
    replaces_later = config.instance.cold and bool(config.persistence.until and config.persistence.data_dir)
    if config.instance.cold and not replaces_later and (freed := remove_regions(plan.instance, keep_history=True, progress=steps.begin("cleanup"))):
        log.info("cold start: regions of an earlier run removed", freed_bytes=freed)
    if not replaces_later:
        undo_half_set_aside(plan.instance)
    folder = Path(config.persistence.data_dir) if config.persistence.data_dir else None
    if folder is None:
        left = leftovers(plan.instance)
        warm = adoptable(left)
        if warm and _is_half_restored(plan.instance):
            raise ConfigError(
                "data_dir: an earlier start was interrupted while it loaded from disk, so the data in "
                "/dev/shm are incomplete: specify the same --data-dir again, or --cold to start empty"
            )
        is_complete = any(item.info is not None and item.info["shards"] <= len(warm) for item in left)
        if warm and not is_complete and not config.cluster.cluster:
            # The logs of the lost shards restart, so replicas must not take this for the same history.
            ReplicationRegion.reshard(plan.instance, plan.workers)
        return Found(_fitted(config, plan, left, warm, forbidden, log, steps), is_complete=is_complete)
    cipher = open_cipher(config.persistence.data_key_file)
    prepare_folder(folder)
    check_keys(folder, cipher)
    warm, left, trouble = (frozenset[int](), [], None) if replaces_later else _usable(plan)
    if warm and not _belongs(config, left, folder, log):
        warm = frozenset()
    until_ms = config.persistence.until
    if warm and until_ms:
        raise ConfigError("until: there are data in /dev/shm: add --cold to replace them with the data of that time")
    if warm:
        if _has_other_files(plan.instance, folder):
            _save_files(folder, log)
        return Found(_fitted(config, plan, left, warm, forbidden, log, steps), is_complete=True)
    if is_fetched := _fetch(config, folder, log, steps):
        check_keys(folder, cipher)
    if resumed_ms := 0 if until_ms or is_fetched else unfinished_recovery_ms(folder):
        log.warning("repeating a point-in-time recovery whose snapshot had not finished", until=time_text(resumed_ms))
    scan = close_open_segments(OS_FILES, folder, cipher, log)
    try:
        restore = find_restore_at(folder, until_ms or resumed_ms, cipher) if until_ms or resumed_ms else find_restore(folder, cipher=cipher)
    except ConfigError as error:
        if is_fetched or not restore_url(config):
            raise
        raise ConfigError(f"{error}. The archive is read only into an empty --data-dir") from None
    if replaces_later and restore is None and any(item.name.endswith(".data") for item in list_objects(plan.instance)):
        raise ConfigError(f"until: {folder} has no snapshot or append-only file to recover from; the data in /dev/shm are kept")
    if trouble is not None:
        if restore is None:
            # Nothing else has what may be in there.
            raise trouble
        log.warning("the data in /dev/shm cannot be used; loading from disk instead", reason=str(trouble).partition(": start with --cold")[0])
    remove_regions(plan.instance, keep_history=True, progress=steps.begin("cleanup"))
    if restore is None:
        log.info("nothing on disk: starting empty", data_dir=str(folder))
    else:
        log.info(
            "loading data from disk", snapshot=restore.snapshot.number if restore.snapshot else None, segments=len(restore.segments),
            until_ms=until_ms, log_ends_ms=scan.last_ms if scan is not None else None,
        )  # fmt: skip
    rewound_ms = time.time_ns() // 1_000_000 if until_ms or is_restored(folder) else 0
    has_gap = not rewound_ms and _has_gap(restore, scan) and not (resumed_ms and scan and not scan.last_stamp)
    return Found(frozenset(), restore, followed_from(restore, scan) if restore else None, rewound_ms, has_gap)


def _has_gap(restore: Restore | None, last: Scan | None) -> bool:
    """Whether the last segment is newer than all that is loaded."""
    if last is None or restore is None:
        return last is not None
    if restore.segments:
        return restore.segments[-1] < last.meta.number
    return restore.snapshot is not None and restore.snapshot.ended_ms < last.meta.created_ms


def _fetch(config: Config, folder: Path, log: Any, steps: Steps) -> bool:
    """Fill an empty data folder from the archive, if one is given; whether it did. Raises ArchiveError, ConfigError, DamagedFile, OSError."""
    url = restore_url(config)
    if not url and not (folder / FETCHING).exists():
        return False
    # Most starts need neither this nor the library behind it.
    from ....persistence.fetching import Fetching, is_empty, unfinished

    begun = unfinished(folder)
    if begun and not url:
        raise ConfigError(f"restore: a restore from {begun} into {folder} is not finished: specify --restore {begun} again, or empty the directory")
    if url and (begun or is_empty(folder)):
        if not begun and has_no_backup_yet(config):
            log.warning("this instance's archive has no backup yet: nothing is restored", restore=url)
            return False
        Fetching(url, folder, OS_FILES, log, config.persistence.until, steps.begin("download")).run()
        # Of whatever was here before; those of the archive are in its snapshot and its log.
        (folder / LIBRARIES).unlink(missing_ok=True)
        return True
    if url:
        log.info("the data directory has data: nothing is fetched from the archive; that needs an empty one, and --cold", data_dir=str(folder), restore=url)
    return False


def restore_libraries(config: Config, plan: Plan, found: Found, log: Any) -> None:
    """The libraries of functions, where the data are kept on disk. Before any process starts. Raises DamagedFile, WrongKey, OSError."""
    if not config.persistence.data_dir:
        return
    file = LibrariesFile(plan.folder, plan.instance, plan.gid)
    cipher = open_cipher(config.persistence.data_key_file)
    _bring_back(Path(config.persistence.data_dir), file, found.restore, cipher, log, is_warm=bool(found.warm))


def _bring_back(folder: Path, file: LibrariesFile, restore: Restore | None, cipher: Cipher | None, log: Any, *, is_warm: bool) -> None:
    """At a start, before any process looks: what is on the disk is in force, as the data that are read from there; warm data have theirs already.

    Raises DamagedFile, WrongKey, OSError.
    """
    if is_warm and file.version() is not None:
        return
    data = _on_disk(folder, restore, cipher)
    if data is not None and data != file.read():
        file.write(data)
        log.info("loading function libraries from disk")


def _on_disk(folder: Path, restore: Restore | None, cipher: Cipher | None) -> bytes | None:
    """None if the disk knows of none."""
    restore = restore or Restore(folder, None, ())
    # An earlier release's append-only file without a snapshot has only the newest.
    goes_back = bool(restore.until_ms and (restore.snapshot or logged_changes(folder, restore.segments)))
    if not goes_back and (found := load_libraries(folder, cipher)) is not None:
        return found[0]
    for name in logged_changes(folder, restore.segments, restore.until_ms)[-1:]:
        return unpack((folder / name).read_bytes(), str(folder / name), cipher)[0]
    data = of_manifest(restore.snapshot, cipher) if restore.snapshot else None
    return data or (NONE if goes_back or is_restored(folder) else None)


def refuse_incomplete_primary(config: Config, plan: Plan, found: Found) -> None:
    """Omitting `--replica-of` promotes a replica, so the rule of `promote` applies. Raises ConfigError."""
    if not found.warm or config.replication.replica_of or config.cluster.cluster:
        return
    with contextlib.suppress(InstanceNotFound, LayoutMismatch), contextlib.closing(ReplicationRegion.open(plan.instance)) as region:
        if (identity := region.identity()) and identity.configured and region.completeness() is Completeness.SYNCING:
            raise ConfigError(
                f"replica_of: this replica stopped during a full sync, so its data are incomplete: start it with --replica-of {identity.configured}. "
                "Then `shmcache promote --accept-loss` keeps these data as they are. With --cold it loads its data directory instead, or starts empty"
            )


def begin_as_replica(config: Config, plan: Plan, found: Found) -> None:
    """A replica that begins with its primary's snapshot asks for the log from there, not for a copy of everything. Before the relay starts."""
    if not found.begins_as_replica(config):
        return
    assert found.followed is not None
    region = ReplicationRegion.take(plan.instance, plan.workers, gid=plan.gid)
    identity = region.identity() or new_identity()
    region.store_identity(replace(identity, followed={config.replication.replica_of: found.followed}))
    region.close()


def restore_epoch(config: Config, plan: Plan, found: Found) -> bool:
    """Give a promoted primary that starts from disk its epoch back, before the relay starts. Returns whether it is one."""
    if found.restore is None or config.replication.replica_of:
        return False
    epoch = saved_epoch(found.restore.folder, found.restore.snapshot)
    if epoch > 1:
        with contextlib.closing(ReplicationRegion.take(plan.instance, plan.workers, gid=plan.gid)) as region:
            region.store_identity(replace(new_identity(), epoch=epoch))
    return epoch > 1


def _fitted(
    config: Config, plan: Plan, left: list[Leftover], warm: frozenset[int], forbidden: bytes | None, log: Any, steps: Steps
) -> frozenset[int]:
    """Shards that start warm, after what is there has moved if it does not fit the workers. Raises ConfigError, NoSpace."""
    moved = partial(steps.begin("resharding"), total=1000)
    if warm and forbidden is not None:
        repair(config, plan, [item for item in left if item.shard in warm], log)
        note = steps.begin("key check")
        for checked, shard in enumerate(sorted(warm)):
            note(checked, len(warm))
            refuse_foreign_keys(plan.instance, shard, forbidden, "/dev/shm")
        # A client that still maps these regions would report the keys of other sets as missing.
        reshard(config, plan, left, log, moves_all=True, progress=moved)
    elif config.memory.layout == 1 and any(item.info and item.info["has_short_headers"] for item in left):
        reshard(config, plan, left, log, moves_all=True, progress=moved)
    elif all(fits(item, plan.table, plan.shard_memory_bytes) for item in left):
        return warm
    else:
        reshard(config, plan, left, log, progress=moved)
    return frozenset(range(plan.workers))


def _usable(plan: Plan) -> tuple[frozenset[int], list[Leftover], ShmcacheError | None]:
    """Shards whose regions can be used: all of them or none, as the disk has the same or more; what is there; and why not, if there is something
    that cannot.
    """
    try:
        found = leftovers(plan.instance)
        warm = adoptable(found)
        if not warm:
            return warm, found, None
        shards = next(item.info["shards"] for item in found if item.info is not None)
        if len(warm) < shards and max(warm) < SHARDS_MAX:
            if not any(item.info["keys"] for item in found if item.info is not None):
                # A start that ended between two shards leaves this, and there is nothing to protect.
                return frozenset(), found, None
            kept = ", ".join(map(str, sorted(warm)))
            raise ConfigError(f"only shard(s) {kept} of {shards} are left in /dev/shm: start with --cold to begin empty")
        if _is_half_restored(plan.instance):
            raise ConfigError("an earlier start was interrupted while it loaded from disk: start with --cold to begin empty")
        # Whose logs these are, and how they are followed, stands there.
        with contextlib.suppress(InstanceNotFound):
            ReplicationRegion.open(plan.instance).close()
    except (LayoutMismatch, ConfigError) as error:
        return frozenset(), [], error
    return warm, found, None


def _belongs(config: Config, left: list[Leftover], folder: Path, log: Any) -> bool:
    """Whether what is in /dev/shm may go on as the data of this folder. Raises OSError."""
    has_files = bool(snapshot_numbers(folder) or segment_numbers(folder))
    has_keys = any(item.info["keys"] for item in left if item.info is not None)
    if (has_files or restore_url(config)) and not has_keys and not _has_region(config.instance.name):
        log.warning("a run without a data directory has left no keys in /dev/shm: loading the saved data", data_dir=str(folder))
        return False
    if not has_files:
        log.warning("the data directory is empty: keeping the data in /dev/shm and saving them there", data_dir=str(folder))
        return True
    if is_restored(folder):
        log.warning("the data directory was restored to an earlier state: loading it and discarding the data in /dev/shm", data_dir=str(folder))
        return False
    try:
        region = PersistenceRegion.open(config.instance.name)
    except InstanceNotFound:
        log.warning("the data in /dev/shm come from a run without a data directory, and replace those in the directory", data_dir=str(folder))
        return True
    try:
        if is_of(region, folder):
            return True
    finally:
        region.close()
    log.warning("the data in /dev/shm do not belong to this data directory: loading the directory and discarding them", data_dir=str(folder))
    return False


def _has_region(instance: str) -> bool:
    """Whether the data in /dev/shm were last served with a data directory."""
    with contextlib.suppress(FileNotFoundError), opened(persistence_name(instance)):
        return True
    return False


def _has_other_files(instance: str, folder: Path) -> bool:
    """Whether the data in /dev/shm had no data directory, or its files were exchanged since the stop."""
    with contextlib.suppress(InstanceNotFound):
        return PersistenceRegion.open(instance).word(Word.FILES_AT_STOP) not in (0, newest_files(folder))
    return True


def _save_files(folder: Path, log: Any) -> None:
    """Before the data in /dev/shm replace them. Raises NoSpace."""
    try:
        save_aside(OS_FILES, folder, "other data in /dev/shm", log)
    except OSError as error:
        raise NoSpace(f"the data in /dev/shm would replace the files in {folder}, which cannot be kept in aside/: {error}") from None


def _is_half_restored(instance: str) -> bool:
    """Whether an earlier start ended while it read from disk. Raises LayoutMismatch if that cannot be told."""
    try:
        region = PersistenceRegion.open(instance)
    except InstanceNotFound:
        return False
    try:
        return region.is_restoring
    finally:
        region.close()


def take_region(config: Config, plan: Plan, found: Found, log: Any) -> None:
    """Make the persistence region, or take the one that belongs to the warm data, before any worker starts."""
    is_known = bool(found.warm and config.persistence.data_dir) and _has_region(plan.instance)
    if not is_known:
        with contextlib.suppress(FileNotFoundError):
            unlink_region(persistence_name(plan.instance))
    if not config.persistence.data_dir:
        return
    region = PersistenceRegion.take(plan.instance, plan.workers, gid=plan.gid)
    try:
        aof = config.persistence.aof
        if found.warm and not is_known:
            for shard in range(plan.workers):
                region.store_row(shard, Row.BASE, NOWHERE)
        if not found.warm:
            region.store(Word.CONTINUES, found.restore.last_segment if found.restore else 0)
        # The disk knows of a recovery only once its keeper has started, and another --workers gives a new region.
        if until_ms := found.restore.until_ms if found.restore else unfinished_recovery_ms(Path(config.persistence.data_dir)):
            region.store(Word.RECOVERED_TO_MS, until_ms)
        region.store(Word.UNSAVED, 0)
        region.store(Word.FILES_AT_STOP, 0)
        region.store(Word.ALWAYS, int(aof == "always"))
        region.store(Word.REFUSES, int(aof != "off" and config.persistence.aof_on_error == "refuse"))
        if aof == "off":
            region.store(Word.STATE, State.OFF)
        elif not (found.warm and region.state in (State.BASING, State.FAILED)):
            # That what is on disk leads nowhere is still so for data that were found warm.
            region.store(Word.STATE, State.STARTING)
        _join(region, Path(config.persistence.data_dir), log)
    finally:
        region.close()


def _join(region: PersistenceRegion, folder: Path, log: Any) -> None:
    try:
        join(OS_FILES, folder, region)
    except OSError as error:
        # The disk is full, say: what the two have in common stays valid.
        log.warning("the data directory is not writable", data_dir=str(folder), reason=str(error))


def sign_off(config: Config, plan: Plan, log: Any) -> None:
    """At an ordered stop: copies of the folder that were made while the instance ran are of an earlier state than what stays in /dev/shm."""
    if config.persistence.data_dir:
        region = PersistenceRegion.open(plan.instance, writable=True)
        region.store(Word.FILES_AT_STOP, newest_files(Path(config.persistence.data_dir)))
        _join(region, Path(config.persistence.data_dir), log)
        region.close()


def add_region(plan: Plan, folder: Path, log: Any) -> None:
    """Make the persistence region while workers serve: nothing on disk leads to the data. Raises NoSpace."""
    _save_files(folder, log)
    region = PersistenceRegion.take(plan.instance, plan.workers, gid=plan.gid)
    for shard in range(plan.workers):
        region.store_row(shard, Row.BASE, NOWHERE)
    join(OS_FILES, folder, region)
    region.close()
