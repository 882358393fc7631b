"""Who may connect: the list of public keys, read again when its files change."""

import contextlib
import errno
import os
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from ...limits import ALLOWED_RELOAD_S, DENIAL_LOG_S
from .curve import load_allowed

Signature = set[tuple[str, int, int, int]] | int | None


def _signature(path: Path) -> Signature:
    """Changes whenever a file of the list does: names, times, sizes, inodes. Or the errno of the list."""
    try:
        stats = [("", os.stat(path))]
        for name in os.listdir(path) if path.is_dir() else ():
            # It may be removed at this moment.
            with contextlib.suppress(FileNotFoundError):
                stats += [(name, os.stat(f"{path}/{name}"))] if name.endswith(".pub") else []
    except OSError as error:
        return error.errno
    return {(name, found.st_ctime_ns, found.st_size, found.st_ino) for name, found in stats}


class AllowList:
    """The answer to "may this key connect?", which the authenticator asks once per handshake.

    Nothing is raised here after the start: an error would end the authenticator, and lock out everyone.
    """

    def __init__(
        self,
        path: str,
        log: Any,
        clock: Callable[[], float] = time.monotonic,
        load: Callable[[str], Iterable[bytes]] = load_allowed,
    ) -> None:
        """Raises ConfigError."""
        self._path, self._log, self._clock, self._load = Path(path), log, clock, load
        self._seen = _signature(self._path)
        self._keys = self._known = frozenset(load(path))
        self._is_valid, self._lock = True, threading.Lock()
        self._absent: frozenset[bytes] = frozenset()
        self.revoked: frozenset[bytes] = frozenset()
        """The keys that were on the list, and that a valid one lacks."""
        self._look_at = clock() + ALLOWED_RELOAD_S
        self._log_at = -1.0
        self.denied = 0

    def __len__(self) -> int:
        return len(self._keys)

    def has(self, key: bytes) -> bool:
        """Whether `key`, in Z85, is on the list now."""
        if self._clock() >= self._look_at:
            self._look_at = self._clock() + ALLOWED_RELOAD_S
            with self._lock:
                self._refresh()
        return key in self._keys and key not in self.revoked

    def callback(self, domain: str, key: bytes) -> bool:
        """As the authenticator of pyzmq calls it: whether `key` may connect."""
        if self.has(key):
            return True
        self.denied += 1
        if self._clock() >= self._log_at:
            self._log_at = self._clock() + DENIAL_LOG_S
            self._log.warning("unknown key refused", key=key.decode(), denied=self.denied)
        return False

    def keeps(self, key: bytes) -> bool:
        """Whether the key has been on the list, and is not revoked."""
        return key in self._known and key not in self.revoked

    def look(self) -> None:
        """Update `revoked`. A key must be absent twice, because a rewritten list is empty at first."""
        with self._lock:
            self._refresh()
            absent = self._known - self._keys if self._is_valid else frozenset()
            self.revoked, self._absent = (self.revoked - self._keys) | (absent & self._absent), absent

    def _refresh(self) -> None:
        signature = _signature(self._path)
        if signature == self._seen:
            return
        self._seen, self._is_valid = signature, False
        if signature == errno.ENOENT:
            # A missing list admits no new connection, but it revokes no key.
            self._keys = frozenset()
            self._log.error("a list of keys is missing", path=str(self._path))
            return
        try:
            self._keys, self._is_valid = frozenset(self._load(str(self._path))), True
        except Exception as error:
            self._log.error(
                "cannot reload the authorized keys; the previous ones stay in use", reason=str(error)
            )
            return
        self._known |= self._keys
        self._log.info("authorized keys reloaded", path=str(self._path), keys=len(self._keys))
