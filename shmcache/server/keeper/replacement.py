"""Saves the data directory's files in `aside/` when a sync replaces them with other data.

The directory names a history that has every write on this disk, apart from those in `aside/`. A sync loses
nothing if the relay's guard finds these writes in the upstream. A missing or corrupt name saves the files.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from ...persistence.aside.saving import save_aside
from ...persistence.aside.sets import UNFINISHED, list_sets
from ...persistence.aside.space import ReclaimingFiles
from ...persistence.files import Files
from ...persistence.lifecycle.markers import forget_upstream, note_upstream, upstream_of
from ...persistence.locking import ASIDE
from ...protocol.shm.full_syncs import FullSyncs
from ...protocol.shm.persistence import PersistenceRegion, Word


class ReplacementGuard:
    def __init__(
        self, files: Files, directory: Path, region: PersistenceRegion, log: Any, reclaim: Callable[[], bool]
    ) -> None:
        self._files, self._directory, self._region, self._log = files, directory, region, log
        self.files = ReclaimingFiles(files, reclaim)
        """For all other writes of the keeper."""
        self.used_bytes: int | None = None
        """The memory that the data on disk take, if the keeper has seen them there."""
        self._noted = upstream_of(directory) or None
        """The history that the directory names. 0: none. None: its removal may not be synced."""
        if not region.word(Word.GUARDED_SYNCS):
            region.store(Word.GUARDED_SYNCS, 1 + region.word(Word.FULL_SYNCS))
        self._syncs, self._history = region.word(Word.GUARDED_SYNCS) - 1, self._noted or 0
        """As of the latest check."""
        self._is_owed, self._error = False, ""
        files.remove_tree(directory / ASIDE / UNFINISHED)

    def check(self, syncs: FullSyncs, *, will_write: bool) -> None:
        """Call it after `syncs.poll()`, before anything that was read until then goes to disk."""
        history = syncs.upstream_history
        has_synced = syncs.count != self._syncs or (syncs.is_running and history != self._history)
        self._syncs, self._history = syncs.count, history
        if has_synced:
            self._is_owed |= not syncs.contains(self._noted)
            self.save_if_owed()
        # A replica that has just started from its disk has no upstream yet, and writes nothing.
        if history or will_write:
            self._note(0 if self._is_owed else history)

    def save_if_owed(self) -> None:
        """Replication does not wait for a failed attempt, so call it again before each step of a snapshot."""
        if self._is_owed:
            save = partial(save_aside, self._files, self._directory, "another primary's data", self._log)
            try:
                self.files.retry(lambda: save(self.used_bytes))
            except OSError as error:
                if str(error) != self._error:
                    self._log.error("cannot keep the files that a sync replaces", reason=str(error))
                self._error = str(error)
                return
            self._error, self.used_bytes = "", None
        self.settle()

    def settle(self) -> None:
        """The files are saved, or a snapshot of the new data has finished and it is too late."""
        self._is_owed = False
        self._region.store(Word.GUARDED_SYNCS, 1 + self._syncs)

    def _note(self, history: int) -> None:
        """Only the removal has to succeed, and it needs no disk space."""
        if history != self._noted:
            self._noted = None
            with contextlib.suppress(OSError):
                forget_upstream(self._files, self._directory)
                self._noted = history
                note_upstream(self._files, self._directory, history)

    def status(self) -> dict[str, Any]:
        sets = []
        with contextlib.suppress(OSError):
            sets = [one.to_json() for one in list_sets(self._directory)]
        return {"aside": sets, "aside_error": self._error}
