"""The instances of `memory://`: one shard's engine each, inside this process (docs/internals/client.md)."""

import itertools
import logging
import os
import sys
import time
import weakref
from collections.abc import Callable
from typing import Final

from ... import _engine
from ...errors import ConfigError, NoSpace
from ...limits import (
    CHANNEL_QUEUE_BYTES_MAX,
    DEFAULT_POLICY,
    HASH_COMPACT_ENTRIES,
    MEMORY_URL_BYTES,
    MEMORY_URL_LOG_BYTES,
    MEMORY_URL_MESSAGE_BYTES_MAX,
    SCRIPT_TIME_MS,
)
from ...protocol import forks
from ...protocol.commands import REDIS_VERSION
from ...protocol.shm.anonymous import anonymous_region
from ...protocol.shm.directory import SLOTS
from ...protocol.sizes import bytes_of
from . import isolation
from .url import MEMORY, is_private_name

SLOT_TABLE: Final = bytes(2 * SLOTS)
_CLOCK_LIBRARIES: Final = ("freezegun", "time_machine")
"""They patch Python's clock, which the engine does not see."""
_LEVELS: Final = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
_clock_serials: Final = itertools.count(1)


def _limits() -> tuple[int, str]:
    """The memory limit and the eviction policy, from the variables that an auto-started server reads."""
    size, policy = (os.environ.get(f"SHMCACHE_{name}", "").strip() for name in ("MEMORY", "POLICY"))
    memory_bytes = bytes_of(size) if size else MEMORY_URL_BYTES
    if memory_bytes is None or memory_bytes < _engine.MIN_MEMORY_BYTES:
        least = _engine.MIN_MEMORY_BYTES >> 20
        raise ConfigError(
            f"SHMCACHE_MEMORY must be a size of {least}MB or more, such as 4GB, not {size!r:.40}"
        )
    if policy and policy not in _engine.POLICIES:
        raise ConfigError(f"SHMCACHE_POLICY must be one of {', '.join(_engine.POLICIES)}, not {policy!r:.40}")
    return memory_bytes, policy or DEFAULT_POLICY


def _log(level: int, text: str) -> None:
    logging.getLogger("shmcache").log(_LEVELS[level], "shmcache: %.2000r", text)


def _no_space(error: Exception) -> NoSpace:
    return NoSpace(
        f"cannot create a memory:// cache: {error}. It needs about 9 file descriptors (`ulimit -n`), and "
        "address space for SHMCACHE_MEMORY"
    )


def _new_hub() -> _engine.EmbeddedHub:
    return _engine.EmbeddedHub(
        message_bytes_max=MEMORY_URL_MESSAGE_BYTES_MAX, queue_bytes_max=CHANNEL_QUEUE_BYTES_MAX
    )


class Shard:
    """The engine and its regions. They are freed with the last client, reader and view."""

    def __init__(self, hub: _engine.EmbeddedHub) -> None:
        memory_bytes, policy = _limits()
        self._readers: dict[bool, tuple[_engine.Reader, tuple[str, str]]] = {}
        self.clock_serial = 0
        """Of the reading that its clock shows."""
        try:
            self._data, self._hints, log = self._region(), self._region(), self._region()
            owner = _engine.Owner.create(
                self._data,
                self._hints,
                log,
                memory_bytes=memory_bytes,
                log_bytes=MEMORY_URL_LOG_BYTES,
                policy=policy,
            )
        except (OSError, OverflowError, _engine.EngineError) as error:
            raise _no_space(error) from error
        owner.configure(hash_compact_entries=HASH_COMPACT_ENTRIES)
        self.engine = _engine.Embedded(
            owner, hub, script_time_ms=SCRIPT_TIME_MS, redis_version=REDIS_VERSION, log=_log
        )

    def _region(self) -> int:
        weakref.finalize(self, os.close, fd := anonymous_region()).atexit = False
        return fd

    def reader(self, decode: bool) -> tuple[_engine.Reader, tuple[str, str]]:
        """A reader, and the paths of the data and hints regions for its views. Raises NoSpace."""
        if decode not in self._readers:
            try:
                reader = _engine.Reader([(self._data, self._hints)], SLOT_TABLE, decode, None)
                # A view keeps only its reader alive.
                weakref.finalize(reader, os.close, data := os.dup(self._data)).atexit = False
                weakref.finalize(reader, os.close, hints := os.dup(self._hints)).atexit = False
            except (OSError, _engine.EngineError) as error:
                raise _no_space(error) from error
            self._readers.setdefault(decode, (reader, (f"/dev/fd/{data}", f"/dev/fd/{hints}")))
        return self._readers[decode]

    def retire(self) -> None:
        """Refuse all further requests and reads, also those of a thread that is attaching just now."""
        try:
            self.engine.retire()
        finally:
            _engine.retire_region(self._data)


