"""Which data a start serves: `decide`, without a clock, socket, thread or file.

`server/supervisor/startup_data/data_source.py` executes the result. docs/internals/data-lifecycle.md gives
the reasons for the order of the steps.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from ...errors import ConfigError, ShmcacheError
from ...protocol.shm.directory import SHARDS_MAX
from ...protocol.shm.replication import Followed
from ...protocol.wire.frames import stamp_before
from ..recovery import Restore, followed_from, time_text
from ..segments import Scan
from .facts import Facts, Memory

_USE_COLD: Final = "start with --cold to begin empty"
_HALF_LOADED: Final = "an earlier start was interrupted while it loaded from disk"


@dataclass(frozen=True, slots=True)
class Options:
    workers: int
    now_ms: int
    data_dir: str = ""
    is_cold: bool = False
    until_ms: int = 0
    restore_url: str = ""
    replica_of: str = ""
    in_cluster: bool = False
    has_new_slots: bool = False
    """Warm data were not written under this sharded node's slots."""
    always_syncs: bool = False


class Step(Enum):
    """In the order of their execution. The first six may refuse the start, so they replace no data."""

    CHECK_NODE = auto()
    CONVERT_REGIONS = auto()
    CHECK_SLOTS = auto()
    CHECK_FILES = auto()
    READ_LIBRARIES = auto()
    SAVE_FILES = auto()
    REMOVE_REGIONS = auto()
    NEW_HISTORY = auto()
    MOVE_ALL_SHARDS = auto()
    MOVE_UNFIT_SHARDS = auto()
    RESTORE_LIBRARIES = auto()
    FORGET_ROLE = auto()
    RESTORE_ROLE = auto()
    SET_MEMBERSHIP = auto()
    LEAD_SET = auto()
    NOTE_REWIND = auto()
    FORGET_DIRECTORY = auto()
    JOIN_DIRECTORY = auto()
    """Last, because it removes the mark of `snapshot restore`."""


@dataclass(frozen=True, slots=True)
class Refusal:
    error: ShmcacheError


@dataclass(frozen=True, slots=True)
class Fetch:
    """Download the archive, if there is one and the directory is empty. Then decide again."""


@dataclass(frozen=True, slots=True)
class ReadFiles:
    """Close the segments that a crash left open, and survey the files. Then decide again."""

    until_ms: int


@dataclass(frozen=True, slots=True)
class Start:
    steps: tuple[Step, ...] = ()
    warnings: tuple[str, ...] = ()
    warm: frozenset[int] = frozenset()
    """The shards whose workers find their regions."""
    is_complete: bool = False
    """Every shard of the earlier run is still in /dev/shm."""
    restore: Restore | None = None
    rewound_ms: int = 0
    """The present time if this start goes back to an earlier state, else 0."""
    has_gap: bool = False
    """The append-only file had restarted, and the snapshot for that never finished."""
    followed: Followed | None = None
    """Of a replica that loads files: the logs that they are a state of, and at which positions."""
    epoch: int = 1
    stamp: int = 0
    """The files lack all writes with a later stamp."""
    is_exact: bool = False
    """They have all other acknowledged writes."""
    ancestry: str = ""
    upstream: str = ""
    """These two are the result of `Step.RESTORE_ROLE`, for the relay and for the workers."""
    needs_relay: bool = False
    """The data have a role, even if no option asks for replication."""

    def text(self, keys: int) -> str:
        """For the line that says that the instance is ready."""
        if self.restore is None:
            return f"warm with {keys} keys" if self.warm else "empty"
        snapshot = self.restore.snapshot
        return (
            f"{keys} keys read from {f'snapshot {snapshot.number}' if snapshot else 'the append-only file'}"
        )


def decide(options: Options, facts: Facts) -> Refusal | Fetch | ReadFiles | Start:
    memory = Memory() if options.is_cold else facts.memory
    if facts.disk.key_error:
        return Refusal(facts.disk.key_error)
    trouble = _trouble(options, memory)
    found: Refusal | Fetch | ReadFiles | Start
    if not options.data_dir:
        if trouble:
            return Refusal(trouble)
        found = _warm(options, facts) if memory.shards else Start()
    else:
        is_warm, warning = False, ""
        if trouble:
            reason = trouble.finding or trouble
            warning = f"the data in /dev/shm cannot be used; loading from disk instead: {reason}"
        elif memory.shards and not _lacks_shards(memory):
            is_warm, warning = _memory_wins(options, facts)
        found = _warm(options, facts) if is_warm else _from_disk(options, facts, trouble)
        if warning and isinstance(found, Start):
            found = replace(found, warnings=(warning, *found.warnings))
    return _with_steps(options, facts, found) if isinstance(found, Start) else found


