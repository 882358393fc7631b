"""Libraries of functions and the disk."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...errors import ShmcacheError
from ...limits import LIBRARIES_LOOK_MS, PERSISTENCE_RETRY_MS
from ...persistence.blocks import Cipher
from ...persistence.files import Files
from ...persistence.libraries import in_manifest, load, save
from ..common.function_libraries import NONE, LibrariesFile, Watched, check
from ..common.settings import KeeperSettings

if TYPE_CHECKING:
    pass


class KeptLibraries:
    """Puts them on the disk when they have changed, and into snapshots."""

    def __init__(self, settings: KeeperSettings, files: Files, cipher: Cipher | None, log: Any, on_change: Callable[[bytes], None]) -> None:
        """`on_change` may raise OSError, and is then called again."""
        self._files, self._on_change = files, on_change
        self._folder, self._cipher, self._log = Path(settings.data_dir), cipher, log
        self._watched = Watched(LibrariesFile(settings.folder, settings.instance, settings.gid))
        self._due = 0.0
        self.last_error = ""
        self._saved: bytes | None = None
        """What is on the disk; None: not known, or encrypted with an old key."""
        try:
            found = load(self._folder, cipher)
            if found is not None and found[1] == (cipher.key_id if cipher else ""):
                self._saved = found[0]
        except (ShmcacheError, OSError) as error:
            # What is in force is better than what nobody can read.
            log.warning("the function libraries on disk cannot be read; rewriting them", reason=str(error))

    def step(self, now: float) -> None:
        """Look, if it is time. `now` in seconds."""
        if now >= self._due:
            self._due = now + LIBRARIES_LOOK_MS / 1000
            self.keep(now)

    def keep(self, now: float) -> None:
        """Save them, if they are others. An error is in the log, and tried again."""
        try:
            self._watched.look()
            # Without the file nothing is known of them.
            if self._watched.data == self._saved or self._watched.file.version() is None:
                return
            count = len(check(self._watched.data))
            self._on_change(self._watched.data)
            save(self._files, self._folder, self._watched.data, self._cipher)
        except (OSError, ValueError) as error:
            self._due = now + PERSISTENCE_RETRY_MS / 1000
            if str(error) != self.last_error:
                self._log.error("cannot save the function libraries", reason=str(error))
            self.last_error = str(error)
            return
        self._saved, self.last_error = self._watched.data, ""
        self._log.info("function libraries saved", count=count)

    def for_manifest(self) -> str:
        """Those in force, for a snapshot that begins."""
        try:
            self._watched.look()
        except OSError as error:
            self._log.warning("the snapshot does not include the function libraries", reason=str(error))
            return ""
        data = self._watched.data
        return "" if data == NONE else in_manifest(data, self._cipher)
