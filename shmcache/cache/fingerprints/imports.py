"""When each module was imported, and so whether its file can have changed since. Python records neither."""

import contextlib
import importlib
import io
import os
import stat
import sys
import time
import types
from collections.abc import Iterator
from itertools import dropwhile
from pathlib import PurePath
from typing import Any, Final, NamedTuple

from ...limits import FINGERPRINT_IMPORTS_MAX
from .bytecode import Path
from .watches import Variables, attributes_of, reloads

RELOADING: Final[Variables] = getattr(importlib, "_RELOADING", {})
"""By name, the modules that `importlib.reload` is executing."""
_LAZY_IMPORT: Final = getattr(types, "LazyImportType", None)
_FORKED_WITHOUT_EXEC: Final = 0x40


class Moment(NamedTuple):
    time_ns: int
    mark: str
    """Equal only in the processes that have this moment in their past, as the forks of one master do."""


def _now() -> Moment:
    time_ns = time.clock_gettime_ns(time.CLOCK_REALTIME)
    return Moment(time_ns, f"{os.getpid()} {time_ns}")


def _starts() -> list[Moment]:
    """Of this process, then of those whose modules it has inherited. Empty without /proc: see proc(5)."""
    starts: list[Moment] = []
    with contextlib.suppress(OSError, AttributeError):
        boot_ns = _now().time_ns - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        pid, is_forked, session = "self", True, None
        while is_forked:
            with io.FileIO(f"/proc/{pid}/stat") as file:
                fields = file.read().rpartition(b")")[2].decode().split()
            if (session := session or fields[3]) != fields[3]:
                # This parent has only adopted a daemon.
                break
            # The kernel rounds down, and Python takes more than a tick to start.
            start_ns = boot_ns + (int(fields[19]) + 1) * 10**9 // os.sysconf("SC_CLK_TCK")
            starts.append(Moment(start_ns, f"{os.uname().nodename} {pid} {fields[19]}"))
            pid, is_forked = fields[1], bool(int(fields[6]) & _FORKED_WITHOUT_EXEC)
    return starts


def _is_finished(name: str) -> bool:
    spec = (attributes_of(sys.modules.get(name)) or {}).get("__spec__")
    return not getattr(spec, "_initializing", False)


def _inode(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except OSError, ValueError:
        return 0


def _steps(path: str) -> Iterator[os.stat_result]:
    """Of each file, directory and link through which a path leads."""
    for one in (path, *map(str, PurePath(path).parents)):
        yield (status := os.lstat(one))
        if stat.S_ISLNK(status.st_mode):
            yield from _steps(os.path.join(os.path.realpath(os.path.dirname(one)), os.readlink(one)))


class _Imports:
    """An entry of `sys.meta_path` that finds nothing. It notes the time of each import and reload."""

    def __init__(self) -> None:
        own, *self._ancestors = _starts() or [_now()]
        self._start = Moment(own.time_ns, _now().mark)
        # The imports that are under way, and those that they have caused, began after the last fork.
        self._latest = dict.fromkeys(dropwhile(_is_finished, list(sys.modules)), self._start)
        self._earlier = set(sys.modules)
        self.repeated: set[str] = set()
        self._inodes: dict[str, int] = {}
        """Of the directories that imports have searched, as first seen."""

    def find_spec(self, name: str, path: Any = None, target: object = None) -> None:
        if target is None and name in sys.modules:
            return
        if name in self._latest or name in self._earlier:
            self.repeated.add(name)
        if name in self._latest or len(self._latest) < FINGERPRINT_IMPORTS_MAX:
            moment = _now()
            if target is not None:
                # Objects of the first import survive a reload, and all of them do if it fails.
                moment = Moment(self.moments(attributes_of(target) or {})[-1].time_ns, moment.mark)
            self._latest[name] = moment
        for one in path if type(path) is list else sys.path:
            if type(one) is str and one not in self._inodes and len(self._inodes) < FINGERPRINT_IMPORTS_MAX:
                self._inodes[one] = _inode(one)
        if target is not None:
            reloads.announce()

    def invalidate_caches(self) -> None:
        """Some tools call this on each finder."""

    def moments(self, namespace: Variables) -> tuple[Moment, ...]:
        """The module was imported after one of these, of which the latest comes first."""
        known = self._latest.get(namespace["__name__"]) if is_registered(namespace) else None
        return (known,) if known else (self._start, *self._ancestors)

    def change_time_ns(self, path: str) -> int:
        """When the path last got other contents. Unlike mtime, ctime cannot be set back by rsync or tar."""
        times, parents = [os.stat(path).st_ctime_ns], list(map(str, PurePath(path).parents))
        is_moved = any(self._inodes[one] != _inode(one) for one in parents if self._inodes.get(one))
        for status in _steps(path):
            # A deployment may switch a link or rename a directory. A new entry sets both times of a
            # directory. A rename sets only its ctime, but so does the first write in a container.
            if stat.S_ISLNK(status.st_mode) or (is_moved and status.st_ctime_ns != status.st_mtime_ns):
                times.append(status.st_ctime_ns)
        # A time in the future comes from another clock, and says nothing.
        now_ns = _now().time_ns
        return max((one for one in times if one <= now_ns), default=0)


imports: Final = _Imports()
sys.meta_path.insert(0, imports)


def is_registered(namespace: Variables) -> bool:
    return attributes_of(sys.modules.get(str(namespace.get("__name__")))) is namespace


def resolve_lazy(namespace: Any, path: Path) -> None:
    """Execute the `lazy import` of Python 3.15 behind a path. The function's own read reports a failure."""
    if _LAZY_IMPORT is None:
        return
    with contextlib.suppress(Exception):
        if type(value := namespace.get(path[0])) is _LAZY_IMPORT:
            value = eval(path[0], namespace)
        if path[1:] and type(value) is types.ModuleType and "__getattr__" not in vars(value):
            # After `lazy import package.module`, the package lacks that attribute until it is read.
            getattr(value, path[1])