def _refuse(text: str) -> Refusal:
    return Refusal(ConfigError(text))


def _lacks_shards(memory: Memory) -> bool:
    return len(memory.shards) < memory.shard_counts[0] and max(memory.shards) < SHARDS_MAX


def _trouble(options: Options, memory: Memory) -> ShmcacheError | None:
    """Why the regions cannot be used. With a data directory all shards are needed, as the disk has more."""
    if not memory.shards:
        return memory.shard_error
    if options.data_dir and _lacks_shards(memory):
        kept = f"only shard(s) {', '.join(map(str, sorted(memory.shards)))} of {memory.shard_counts[0]}"
        # A start that ended between two shards leaves some without keys, and there is nothing to protect.
        return ConfigError(f"{kept} are left in /dev/shm").with_remedy(_USE_COLD) if memory.has_keys else None
    if memory.is_half_loaded and options.data_dir:
        return ConfigError(_HALF_LOADED).with_remedy(_USE_COLD)
    if memory.is_half_loaded:
        return ConfigError(
            f"data_dir: {_HALF_LOADED}, so the data in /dev/shm are incomplete: specify the same --data-dir "
            "again, or --cold to start empty"
        )
    return memory.persistence_error or (memory.replication_error if options.data_dir else None)


def _memory_wins(options: Options, facts: Facts) -> tuple[bool, str]:
    """Whether usable regions go on as the data of this directory, and a warning."""
    memory, disk, warm = facts.memory, facts.disk, "the data in /dev/shm"
    if (disk.has_files or options.restore_url) and not memory.has_keys and not memory.tokens:
        return False, "a run without a data directory has left no keys in /dev/shm: loading the saved data"
    if not disk.has_files:
        return True, f"the data directory is empty: keeping {warm} and saving them there"
    if disk.is_restored:
        return False, f"the data directory was restored to an earlier state: loading it and discarding {warm}"
    if not memory.tokens:
        return True, f"{warm} come from a run without a data directory, and replace those in the directory"
    if disk.token in memory.tokens:
        return True, ""
    return False, f"{warm} do not belong to this data directory: loading the directory and discarding them"


def _warm(options: Options, facts: Facts) -> Refusal | Start:
    memory, identity = facts.memory, facts.memory.identity
    if options.until_ms and options.data_dir:
        return _refuse(
            "until: there are data in /dev/shm: add --cold to replace them with the data of that time"
        )
    if (
        identity
        and identity.configured
        and identity.syncing
        and not (options.replica_of or options.in_cluster)
    ):
        # Omitting `--replica-of` promotes a replica, so the rule of `promote` applies.
        return _refuse(
            "replica_of: this replica stopped during a full sync, so its data are incomplete: start it with "
            f"--replica-of {identity.configured}. Then `shmcache promote --accept-loss` keeps these data as "
            "they are. With --cold it loads its data directory instead, or starts empty"
        )
    # With new slots, a client that still maps the regions would report the keys of other sets as missing.
    stays = memory.fits and not options.has_new_slots
    is_complete = bool(options.data_dir) or min(memory.shard_counts) <= len(memory.shards)
    if memory.replication_error and (options.in_cluster or not (stays and is_complete)):
        return Refusal(memory.replication_error)
    return Start(
        warm=memory.shards if stays else frozenset(range(options.workers)),
        is_complete=is_complete,
        needs_relay=bool(identity or memory.replication_error),
    )


