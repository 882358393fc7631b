"""Executes the steps of a start, which `persistence/lifecycle/start.py` decides."""

import contextlib
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, assert_never

from ....config import Config
from ....errors import ConfigError, InstanceNotFound, LayoutMismatch, NoSpace
from ....persistence.aside.saving import save_aside
from ....persistence.blocks import open_cipher
from ....persistence.files import OS_FILES
from ....persistence.libraries import on_disk
from ....persistence.lifecycle import markers
from ....persistence.lifecycle.facts import Disk, Facts, Memory, survey_disk, survey_files, survey_memory
from ....persistence.lifecycle.start import Fetch, Options, ReadFiles, Refusal, Start, Step, decide
from ....persistence.recovery import (
    FETCHING,
    NOWHERE,
    Restore,
    close_open_segments,
    prepare_folder,
)
from ....protocol.shm.names import persistence_name, replication_name
from ....protocol.shm.persistence import PersistenceRegion, State, Word
from ....protocol.shm.regions import unlink_region
from ....protocol.shm.replication import ReplicationRegion
from ....protocol.shm.replication import Word as ReplicationWord
from ...common.foreign_keys import refuse_foreign_keys
from ...common.function_libraries import NONE, LibrariesFile
from ...common.settings import AgentSettings, RestoreSettings, WorkerSettings
from ..joining import Joined, lead_after_restore, take_cluster_region
from ..node_names import restore_url
from ..plan import Plan
from ..progress import Steps
from ..regions import Leftover, adoptable, fits, leftovers, list_objects, remove_regions
from .conversion import convert, unconverted
from .file_check import check_files, check_fit
from .partial_data import check_partial_data, disown_data, forbidden_in_memory
from .resharding import repair, reshard, undo_half_set_aside
from .restored_slots import backup_url, has_no_backup_yet
from .role import note_clean_stop, restore_role


def with_slot_table(config: Config, plan: Plan, *, is_sharded: bool) -> Plan:
    """A sharded node spreads its slots, unless only that would move its data and force full syncs."""
    if not is_sharded or plan.workers == 1:
        return plan
    with contextlib.suppress(LayoutMismatch):
        left = [] if config.instance.cold else [item for item in leftovers(plan.instance) if item.info]
        if left and all(fits(item, plan.table, plan.capacity_bytes_min) for item in left):
            return plan
    return replace(plan, is_spread=True)


def start_data(
    config: Config, plan: Plan, log: Any, steps: Steps, node: tuple[Joined, AgentSettings] | None = None
) -> Start:
    """Prepare the regions and the data directory for the workers. Raises ShmcacheError, OSError."""
    executor = _Executor(config, plan, log, steps, node)
    start = executor.decide()
    for warning in start.warnings:
        log.warning(warning, data_dir=config.persistence.data_dir)
    for step in start.steps:
        start = executor.execute(step, start)
    if config.replication.peers:
        ReplicationRegion.take(plan.instance, plan.workers, gid=plan.gid).store(ReplicationWord.CATCHES_UP, 1)
    if found := start.restore:
        snapshot = found.snapshot.number if found.snapshot else None
        log.info(
            "loading data from disk", snapshot=snapshot, segments=len(found.segments), until_ms=found.until_ms
        )
    elif config.persistence.data_dir and not start.warm:
        log.info("nothing on disk: starting empty", data_dir=config.persistence.data_dir)
    return start


def begin_worker(start: Start, worker: WorkerSettings, config: Config) -> WorkerSettings:
    """Have a worker begin with these data."""
    restore = None
    if found := start.restore:
        restore = RestoreSettings(
            snapshot=found.snapshot.number if found.snapshot else 0,
            segments=found.segments[:1] + found.segments[-1:],
            until_ms=found.until_ms,
            rewound_ms=start.rewound_ms or markers.last_rewind_ms(found.folder),
        )
    # No write must come between the files and the followed log, because no full sync would undo it.
    return replace(worker, create=worker.shard not in start.warm, restore=restore, replica_of=start.upstream)


def why_empty(start: Start, config: Config) -> str:
    """For the history."""
    if start.warm or start.restore is not None:
        return start.text(0)
    memory = "a cold start" if config.instance.cold else "no data in /dev/shm"
    return (
        f"{memory}, and {'nothing in the data directory' if config.persistence.data_dir else 'no --data-dir'}"
    )


