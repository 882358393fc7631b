"""A stop that leaves acknowledged writes off the disk: how it is detected and who is told.

The keeper's exit code says whether the disk has everything. If it has not, the cause goes to three readers:
the operator of `serve` (exit code, stderr), `shmcache stop` (the persistence region) and the next start
(a file in the data directory).
"""

import contextlib
from pathlib import Path

from ...errors import ShmcacheError
from ...persistence.files import OS_FILES
from ...persistence.lifecycle.markers import note_unsaved
from ...protocol.shm.held import HELD
from ...protocol.shm.persistence import PersistenceRegion, State, Text, Word
from ..common import exit_codes
from .children import Child


def progress(instance: str) -> int:
    """A counter that grows while a stopping keeper writes."""
    with contextlib.suppress(ShmcacheError), contextlib.closing(PersistenceRegion.open(instance)) as region:
        return region.word(Word.STOP_PROGRESS)
    return 0


def is_in_memory(instance: str) -> bool:
    """Whether the last stop left writes in /dev/shm that the disk lacks."""
    with contextlib.suppress(ShmcacheError):
        return bool(PersistenceRegion.open(instance).word(Word.UNSAVED))
    return False


def has_finished(keeper: Child) -> bool:
    """Whether the keeper's last process ended by its own decision, with or without success."""
    return keeper.exit_code in (exit_codes.STOPPED, exit_codes.UNSAVED)


def settle(keeper: Child) -> str:
    """After the keeper's end: record and return why writes are not on disk; empty if all are."""
    settings = keeper.settings.to_json()
    try:
        region = PersistenceRegion.open(keeper.settings.instance, writable=True)
    except ShmcacheError as error:
        return "" if keeper.exit_code == exit_codes.STOPPED else str(error)
    with contextlib.closing(region):
        saves = HELD.has_lost_any() or any(
            settings[name]
            for name in ("saves_last", "snapshot_every_ms", "snapshot_after_writes", "save_points")
        )
        owes = region.state != State.OFF or saves or region.word(Word.SNAPSHOTTING)
        if owes and not has_finished(keeper):
            region.store_unsaved(keeper.error or "the keeper process was killed before it had written them")
        cause = region.text(Text.SNAPSHOT_ERROR) if region.word(Word.UNSAVED) else ""
    if cause:
        note_unsaved(OS_FILES, Path(settings["data_dir"]), cause)
    return cause