def _from_disk(
    options: Options, facts: Facts, trouble: ShmcacheError | None
) -> Refusal | Fetch | ReadFiles | Start:
    if facts.is_fetched is None:
        return Fetch()
    resumed_ms = 0 if options.until_ms or facts.is_fetched else facts.disk.recovery_ms
    if (saved := facts.saved) is None:
        return ReadFiles(options.until_ms or resumed_ms)
    if isinstance(saved.error, ConfigError) and options.restore_url and not facts.is_fetched:
        return _refuse(f"{saved.error}. The archive is read only into an empty --data-dir")
    restore, last = saved.restore, saved.last_segment
    # Without files, nothing else has what may be in unusable regions.
    if error := saved.error or (None if restore else trouble):
        return Refusal(error)
    if restore is None and options.is_cold and options.until_ms and facts.memory.exists:
        return _refuse(
            f"until: {options.data_dir} has no snapshot or append-only file to recover from; the data in "
            "/dev/shm are kept. Specify another --data-dir, or omit --cold and --until"
        )
    goes_back = bool(options.until_ms or facts.disk.is_restored)
    resuming = f"repeating a point-in-time recovery whose snapshot had not finished: {time_text(resumed_ms)}"
    stamp, is_exact = _last_stamp(options, restore, last)
    return Start(
        warnings=(resuming,) if resumed_ms else (),
        restore=restore,
        rewound_ms=options.now_ms if goes_back else 0,
        has_gap=not goes_back
        and _has_gap(restore, last)
        and not (resumed_ms and last and not last.last_stamp),
        followed=followed_from(restore, last) if restore and options.replica_of else None,
        epoch=saved.epoch,
        stamp=stamp,
        is_exact=is_exact,
    )


def _last_stamp(options: Options, restore: Restore | None, last: Scan | None) -> tuple[int, bool]:
    """As `Start.stamp` and `Start.is_exact`."""
    if restore is None:
        return 0, False
    if restore.until_ms:
        return stamp_before(restore.until_ms + 1), False
    if last is not None and restore.segments[-1:] == (last.meta.number,):
        # After a crash, one shard's log may have reached the disk and another's not.
        return last.last_stamp or stamp_before(last.meta.created_ms), options.always_syncs
    if (snapshot := restore.snapshot) is None:
        return 0, False
    return max(stamp_before(snapshot.began_ms), min(shard.last_stamp for shard in snapshot.shards)), True


def _has_gap(restore: Restore | None, last: Scan | None) -> bool:
    """Whether the last segment is newer than all that is loaded."""
    if last is None or restore is None:
        return last is not None
    if restore.segments:
        return restore.segments[-1] < last.meta.number
    return restore.snapshot is not None and restore.snapshot.ended_ms < last.meta.created_ms


def _with_steps(options: Options, facts: Facts, start: Start) -> Start:
    memory, is_warm, has_disk = facts.memory, bool(start.warm), bool(options.data_dir)
    has_own_files = memory.tokens and memory.files_at_stop in (0, facts.disk.newest_files)
    is_needed = {
        Step.CHECK_NODE: options.in_cluster,
        Step.CONVERT_REGIONS: is_warm and memory.needs_conversion,
        Step.CHECK_SLOTS: is_warm and options.has_new_slots,
        Step.CHECK_FILES: start.restore is not None and memory.exists and not memory.is_half_loaded,
        Step.READ_LIBRARIES: has_disk,
        Step.SAVE_FILES: is_warm and has_disk and not has_own_files,
        Step.REMOVE_REGIONS: not is_warm and (has_disk or options.is_cold),
        # The logs of lost shards restart, so replicas must not take this for the same history.
        Step.NEW_HISTORY: is_warm and not start.is_complete and not options.in_cluster,
        Step.MOVE_ALL_SHARDS: is_warm and options.has_new_slots,
        Step.MOVE_UNFIT_SHARDS: is_warm and not memory.fits and not options.has_new_slots,
        Step.RESTORE_LIBRARIES: has_disk,
        Step.FORGET_ROLE: not is_warm,
        Step.RESTORE_ROLE: has_disk,
        Step.SET_MEMBERSHIP: True,
        Step.LEAD_SET: options.in_cluster and start.rewound_ms > 0,
        Step.NOTE_REWIND: facts.disk.is_restored and not is_warm and not options.in_cluster,
        Step.FORGET_DIRECTORY: not has_disk,
        Step.JOIN_DIRECTORY: has_disk,
    }
    return replace(start, steps=tuple(step for step in Step if is_needed[step]))