class MemoryInstance:
    """What one `memory://` address stands for. Its shard is created at the first call."""

    def __init__(self, name: str) -> None:
        self.where = MEMORY if is_private_name(name) else MEMORY + name
        self.has_own_clock = False
        """Whether each call sets the engine's clock first. Otherwise the engine reads the system's clock."""
        self._ahead_ns = 0
        self._shard: dict[None, Shard] = {}
        """A dict, so that one of two threads wins without a lock."""
        self._hub = _new_hub()
        self._listeners: set[weakref.WeakMethod[Callable[[bool], None]]] = set()

    def listen(self, method: Callable[[bool], None]) -> None:
        """Call it when its object has to attach again: with True if the data are gone."""
        self._listeners.add(weakref.WeakMethod(method, self._listeners.discard))

    def _tell(self, is_emptied: bool) -> None:
        for listener in self._listeners.copy():
            if (method := listener()) is not None:
                method(is_emptied)

    def hub(self) -> _engine.EmbeddedHub:
        """It outlasts `reset`, so that a listener that started at import time serves every test."""
        if self._hub.is_inherited:
            self._hub = _new_hub()
        return self._hub

    def shard(self) -> Shard:
        """The shard, with its clock set. Raises ConfigError, NoSpace."""
        if (shard := self._shard.get(None)) is not None and shard.engine.is_inherited:
            # uWSGI, for one, forks without Python's hooks.
            self.reset()
        shard = self._shard.get(None) or self._shard.setdefault(None, Shard(self.hub()))
        if not self.has_own_clock and (
            isolation.is_on() or not sys.modules.keys().isdisjoint(_CLOCK_LIBRARIES)
        ):
            self.use_own_clock()
        if self.has_own_clock:
            self._set_clock(shard)
        return shard

    def _set_clock(self, shard: Shard) -> None:
        """A thread that was preempted after its reading must not undo a later one."""
        serial = next(_clock_serials)
        now_us = self._now_us()
        if serial > shard.clock_serial:
            shard.clock_serial = serial
            shard.engine.set_clock(now_us)

    def _now_us(self) -> int:
        """Rounded, because freezegun computes with floats.

        freezegun returns the real time if `threading` is among the last five callers: keep the depth.
        """
        return max(0, time.time_ns() + self._ahead_ns + 500) // 1000

    def now_ms(self) -> int:
        return self._now_us() // 1000

    def use_own_clock(self) -> None:
        if not self.has_own_clock:
            self.has_own_clock = True
            self._tell(False)

    def advance(self, seconds: float) -> None:
        """Move the clock forward, and answer the calls that have waited for that time."""
        self.use_own_clock()
        self._ahead_ns += round(seconds * 1e9)
        if self._shard:
            self.shard().engine.catch_up()

    def reset(self) -> None:
        """Begin again without data, at the real time. This process's waiting calls move to the new shard."""
        old, self._ahead_ns = self._shard.pop(None, None), 0
        self._tell(True)
        if old is not None and not old.engine.is_inherited:
            old.retire()


_instances: "weakref.WeakValueDictionary[str, MemoryInstance]" = weakref.WeakValueDictionary()
_named: dict[str, MemoryInstance] = {}
"""They live as long as the process."""


def memory_instance(name: str) -> MemoryInstance:
    found = _instances.get(name) or MemoryInstance(name)
    return _instances.setdefault(name, found if is_private_name(name) else _named.setdefault(name, found))


def memory_instances() -> list[MemoryInstance]:
    return [found for reference in _instances.valuerefs() if (found := reference()) is not None]


def _after_fork() -> None:
    """The parent goes on writing the regions that the child has inherited."""
    for instance in memory_instances():
        instance.hub()
        instance.reset()


forks.after_fork(_after_fork)
