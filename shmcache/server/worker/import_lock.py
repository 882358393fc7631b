"""A worker's side of the lock that `shmcache import --follow` holds (docs/internals/following.md)."""

import contextlib
from pathlib import Path
from typing import Any, Final

from ... import _engine
from ...errors import LimitExceeded, ProtocolError
from ...limits import IMPORT_NOTE_BYTES_MAX
from ...protocol.files import replacing
from ...protocol.shm.names import cutover_name
from ..common.settings import WorkerSettings

_LOCKED: Final = (
    "LOADING",
    "an import from Redis is in progress: writes are refused until `shmcache import --cutover` or `--abort`",
)
_NOT_HELD: Final = ("NOTLOCKED", "this import does not hold the lock; not executed")


class ImportLock:
    def __init__(self, owner: _engine.Owner, settings: WorkerSettings) -> None:
        self._owner = owner
        self.token = owner.import_lock
        self._is_unwritten = False
        """Whether no request that may write was admitted since this worker was unlocked."""
        self._notes = {"state": b"", "request": b""}
        """What the processes of an import tell each other. The worker does not read them."""
        self._kept = Path(f"/dev/shm{cutover_name(settings.instance)}")
        """The state during a cutover. Without it, a restart would leave the import's Redis paused."""
        self._gid = settings.gid
        with contextlib.suppress(OSError):
            if settings.shard == 0 and settings.create:
                self._kept.unlink()
            elif settings.shard == 0:
                self._notes["state"] = self._kept.read_bytes()

    @property
    def sees_writes(self) -> bool:
        """Whether `refuse` has to be asked about every request."""
        return bool(self.token) or self._is_unwritten

    def refuse(self, options: dict[str, Any]) -> tuple[str, str] | None:
        """Code and text of the refusal of a request that may write; None if it is admitted."""
        if options.get("import", 0) != self.token:
            return _NOT_HELD if "import" in options else _LOCKED
        self._is_unwritten = False
        return None

    def release(self) -> None:
        """A demoted worker must not be locked when it is promoted again."""
        self._set(0)
        self._is_unwritten = False

    def _set(self, token: int) -> None:
        self._owner.set_import_lock(token)
        self.token, self._is_unwritten = token, not token

    def _keep(self, state: bytes) -> None:
        # On a full /dev/shm the cutover goes on, with its state in this process only.
        with contextlib.suppress(OSError):
            if state:
                with replacing(self._kept, self._gid) as file:
                    file.write(state)
            else:
                self._kept.unlink()

    def call(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Set `token` and the notes, if the present token is `held`. Returns what was there before.

        With `keeps`, the state outlasts this worker.
        """
        owner, notes = self._owner, {name: arguments[name] for name in self._notes if name in arguments}
        if any(type(note) is not bytes or len(note) > IMPORT_NOTE_BYTES_MAX for note in notes.values()):
            raise LimitExceeded(f"a note of an import has at most {IMPORT_NOTE_BYTES_MAX} bytes")
        before = {"token": self.token, "is_unwritten": self._is_unwritten, **self._notes}
        if arguments.get("held") == self.token:
            if "keeps" in arguments:
                self._keep(notes["state"] if arguments["keeps"] else b"")
            if (token := arguments.get("token", self.token)) != self.token:
                if token and owner.is_replica:
                    raise ProtocolError("it is a replica: import into its primary")
                if token and owner.stats()["node"]:
                    raise ProtocolError("it has active-active peers, whose writes cannot be locked out")
                self._set(token)
            self._notes |= notes
        return before
