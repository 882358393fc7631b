"""A read-only survey of what an earlier run left in shared memory and in the data directory.

An error is a fact too, because only the decision knows whether the start needs the part that has it.
"""

import contextlib
from dataclasses import dataclass, replace
from pathlib import Path

from ...errors import ConfigError, DamagedFile, InstanceNotFound, LayoutMismatch, ShmcacheError, WrongKey
from ...protocol.shm.persistence import PersistenceRegion, Word
from ...protocol.shm.replication import Identity, ReplicationRegion
from ..blocks import Cipher
from ..point_in_time import find_restore_at
from ..recovery import Restore, check_keys, find_restore
from ..segments import Scan, segment_numbers
from ..snapshots import snapshot_numbers
from . import markers


@dataclass(frozen=True, slots=True)
class Memory:
    """The regions. At a `--cold` start, only `exists` is surveyed."""

    exists: bool = False
    shards: frozenset[int] = frozenset()
    """Those with data. An interrupted resharding leaves numbers from SHARDS_MAX on."""
    shard_counts: tuple[int, ...] = ()
    """For each of them, how many shards its instance had."""
    has_keys: bool = False
    fits: bool = True
    """The workers can use the shards as they are."""
    needs_conversion: bool = False
    """Some region is from a release before 0.4.0."""
    shard_error: ShmcacheError | None = None
    tokens: tuple[str, ...] = ()
    """Their data directory has one of these. Empty: they were served without a directory."""
    files_at_stop: int = 0
    is_half_loaded: bool = False
    persistence_error: LayoutMismatch | None = None
    identity: Identity | None = None
    replication_error: LayoutMismatch | None = None


@dataclass(frozen=True, slots=True)
class Disk:
    """What the data directory's names, headers and markers say."""

    has_files: bool = False
    token: str = ""
    is_restored: bool = False
    newest_files: int = 0
    recovery_ms: int = 0
    """The time of an unfinished point-in-time recovery; 0: none."""
    key_error: WrongKey | None = None


@dataclass(frozen=True, slots=True)
class Saved:
    """What the files give. Finding that out reads the last segment, so a warm start does without it."""

    restore: Restore | None = None
    last_segment: Scan | None = None
    epoch: int = 1
    error: ConfigError | DamagedFile | None = None


@dataclass(frozen=True, slots=True)
class Facts:
    memory: Memory
    disk: Disk
    is_fetched: bool | None = None
    """Whether this start has downloaded the files; None: it has not tried."""
    saved: Saved | None = None


def survey_memory(instance: str, memory: Memory) -> Memory:
    """Add the persistence and replication regions to the facts about the shards."""
    try:
        with contextlib.suppress(InstanceNotFound):
            region = PersistenceRegion.open(instance)
            memory = replace(memory, tokens=markers.tokens_of(region), is_half_loaded=region.is_restoring)
            memory = replace(memory, files_at_stop=region.word(Word.FILES_AT_STOP))
    except LayoutMismatch as error:
        memory = replace(memory, persistence_error=error)
    try:
        with contextlib.suppress(InstanceNotFound):
            memory = replace(memory, identity=ReplicationRegion.open(instance).identity())
    except LayoutMismatch as error:
        memory = replace(memory, replication_error=error)
    return memory


def survey_disk(folder: Path, cipher: Cipher | None) -> Disk:
    """Raises OSError."""
    try:
        check_keys(folder, cipher)
    except WrongKey as error:
        return Disk(key_error=error)
    return Disk(
        bool(snapshot_numbers(folder) or segment_numbers(folder)),
        markers.token_of(folder),
        markers.is_restored(folder),
        markers.newest_files(folder),
        markers.unfinished_recovery_ms(folder),
    )


def survey_files(folder: Path, cipher: Cipher | None, until_ms: int, last_segment: Scan | None) -> Saved:
    """Raises OSError."""
    try:
        found = find_restore_at(folder, until_ms, cipher) if until_ms else find_restore(folder, cipher=cipher)
    except (ConfigError, DamagedFile) as error:
        return Saved(error=error)
    return Saved(found, last_segment, markers.saved_epoch(folder, found.snapshot) if found else 1)
