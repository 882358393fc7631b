"""Saves the data directory's files in `aside/` when a sync replaces them with other data.

The file `upstream` names a history that has every write on this disk, apart from those in `aside/`. A sync
from that history loses nothing. Any other sync may, also if the file is missing or corrupt.
"""

import contextlib
from pathlib import Path
from typing import Any, Final

from ...persistence.aside.saving import save_aside
from ...persistence.aside.sets import UNFINISHED, list_sets
from ...persistence.aside.space import ReclaimingFiles
from ...persistence.files import Files, replace_durably
from ...persistence.locking import ASIDE
from ...protocol.shm.full_syncs import FullSyncs
from ...protocol.shm.persistence import PersistenceRegion, Word

_FILE: Final = "upstream"


class ReplacementGuard:
    def __init__(self, files: Files, directory: Path, region: PersistenceRegion, log: Any) -> None:
        self._files, self._directory, self._region, self._log = files, directory, region, log
        self.files = ReclaimingFiles(files, directory, log)
        """For all other writes of the keeper."""
        self._history = 0
        """As in the file; 0: none."""
        with contextlib.suppress(OSError, ValueError):
            self._history = int((directory / _FILE).read_bytes(), 16)
        self._may_be_outdated = not self._history
        """A removal of the file has failed, or a killed keeper may not have synced it."""
        # An earlier release's keeper has stored only the second word.
        self._syncs = max(region.word(Word.GUARDED_SYNCS), region.word(Word.FULL_SYNCS))
        self._error = ""
        files.remove_tree(directory / ASIDE / UNFINISHED)

    def check(self, syncs: FullSyncs, *, will_write: bool) -> None:
        """Call it after `syncs.poll()`, before anything that was read until then goes to disk."""
        history = syncs.upstream_history
        if syncs.count != self._syncs or (syncs.is_running and history != self._history):
            if not history or history != self._history or self._error:
                self._save()
            self._note(history)
            self._syncs = syncs.count
            self._region.store(Word.GUARDED_SYNCS, syncs.count)
        elif history or will_write:
            # A replica that has just started from its disk has no upstream yet, and writes nothing.
            self._note(history)

    def _save(self) -> None:
        """After a failure, the end of the sync brings a second attempt. Replication does not wait."""
        reason = "a sync from another history"
        try:
            self.files.retry(lambda: save_aside(self._files, self._directory, reason, self._log))
            self._error = ""
        except OSError as error:
            self._error = str(error)
            self._log.error("cannot keep the files that a sync replaces", reason=self._error)

    def _note(self, history: int) -> None:
        if history == self._history and not self._may_be_outdated:
            return
        self._history, self._may_be_outdated, path = history, True, self._directory / _FILE
        # Removing the outdated file needs no disk space. Without a new one, a later sync only saves more.
        with contextlib.suppress(OSError):
            with contextlib.suppress(FileNotFoundError):
                self._files.unlink(path)
            self._files.sync_folder(self._directory)
            self._may_be_outdated = False
            if history and not self._error:
                replace_durably(self._files, path, b"%016x" % history)

    def status(self) -> dict[str, Any]:
        sets = []
        with contextlib.suppress(OSError):
            sets = [one.to_json() for one in list_sets(self._directory)]
        return {"aside": sets, "aside_error": self._error}