class _Executor:
    def __init__(
        self, config: Config, plan: Plan, log: Any, steps: Steps, node: tuple[Joined, AgentSettings] | None
    ) -> None:
        self._config, self._plan, self._log, self._steps = config, plan, log, steps
        self._joined, self._agent = node[0] if node else None, node[1] if node else None
        self._folder = Path(config.persistence.data_dir)
        self._cipher = open_cipher(config.persistence.data_key_file) if config.persistence.data_dir else None
        self._forbidden = forbidden_in_memory(config, self._joined)
        self._shards: list[Leftover] = []
        self._libraries_file = LibrariesFile(plan.folder, plan.instance, plan.gid)
        self._libraries: bytes | None = None

    def _options(self) -> Options:
        config = self._config
        return Options(
            workers=self._plan.workers,
            now_ms=time.time_ns() // 1_000_000,
            data_dir=config.persistence.data_dir,
            is_cold=config.instance.cold,
            until_ms=config.persistence.until,
            restore_url=restore_url(config),
            replica_of=config.replication.replica_of,
            in_cluster=self._joined is not None,
            has_new_slots=self._forbidden is not None,
            always_syncs=config.persistence.aof == "always",
        )

    def _memory(self) -> Memory:
        plan = self._plan
        if self._config.instance.cold:
            return Memory(exists=any(item.name.endswith(".data") for item in list_objects(plan.instance)))
        undo_half_set_aside(plan.instance)
        try:
            self._shards = [item for item in leftovers(plan.instance) if item.info]
            numbers = adoptable(self._shards)
        except (LayoutMismatch, ConfigError) as error:
            return Memory(exists=True, shard_error=error)
        infos = [item.info for item in self._shards if item.info]
        memory = Memory(
            exists=bool(numbers),
            shards=numbers,
            shard_counts=tuple(info["shards"] for info in infos),
            has_keys=any(info["keys"] for info in infos),
            fits=all(fits(item, plan.table, plan.capacity_bytes_min) for item in self._shards),
            needs_conversion=bool(unconverted(self._shards)),
        )
        return survey_memory(plan.instance, memory) if numbers else memory

    def decide(self) -> Start:
        folder, cipher, facts = self._folder, self._cipher, Facts(self._memory(), Disk())
        if self._config.persistence.data_dir:
            prepare_folder(folder)
            facts = replace(facts, disk=survey_disk(folder, cipher))
        while True:
            match decide(self._options(), facts):
                case Refusal(error):
                    raise error
                case Fetch():
                    is_fetched = _fetch(self._config, folder, self._log, self._steps)
                    facts = Facts(
                        facts.memory, survey_disk(folder, cipher) if is_fetched else facts.disk, is_fetched
                    )
                case ReadFiles(until_ms):
                    last = close_open_segments(OS_FILES, folder, cipher, self._log)
                    facts = replace(facts, saved=survey_files(folder, cipher, until_ms, last))
                case Start() as start:
                    return start

    def execute(self, step: Step, start: Start) -> Start:
        config, plan, log, joined = self._config, self._plan, self._log, self._joined
        match step:
            case Step.CHECK_NODE:
                assert joined is not None
                check_partial_data(config, start, joined)
            case Step.CONVERT_REGIONS:
                convert(config, plan, self._shards, log, self._steps.begin("conversion"))
            case Step.CHECK_SLOTS:
                assert self._forbidden is not None
                repair(config, plan, self._shards, log)
                note = self._steps.begin("key check")
                for checked, item in enumerate(self._shards):
                    note(checked, len(self._shards))
                    refuse_foreign_keys(plan.instance, item.shard, self._forbidden, "/dev/shm")
            case Step.CHECK_FILES:
                assert start.restore is not None
                check_fit(config, plan, start.restore)
                check_files(start.restore, self._cipher, plan.workers, self._steps.begin("restore"))
            case Step.READ_LIBRARIES:
                if not (start.warm and any(path.exists() for path in self._libraries_file.paths)):
                    restore = start.restore or Restore(self._folder, None, ())
                    self._libraries = on_disk(restore, self._cipher) or NONE
            case Step.SAVE_FILES:
                _save_files(self._folder, log)
            case Step.REMOVE_REGIONS:
                freed = remove_regions(
                    plan.instance, keep_history=True, progress=self._steps.begin("cleanup")
                )
                if freed and config.instance.cold:
                    log.info("cold start: regions of an earlier run removed", freed_bytes=freed)
            case Step.NEW_HISTORY:
                ReplicationRegion.reshard(plan.instance, plan.workers)
            case Step.MOVE_ALL_SHARDS | Step.MOVE_UNFIT_SHARDS:
                moved = partial(self._steps.begin("resharding"), total=1000)
                reshard(
                    config, plan, self._shards, log, moves_all=step is Step.MOVE_ALL_SHARDS, progress=moved
                )
            case Step.RESTORE_LIBRARIES:
                if self._libraries is not None and self._libraries != self._libraries_file.read():
                    self._libraries_file.write(self._libraries)
                    log.info("loading function libraries from disk")
            case Step.FORGET_ROLE | Step.FORGET_DIRECTORY:
                name = replication_name if step is Step.FORGET_ROLE else persistence_name
                with contextlib.suppress(FileNotFoundError):
                    unlink_region(name(plan.instance))
            case Step.RESTORE_ROLE:
                return restore_role(config, plan, start, log)
            case Step.SET_MEMBERSHIP:
                if joined is None:
                    disown_data(config.persistence.data_dir)
                take_cluster_region(
                    config, plan, is_warm=bool(start.warm), is_complete=start.is_complete, joined=joined
                )
            case Step.LEAD_SET:
                assert self._agent is not None
                lead_after_restore(config, self._agent, start.rewound_ms, log)
            case Step.NOTE_REWIND:
                # A full disk must not stop a restore.
                with contextlib.suppress(OSError):
                    markers.note_rewind(OS_FILES, self._folder, start.rewound_ms)
            case Step.JOIN_DIRECTORY:
                _take_region(config, plan, start, log)
            case _:
                assert_never(step)
        return start


