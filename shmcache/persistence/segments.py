"""The append-only file: numbered segments of log frames, one file at a time, of all shards together so that one sync serves all.

A segment is whole when its last block says END. The last segment of a crash is not: what a power cut left of its last blocks is its torn end,
which is cut off and kept aside. What is damaged below a place that was synced is no torn end; it is refused, with the offset.

Blocks are written in rounds (shmcache/protocol/shm/rounds.py): all but the last of one say GOES_ON. A segment that is not whole ends behind its last whole round, so that no
transaction over several shards is read in part.
"""

import contextlib
import errno
import itertools
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

from .._engine import EngineError, LogFrame, SegmentCursor
from ..errors import DamagedFile
from .blocks import Block, BlockKind, BlockReader, BlockWriter, Cipher, Codec, FileKind, Head, blocks_behind
from .files import File, Files

FOLDER: Final = "log"
_SUFFIX: Final = ".aof"
_UNNAMED: Final = ".new"
_SUSPECT: Final = ".failed"
_END_BYTES_MAX: Final = 4096
"""An END block, sealed or not, is smaller."""
_BEHIND_ALL: Final = (1 << 64) - 1
"""A log position."""
OPEN_ROUND: Final = "the blocks from here on contain incomplete cross-shard transactions"


def segment_path(folder: Path, number: int) -> Path:
    return folder / FOLDER / f"{number:010d}{_SUFFIX}"


def _names(folder: Path) -> list[str]:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        return os.listdir(folder / FOLDER)
    return []


def segments_from(folder: Path, first: int) -> Iterator[tuple[int, os.stat_result]]:
    """The segments from this one on, up to the first that is missing. It needs no listing. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        for number in itertools.count(first):
            yield number, segment_path(folder, number).stat()


def segment_numbers(folder: Path) -> list[int]:
    """Numbers of the segments in a data folder, in order."""
    stems = (name[: -len(_SUFFIX)] for name in _names(folder) if name.endswith(_SUFFIX))
    numbers = {int(stem) for stem in stems if stem.isdecimal()}
    for number in list(numbers):
        # Of two files that are created during a listing, it may show only the later one.
        while (number := number - 1) not in numbers and segment_path(folder, number).exists():
            numbers.add(number)
    return sorted(numbers)


@dataclass(frozen=True, slots=True)
class SegmentMeta:
    """What a segment's header says."""

    number: int
    lineage: int
    """Of the logs that it continues: positions of two lineages have nothing to do with each other."""
    continues: bool
    """Whether it goes on where the segment before ended. False: only a snapshot that begins at it makes sense of it."""
    starts: dict[int, int]
    """Shard -> log position of its first record here."""
    created_ms: int = 0
    follows: str = ""
    """Id of the file that it goes on from: a segment of another instance that was put in its place is found out."""
    is_spread: bool = False
    """Of the slot table that the shards had."""
    instance: str = ""
    """Its writer's name; earlier releases do not say it."""

    def to_json(self) -> dict[str, Any]:
        starts = {str(shard): position for shard, position in self.starts.items()}
        return {
            "number": self.number,
            "lineage": self.lineage,
            "continues": self.continues,
            "starts": starts,
            "created_ms": self.created_ms or time.time_ns() // 1_000_000,
            "follows": self.follows,
        } | ({"is_spread": True} if self.is_spread else {}) | ({"instance": self.instance} if self.instance else {})

    @classmethod
    def from_json(cls, data: dict[str, Any], name: str) -> "SegmentMeta":
        """Raises DamagedFile."""
        try:
            starts = {int(shard): int(position) for shard, position in data["starts"].items()}
            number, lineage, created_ms = int(data["number"]), int(data["lineage"]), int(data["created_ms"])
            return cls(number, lineage, bool(data["continues"]), starts, created_ms, str(data.get("follows", "")), data.get("is_spread") is True, str(data.get("instance", "")))
        except (KeyError, TypeError, ValueError, AttributeError, OverflowError):
            raise DamagedFile(name, 0, "the header does not describe a log segment") from None


