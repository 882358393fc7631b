"""The copies that near caches hold, and the control call `near` that ends them (docs/internals/protocol.md)."""

import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from ..._engine import EngineError
from ...errors import LimitExceeded, ProtocolError, ShmcacheError
from ...limits import (
    NEAR_CALL_KEYS_MAX,
    NEAR_HUB_BYTES_MAX,
    NEAR_KEY_BYTES_MAX,
    NEAR_SESSION_BYTES_MAX,
    NEAR_SESSION_S,
    NEAR_SESSIONS_MAX,
    NEAR_WAIT_MS_MAX,
)
from ...protocol.shm.cluster import ClusterRegion, Word
from ...protocol.shm.directory import Directory
from .near_logs import LostTrack, NearLogs

Reply = Callable[[Any], None]
_KEY_OVERHEAD_BYTES: Final = 512


@dataclass(eq=False, slots=True)
class _Session:
    due: float
    """When its waiting call is answered; without one, when it ends."""
    seq: int = 0
    waiting: Reply | None = None
    copies: dict[bytes, "_Copy"] = field(default_factory=dict)
    gone: set[bytes] = field(default_factory=set)
    """Copies that have ended. They count in `size` until the client is told."""
    size: int = 0


@dataclass(eq=False, slots=True)
class _Copy:
    session: _Session
    name: bytes
    ends_ms: int
    keys: tuple[bytes, ...]
    """Its own key and its tags."""

    @property
    def size(self) -> int:
        return sum(map(len, self.keys)) + _KEY_OVERHEAD_BYTES * len(self.keys)


def _names(names: list[Any]) -> list[bytes]:
    if not all(type(name) is bytes for name in names):
        raise ProtocolError("near: a key is not bytes")
    if len(names) > NEAR_CALL_KEYS_MAX or any(len(name) > NEAR_KEY_BYTES_MAX for name in names):
        raise LimitExceeded(f"near: a call has at most {NEAR_CALL_KEYS_MAX} keys of {NEAR_KEY_BYTES_MAX} bytes")
    return names