def _fetch(config: Config, folder: Path, log: Any, steps: Steps) -> bool:
    """Returns whether it has filled an empty data directory. Raises ShmcacheError, OSError."""
    url = restore_url(config)
    if not url and not (folder / FETCHING).exists():
        return False
    # Most starts need neither this nor the library behind it.
    from ....persistence.fetching import Fetching, is_empty, unfinished

    begun = unfinished(folder)
    if begun and not url:
        raise ConfigError(
            f"restore: a restore from {begun} into {folder} is not finished: specify --restore {begun} "
            "again, or empty the directory"
        )
    if url and (begun or is_empty(folder)):
        if not begun and has_no_backup_yet(config):
            log.warning("this instance's archive has no backup yet: nothing is restored", restore=url)
            return False
        Fetching(
            backup_url(config), folder, OS_FILES, log, config.persistence.until, steps.begin("download")
        ).run()
        return True
    if url:
        log.info(
            "the data directory has data: nothing is fetched from the archive; that needs an empty one, "
            "and --cold",
            data_dir=str(folder),
            restore=url,
        )
    return False


def _region_of_warm_data(plan: Plan, folder: Path) -> PersistenceRegion:
    """A new one has the directory's token at once, or a start after a kill would discard these data."""
    token = markers.adopt_token(OS_FILES, folder)
    return PersistenceRegion.take(plan.instance, plan.workers, gid=plan.gid, token=token, base=NOWHERE)


def _save_files(folder: Path, log: Any) -> None:
    """Before the data in /dev/shm replace them. Raises NoSpace."""
    try:
        save_aside(OS_FILES, folder, "other data in /dev/shm", log)
    except OSError as error:
        raise NoSpace(
            f"the data in /dev/shm would replace the files in {folder}, "
            f"which cannot be kept in aside/: {error}"
        ) from None


def _take_region(config: Config, plan: Plan, start: Start, log: Any) -> None:
    """Make the persistence region, or take the one that belongs to the warm data."""
    aof, folder = config.persistence.aof, Path(config.persistence.data_dir)
    if start.warm:
        region = _region_of_warm_data(plan, folder)
    else:
        region = PersistenceRegion.take(plan.instance, plan.workers, gid=plan.gid)
        region.store(Word.CONTINUES, start.restore.last_segment if start.restore else 0)
    # The disk knows of a recovery only once its keeper has started, and another --workers gives a new region.
    if until_ms := start.restore.until_ms if start.restore else markers.unfinished_recovery_ms(folder):
        region.store(Word.RECOVERED_TO_MS, until_ms)
    region.store(Word.UNSAVED, 0)
    region.store(Word.TURN_MS, 0)
    region.store(Word.FILES_AT_STOP, 0)
    region.store(Word.ALWAYS, int(aof == "always"))
    region.store(Word.REFUSES, int(aof != "off" and config.persistence.aof_on_error == "refuse"))
    if aof == "off":
        region.store(Word.STATE, State.OFF)
    elif region.state not in (State.BASING, State.FAILED):
        # Files that did not lead to the warm data still do not.
        region.store(Word.STATE, State.STARTING)
    _join(region, folder, log)


def _join(region: PersistenceRegion, folder: Path, log: Any) -> None:
    try:
        markers.join(OS_FILES, folder, region)
    except OSError as error:
        # The disk is full, say: what the two have in common stays valid.
        log.warning("the data directory is not writable", data_dir=str(folder), reason=str(error))


def note_saved(config: Config, plan: Plan) -> None:
    """At a graceful stop, after the keeper has saved everything."""
    with contextlib.suppress(InstanceNotFound, LayoutMismatch):
        if config.persistence.data_dir and PersistenceRegion.open(plan.instance).state == State.GOOD:
            note_clean_stop(Path(config.persistence.data_dir))


def sign_off(config: Config, plan: Plan, log: Any) -> None:
    """At a graceful stop: copies of the directory from while the instance ran are older than the regions."""
    if config.persistence.data_dir:
        region = PersistenceRegion.open(plan.instance, writable=True)
        region.store(Word.FILES_AT_STOP, markers.newest_files(Path(config.persistence.data_dir)))
        _join(region, Path(config.persistence.data_dir), log)
        region.close()


def add_region(plan: Plan, folder: Path, log: Any) -> None:
    """Make the persistence region while workers serve: nothing on disk leads to the data. Raises NoSpace."""
    _save_files(folder, log)
    markers.join(OS_FILES, folder, _region_of_warm_data(plan, folder))
