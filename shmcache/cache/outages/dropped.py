"""Keys whose write was dropped on its way to another host, where `marks.py` cannot reach them. No I/O.

The server may still have their old values, also after a warm restart. This process treats them as missing
until `repair.py` has deleted them.
"""

import functools
import hashlib
import threading
import weakref
from collections.abc import Callable, Iterable
from itertools import count
from typing import Any, Final, cast

from ...limits import DROPPED_FILTER_BYTES, DROPPED_KEY_BYTES_MAX, DROPPED_KEYS_MAX
from ...protocol import forks
from ...protocol.threads import exclusive
from ..background import Running

_FILTER_HASHES: Final = 4


def _bits(name: bytes) -> list[tuple[int, int]]:
    """Offset and mask of each of the key's bits in the Bloom filter."""
    words = memoryview(hashlib.blake2b(name, digest_size=4 * _FILTER_HASHES).digest()).cast("I")
    return [(word // 8 % DROPPED_FILTER_BYTES, 1 << word % 8) for word in words]


def _published[Method: Callable[..., None]](change: Method) -> Method:
    """Make a change under the lock, and publish it even if a signal interrupts either step."""

    @functools.wraps(change)
    def call(self: DroppedWrites, *arguments: Any, **named: Any) -> None:
        try:
            change(self, *arguments, **named)
            self._publish()
        except BaseException:
            self._publish()
            raise

    return cast(Method, exclusive(call))


class DroppedWrites:
    """Shared by all caches of a process that have the same address."""

    def __init__(self) -> None:
        self.is_pending = self._was_pending = False
        """The second is what all listeners have been told."""
        self.has_tags = False
        """Whether a key is that of a tag, which concerns any number of values."""
        self.versions: dict[bytes, int] = {}
        """Each drop has a new version, so a repair forgets only the drops that preceded it."""
        self.expiries: dict[bytes, tuple[int, int]] = {}
        """The keys among them of which only a new TTL was dropped, with the Unix time and the TTL in ms."""
        self.shared_at = 0.0
        """When a caller last took part in the repair (monotonic)."""
        self.scan: tuple[object, int] = None, 0
        """What the scan for the keys in the Bloom filter depends on, and its cursor."""
        self.overflow_version = 0
        """Of the last drop that went into the Bloom filter because `versions` was full; 0 if none did."""
        self._overflow = bytearray()
        self._counter = count(1)
        self._listeners: set[weakref.WeakMethod[Callable[[], None]]] = set()
        self.begin_process()

    def begin_process(self) -> None:
        self._lock = threading.RLock()
        self.repairing: Running = {}
        """The thread that deletes the keys."""

    def listen(self, method: Callable[[], None]) -> None:
        """Call a method whenever `is_pending` changes, for as long as its object lives."""
        self._listeners.add(weakref.WeakMethod(method, self._listeners.discard))

    def hides(self, name: bytes) -> bool:
        return name in self.versions or self.overflow_has(name)

    def overflow_has(self, name: bytes) -> bool:
        overflow = self._overflow
        return bool(overflow) and all(overflow[at] & mask for at, mask in _bits(name))

    def _has_room(self, name: bytes) -> bool:
        return len(self.versions) < DROPPED_KEYS_MAX and len(name) <= DROPPED_KEY_BYTES_MAX

    @_published
    def add_expiry(self, name: bytes, at_ms: int, life_ms: int) -> None:
        """Most new TTLs are extensions, so one that finds no room is forgotten."""
        if name in self.expiries or (name not in self.versions and self._has_room(name)):
            self.expiries[name], self.versions[name] = (at_ms, life_ms), next(self._counter)

    @_published
    def add(self, names: Iterable[bytes], *, has_tags: bool = False) -> None:
        self.has_tags |= has_tags
        for name in names:
            self.expiries.pop(name, None)
            if self._has_room(name) or name in self.versions:
                self.versions[name] = next(self._counter)
                continue
            self._overflow = self._overflow or bytearray(DROPPED_FILTER_BYTES)
            self.overflow_version = next(self._counter)
            for at, mask in _bits(name):
                self._overflow[at] |= mask

    @_published
    def forget(self, name: bytes, version: int) -> None:
        if self.versions.get(name) == version:
            del self.versions[name]
            self.expiries.pop(name, None)

    @_published
    def forget_overflow(self, version: int) -> None:
        if self.overflow_version == version:
            self._overflow, self.overflow_version = bytearray(), 0

    def _publish(self) -> None:
        is_pending = bool(self.versions or self.overflow_version)
        self.has_tags &= is_pending
        if not is_pending == self.is_pending == self._was_pending:
            self.is_pending = is_pending
            # The keys outlive the cache objects that dropped them.
            (_pending.add if is_pending else _pending.discard)(self)
            for listener in self._listeners.copy():
                if (method := listener()) is not None:
                    method()
            self._was_pending = is_pending


_by_address: "weakref.WeakValueDictionary[str, DroppedWrites]" = weakref.WeakValueDictionary()
_pending: set[DroppedWrites] = set()


def dropped_at(address: str) -> DroppedWrites:
    return _by_address.setdefault(address, DroppedWrites())


def _after_fork() -> None:
    for dropped in list(_by_address.values()):
        dropped.begin_process()


forks.after_fork(_after_fork)