class NearSessions:
    """It reads the logs only while there is a session."""

    def __init__(self, directory: Directory, log: Any, cluster: ClusterRegion | None = None) -> None:
        self._directory, self._log, self._cluster = directory, log, cluster
        self._epoch = self._serial = 0
        """Of the primary lease and the served slots under which the sessions began."""
        self._logs: NearLogs | None = None
        self._sessions: dict[int, _Session] = {}
        self._dependents: dict[bytes, set[_Copy]] = {}
        self._size = self._resets = 0

    @property
    def is_active(self) -> bool:
        return self._logs is not None

    def call(self, arguments: dict[str, Any], reply: Reply) -> None:
        """Replies now or later. Raises ProtocolError, LimitExceeded."""
        # The reply vouches for all writes before the call.
        self.read_logs()
        match arguments:
            case {
                "session": int(number), "seq": int(seq), "wait_ms": int(wait_ms),
                "add": list(add), "stamps": list(stamps), "drop": list(drop),
            } if len(add) == len(stamps):  # fmt: skip
                offers, dropped = list(zip(_names(add), stamps, strict=True)), _names(drop)
            case _ if not arguments:
                return reply(self._open())
            case _:
                raise ProtocolError("near: expected no arguments, or session, seq, wait_ms, add, stamps and drop")
        if (session := self._sessions.get(number)) is None:
            return reply(None)
        if seq != session.seq + 1:
            # A second reply would lack what the first one told, so its client needs a new session.
            self._answer(session, [])
            return reply(None)
        session.seq, session.waiting = seq, reply
        session.due = time.monotonic() + min(wait_ms, NEAR_WAIT_MS_MAX) / 1000
        for name in dropped + add:
            self._drop(session, name)
        assert self._logs is not None
        try:
            is_applied = bool(offers) and self._logs.is_applied()
            kept = [self._add(self._logs, session, *offer) if is_applied else 0 for offer in offers]
        except EngineError as error:
            return self._reset(error)
        if kept or session.gone or wait_ms <= 0:
            self._answer(session, kept)
        return None

    def _lease_epoch(self) -> int:
        """0 at a cluster node without the primary lease. Another node may take writes that this hub never sees."""
        if self._cluster is None:
            return 1
        epoch = self._cluster.word(Word.LEASE_EPOCH)
        return epoch if self._cluster.lease_left_us() > 0 else 0

    def _served_serial(self) -> int:
        """It changes before another set takes writes to any of this node's keys."""
        return 0 if self._cluster is None else self._cluster.word(Word.SERVED_SERIAL)

    def _open(self) -> int:
        if not (epoch := self._lease_epoch()):
            raise LimitExceeded("near: in a cluster only the primary serves near caches")
        if self._logs is None:
            self._epoch, self._serial = epoch, self._served_serial()
        if len(self._sessions) >= NEAR_SESSIONS_MAX:
            raise LimitExceeded(f"near: the hub serves at most {NEAR_SESSIONS_MAX} near caches")
        try:
            self._logs = self._logs or NearLogs(self._directory)
        except (EngineError, ShmcacheError, OSError) as error:
            raise LimitExceeded(f"near: the hub cannot read the write logs: {error}") from None
        number = secrets.randbits(63)
        self._sessions[number] = _Session(time.monotonic() + NEAR_SESSION_S)
        return number

    def _add(self, logs: NearLogs, session: _Session, name: bytes, stamp: int) -> int:
        """For how many ms the client may keep its copy."""
        if name in session.copies or (found := logs.check(name, stamp)) is None:
            return 0
        copy = _Copy(session, name, found[0], tuple(found[1]))
        life_ms, size = copy.ends_ms - time.time_ns() // 1_000_000 - 1, copy.size
        if life_ms <= 0 or self._size + size > NEAR_HUB_BYTES_MAX or session.size + size > NEAR_SESSION_BYTES_MAX:
            return 0
        session.copies[name] = copy
        session.size += size
        self._size += size
        for key in copy.keys:
            self._dependents.setdefault(key, set()).add(copy)
            logs.watched.add(key)
        return life_ms

    def _unlink(self, copy: _Copy) -> None:
        assert self._logs is not None
        for key in copy.keys:
            self._dependents[key].remove(copy)
            if not self._dependents[key]:
                del self._dependents[key]
                self._logs.watched.discard(key)

    def _drop(self, session: _Session, name: bytes) -> None:
        if (copy := session.copies.pop(name, None)) is not None:
            if name not in session.gone:
                self._unlink(copy)
            session.gone.discard(name)
            session.size -= copy.size
            self._size -= copy.size

    def _answer(self, session: _Session, kept: list[int]) -> None:
        if (reply := session.waiting) is not None:
            session.waiting, session.due = None, time.monotonic() + NEAR_SESSION_S
            reply([kept, gone := list(session.gone)])
            for name in gone:
                self._drop(session, name)

    def read_logs(self) -> None:
        """End the copies of keys that have changed, and tell the clients that wait."""
        if self._logs is None:
            return
        concerned = set()
        try:
            if self._lease_epoch() != self._epoch:
                raise LostTrack("the primary lease has ended")
            if self._served_serial() != self._serial:
                raise LostTrack("the served slots have changed")
            for key, stays_until_ms in self._logs.changes():
                for copy in [copy for copy in self._dependents.get(key, ()) if copy.ends_ms > stays_until_ms]:
                    self._unlink(copy)
                    copy.session.gone.add(copy.name)
                    concerned.add(copy.session)
        except (LostTrack, EngineError) as error:
            self._reset(error)
            return
        for session in concerned:
            self._answer(session, [])

    def tick(self, now: float) -> None:
        for number, session in [item for item in self._sessions.items() if item[1].due <= now]:
            if session.waiting is not None:
                self._answer(session, [])
                continue
            del self._sessions[number]
            for name in list(session.copies):
                self._drop(session, name)
        if not self._sessions:
            self.close()

    def _reset(self, reason: Exception) -> None:
        self._resets += 1
        self._log.debug("near caches are emptied", reason=repr(reason))
        self.close()

    def figures(self) -> dict[str, int]:
        copies = sum(len(session.copies) for session in self._sessions.values())
        return {"sessions": len(self._sessions), "copies": copies, "bytes": self._size, "resets": self._resets}

    def close(self) -> None:
        """End all sessions. Clients may open new ones."""
        for session in self._sessions.values():
            session.copies.clear()
            if session.waiting is not None:
                session.waiting(None)
        if self._logs is not None:
            self._logs.close()
        self._logs, self._sessions, self._dependents, self._size = None, {}, {}, 0