@dataclass(slots=True)
class SegmentWriter:
    """The segment that is being written. Errors are OSError; after one of `append` call `rewind`, after one of `sync` never use it again."""

    file: File
    meta: SegmentMeta
    blocks: BlockWriter
    positions: dict[int, int]
    """Shard -> position up to which its log is written here."""
    whole: dict[int, int]
    """The same at the end of the last whole round: `positions` itself while none is open."""
    size: int = 0
    synced: int = 0
    frames: int = 0
    _good: int = field(default=0)

    @classmethod
    def create(cls, files: Files, folder: Path, meta: SegmentMeta, blocks: BlockWriter) -> "SegmentWriter":
        """A new segment, on the disk with its name before anything is written to it. Leaves no file behind when that fails.

        It gets its name when its header is on the disk, so that a power cut leaves no segment without one.
        """
        path = segment_path(folder, meta.number)
        fresh = path.with_suffix(_UNNAMED)
        if path.exists():
            raise FileExistsError(errno.EEXIST, "the segment already exists", str(path))
        if fresh.exists():
            files.unlink(fresh)
        file = files.create(fresh)
        try:
            header = blocks.header(FileKind.LOG, meta.to_json())
            file.write(header)
            file.sync()
            files.rename(fresh, path)
            files.sync_folder(path.parent)
        except OSError:
            file.close()
            for left in (fresh, path):
                if left.exists():
                    files.unlink(left)
            raise
        positions = dict(meta.starts)
        return cls(file, meta, blocks, positions, positions, len(header), len(header), 0, len(header))

    def append(self, shard: int, frame: LogFrame, *, goes_on: bool = False) -> None:
        """Write one frame, not synced yet. `goes_on`: the next one belongs to it."""
        head = Head(
            BlockKind.LOG, Codec.GOES_ON if goes_on else 0, 0, 0, frame.count, shard, frame.from_position, frame.to_position, frame.first_seq,
            frame.last_seq, frame.last_stamp, time.time_ns() // 1_000_000, self.synced,
        )  # fmt: skip
        self._write(head, frame.records)
        if goes_on and self.whole is self.positions:
            self.whole = dict(self.positions)
        self.positions[shard] = frame.to_position
        if not goes_on:
            self.whole = self.positions
        self.frames += 1

    def _write(self, head: Head, records: bytes) -> None:
        self._good = self.size
        number = self.blocks.number
        data = self.blocks.block(head, records)
        try:
            self.file.write(data)
        except BaseException:
            self.blocks.number = number
            raise
        self.size += len(data)

    def rewind(self) -> None:
        """Take back what a failed `append` left."""
        self.file.truncate(self._good)

    def sync(self) -> None:
        """Everything appended before survives a power cut from now on."""
        size = self.size
        self.file.sync()
        self.synced = max(self.synced, size)

    def write_end(self) -> None:
        """Say that nothing follows; everything before must be synced. As `append`."""
        self._write(Head(BlockKind.END, 0, 0, 0, 0, 0, time_ms=time.time_ns() // 1_000_000, synced_to=self.synced), b"")

    def end(self) -> None:
        """Close it as whole."""
        self.sync()
        self.write_end()
        self.sync()
        self.file.close()


def mark_suspect(files: Files, folder: Path, number: int) -> None:
    """A sync of it failed: what can be read of it need not be on the disk, also after a start that did not read a thing from the disk.
    The mark lives as long as that. Best effort: a disk that takes no mark takes no segment that could go on from it.
    """
    with contextlib.suppress(OSError):
        files.create(segment_path(folder, number).with_suffix(_SUSPECT)).close()


def is_suspect(folder: Path, number: int) -> bool:
    return segment_path(folder, number).with_suffix(_SUSPECT).exists()


def side_files(folder: Path) -> dict[int, list[Path]]:
    """By segment: the files that are kept with it, and deleted with it."""
    found: dict[int, list[Path]] = {}
    for name in _names(folder):
        if not name.endswith(_SUFFIX) and (stem := name.partition(".")[0]).isdecimal():
            found.setdefault(int(stem), []).append(folder / FOLDER / name)
    return found


@contextmanager
def open_segment(path: Path, cipher: Cipher | None = None) -> Iterator[tuple[SegmentMeta, BlockReader]]:
    """A segment and its blocks. Raises DamagedFile, OSError."""
    with path.open("rb") as file:
        reader = BlockReader(file, str(path), FileKind.LOG, cipher)
        meta = SegmentMeta.from_json(reader.meta, reader.name)
        if path.suffix and path.stem.isdigit() and meta.number != int(path.stem):
            raise DamagedFile(reader.name, 0, f"the header identifies this file as segment {meta.number}")
        yield meta, reader


class Rounds(NamedTuple):
    """The whole rounds of intact blocks at the start of a segment."""

    end: int
    blocks: int
    is_ended: bool
    """The last block is the end marker."""
    positions: dict[int, int]
    last_stamp: int
    last_ms: int


class SegmentReader:
    """The LOG blocks of an open segment. It checks that each shard's frames leave no gap. Raises DamagedFile, OSError."""

    def __init__(self, meta: SegmentMeta, reader: BlockReader, wanted: dict[int, int]) -> None:
        """`wanted`: shard -> log position. Its blocks are verified, and those that end behind it are returned.

        Of other shards only the block headers are read, and not verified.
        """
        self._name, self._may_join = reader.name, "key" not in reader.meta
        try:
            self._cursor = SegmentCursor(reader.fileno(), reader.file_id, reader.at, meta.starts, wanted)
        except OverflowError:
            raise DamagedFile(reader.name, 0, "the header does not describe a log segment") from None

    @property
    def at(self) -> int:
        """The end of the last intact block."""
        return self._cursor.offset

    @property
    def rounds(self) -> Rounds:
        """Without the block that was returned last, unless the iteration has gone on."""
        return Rounds(*self._cursor.whole)

    def __iter__(self) -> "SegmentReader":
        return self

    def __next__(self) -> Block:
        """Small plain blocks come as one, with the first one's head but for size and last stamp."""
        try:
            found = self._cursor.read(self._may_join)
        except EngineError as error:
            raise DamagedFile(self._name, *error.args) from None
        if found is None:
            raise StopIteration
        offset, head, stored = found
        return Block(offset, self.at, Head(*head), stored)


def verify(meta: SegmentMeta, reader: BlockReader) -> None:
    """Check the blocks of all shards. Raises DamagedFile for the first that is corrupt, OSError."""
    next(SegmentReader(meta, reader, dict.fromkeys(meta.starts, _BEHIND_ALL)), None)


def ends_whole(path: Path, file_id: bytes) -> bool:
    """Whether its last block says END, without reading all of it."""
    offset = max(0, path.stat().st_size - _END_BYTES_MAX)
    size = path.stat().st_size
    return any(block.end == size and block.head.kind == BlockKind.END for block in blocks_behind(path, file_id, offset))


@dataclass(frozen=True, slots=True)
class Scan:
    """What was found in a segment."""

    meta: SegmentMeta
    file_id: bytes
    end: int
    """Offset behind the last whole round of good blocks."""
    blocks: int
    is_whole: bool
    """It says itself where it ends."""
    positions: dict[int, int]
    last_stamp: int
    last_ms: int
    """When its last block was written."""
    torn: DamagedFile | None
    """What is wrong at `end`, if anything is; only what may be a torn end."""


def scan(path: Path, cipher: Cipher | None = None) -> Scan:
    """Check all of a segment. Raises DamagedFile for everything that is not a torn end."""
    with open_segment(path, cipher) as (meta, reader):
        size = os.fstat(reader.fileno()).st_size
        blocks = SegmentReader(meta, reader, dict.fromkeys(meta.starts, _BEHIND_ALL))
        torn = None
        try:
            next(blocks, None)
        except DamagedFile as damage:
            if blocks.rounds.is_ended or damage.offset < blocks.at:
                raise
            for later in blocks_behind(path, reader.file_id, blocks.at + 1):
                if later.end > size:
                    # A running keeper has appended it since, and has completed the block before it.
                    break
                if later.head.synced_to > blocks.at:
                    text = f"{damage.what}; this part had been synced (according to the block at {later.offset}), so it is not an incomplete tail left by a crash"
                    raise DamagedFile(reader.name, damage.offset, text) from None
            torn = damage
        rounds = blocks.rounds
        if rounds.end < blocks.at:
            torn = torn or DamagedFile(reader.name, rounds.end, OPEN_ROUND)
    return Scan(meta, reader.file_id, *rounds, torn)


def close_torn(files: Files, path: Path, cipher: Cipher | None = None) -> tuple[Scan, Path | None]:
    """Make a crash's last segment whole: what is torn goes to a file beside it (returned, None if there was none), then END is written.

    Of a whole one it is made sure that it is on the disk so. Raises DamagedFile, OSError.
    """
    found = scan(path, cipher)
    if found.is_whole:
        # Its writer may have been killed between the end and the sync of it.
        with closing(files.open(path)) as whole:
            whole.sync()
        return found, None
    aside = None
    if found.torn is not None:
        aside = keep_aside(files, path, found.end)
    with closing(files.open(path)) as file:
        if found.torn is not None:
            file.truncate(found.end)
        # Later writes may be missing, so the marker has the last record's time (point_in_time.py).
        head = Head(BlockKind.END, 0, 0, 0, 0, 0, time_ms=found.last_stamp >> 16, synced_to=found.end)
        writer = BlockWriter(found.file_id, 0, cipher, found.blocks)
        # What is left of it is synced before a block says so.
        file.sync()
        file.write(writer.block(head, b""))
        file.sync()
    return found, aside


def keep_aside(files: Files, path: Path, offset: int) -> Path:
    """Copy what lies behind an offset, so that nothing is ever thrown away unseen."""
    for number in range(1, 1000):
        aside = path.with_suffix(f".torn{number}")
        if not aside.exists():
            break
    with closing(files.create(aside)) as copy:
        with path.open("rb") as source:
            source.seek(offset)
            while data := source.read(1 << 20):
                copy.write(data)
        copy.sync()
    files.sync_folder(path.parent)
    return aside
