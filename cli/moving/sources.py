"""Opens the source of `snapshot import`: an export, an RDB file, a single-file AOF or an AOF directory."""

import contextlib
import io
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from shmcache.errors import ConfigError, DamagedFile
from shmcache.limits import IMPORT_BATCH_COMMANDS

from ..common.files import UNREADABLE, opened, prefixed
from .aof_files import MANIFEST_SUFFIX, CommandReader, find_manifest, is_commands, is_part, read_manifest
from .rdb import RdbReader, is_rdb
from .records import Record
from .stream import read_stream

_T = TypeVar("_T")
Records = Iterator[tuple[str, Record]]
"""Each with its position, for error messages."""


@dataclass(slots=True)
class _Input:
    name: str
    file: io.BufferedReader
    size: int
    tell: Callable[[], int]
    rdb: RdbReader | None = None


@dataclass(slots=True)
class FileSource:
    """Raises ConfigError, DamagedFile, BadStream, OSError."""

    inputs: list[_Input]
    is_aof: bool
    skipped: Counter[str] = field(default_factory=Counter)
    """Reason -> count, of what is missing although no record stands for it."""

    @property
    def size(self) -> int:
        """Stored bytes; 0 for a pipe."""
        return sum(one.size for one in self.inputs)

    def records(self, progress: Callable[[int], None]) -> Records:
        """`progress` is called now and then with the stored bytes that were read."""
        if self.is_aof:
            yield from self._replayed(progress)
            return
        (one,) = self.inputs
        if one.rdb is None:
            records = ((f"line {line}", record) for line, record in read_stream(one.file, one.name))
            yield from self._reporting(records, progress)
        else:
            with _decompressing(one):
                yield from self._reporting(one.rdb.records(), progress)

    def _reporting(self, items: Iterable[_T], progress: Callable[[int], None]) -> Iterator[_T]:
        for number, item in enumerate(items, 1):
            if number % IMPORT_BATCH_COMMANDS == 0 and self.size:
                progress(sum(one.tell() for one in self.inputs))
            yield item

    def _replayed(self, progress: Callable[[int], None]) -> Records:
        import psutil

        from .aof_replay import Replay
        from .reading import private_engine

        with private_engine(psutil.virtual_memory().available) as (owner, _):
            replay = Replay(owner)
            for one in self.inputs:
                with _decompressing(one):
                    offset, rest = 0, b""
                    if one.rdb is not None:
                        for found in self._reporting(one.rdb, progress):
                            replay.load(found)
                        offset, rest = one.rdb.rest()
                    commands = CommandReader(prefixed(rest, one.file), one.name, offset)
                    replay.database = 0
                    for command in self._reporting(commands, progress):
                        replay.apply(command)
                if (at := commands.truncated_at) is not None:
                    if one is not self.inputs[-1]:
                        raise DamagedFile(one.name, at, "the file is truncated, and later files depend on it")
                    self.skipped[f"truncated command or transaction at offset {at} of {one.name}"] += 1
            self.skipped.update(replay.skipped)
            for number, record in enumerate(replay.records(), 1):
                yield f"record {number}", record


@contextlib.contextmanager
def _decompressing(one: _Input) -> Iterator[None]:
    try:
        yield
    except UNREADABLE as error:
        raise DamagedFile(one.name, one.tell(), f"cannot be decompressed: {error}") from None


def _open(name: str, stack: contextlib.ExitStack) -> _Input:
    one = _Input(name, *stack.enter_context(opened(name)))
    with _decompressing(one):
        if is_rdb(one.file):
            one.rdb = RdbReader(one.file, name)
    return one


def _only_a_part(name: str) -> ConfigError:
    return ConfigError(
        f"{name} is only one part of a multi-part AOF, and alone it would give outdated or incomplete data: "
        "import the directory that holds the manifest (appendonlydir)"
    )


@contextlib.contextmanager
def open_source(name: str) -> Iterator[FileSource]:
    """`-` is stdin. Raises ConfigError, DamagedFile, OSError."""
    path = Path(name)
    with contextlib.ExitStack() as stack:
        if name != "-" and (path.is_dir() or name.endswith(MANIFEST_SUFFIX)):
            parts = read_manifest(find_manifest(path) if path.is_dir() else path)
            # All at once: a running Redis deletes these files when it has rewritten its AOF.
            yield FileSource([_open(str(part), stack) for part in parts], is_aof=True)
            return
        one = _open(name, stack)
        role = one.rdb.aof_role if one.rdb else ""
        if role == "aof-base" or (name != "-" and is_part(path)):
            raise _only_a_part("stdin" if name == "-" else name)
        has_only_commands = one.rdb is None and is_commands(one.file)
        if has_only_commands and not one.size:
            raise ConfigError(
                "Redis commands from a pipe may be only one part of a multi-part AOF: "
                "import the append-only directory, or a single-file AOF by its name"
            )
        yield FileSource([one], is_aof=has_only_commands or role == "aof-preamble")
