"""A worker's side of the lock that `shmcache import --follow` holds (docs/internals/following.md)."""

from typing import Any, Final

from ... import _engine
from ...errors import LimitExceeded, ProtocolError
from ...limits import IMPORT_NOTE_BYTES_MAX

_LOCKED: Final = (
    "LOADING",
    "an import from Redis is in progress: writes are refused until `shmcache import --cutover` or `--abort`",
)
_NOT_HELD: Final = ("NOTLOCKED", "this import does not hold the lock; not executed")


class ImportLock:
    def __init__(self, owner: _engine.Owner) -> None:
        self._owner = owner
        self.token = owner.import_lock
        self._is_unwritten = False
        """Whether no request that may write was admitted since this worker was unlocked."""
        self._notes = {"state": b"", "request": b""}
        """What the processes of an import tell each other. The worker does not read them."""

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

    def call(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Set `token` and the notes, if the present token is `held`. Returns what was there before."""
        owner, notes = self._owner, {name: arguments[name] for name in self._notes if name in arguments}
        if any(type(note) is not bytes or len(note) > IMPORT_NOTE_BYTES_MAX for note in notes.values()):
            raise LimitExceeded(f"a note of an import has at most {IMPORT_NOTE_BYTES_MAX} bytes")
        before = {"token": self.token, "is_unwritten": self._is_unwritten, **self._notes}
        if arguments.get("held") == self.token:
            if (token := arguments.get("token", self.token)) != self.token:
                if token and owner.is_replica:
                    raise ProtocolError("it is a replica: import into its primary")
                if token and owner.stats()["node"]:
                    raise ProtocolError("it has active-active peers, whose writes cannot be locked out")
                self._set(token)
            self._notes |= notes
        return before
