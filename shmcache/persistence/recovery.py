"""What a start without data in /dev/shm has to read, and reading it into a shard.

The newest snapshot, then the append-only file from the segment on that the snapshot names; without a snapshot the append-only file from its
beginning, if it is all there. Every shard reads the files and blocks of the shards that had its slots, whatever their number was. Records are
applied in the order they were written in; those that a shard has already change nothing.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

from .. import _engine
from ..errors import DamagedFile, ShmcacheError, WrongKey
from ..limits import DIRECTORY_READS_MAX, RESTORE_AHEAD_ALL_BYTES, RESTORE_AHEAD_BYTES
from ..protocol.shm.replication import Followed
from ..protocol.shm.slot_table import SlotTable
from .blocks import Block, BlockKind, BlockReader, Cipher
from .files import OS_FILES, Files
from .read_ahead import Piece, joined, read_ahead
from .segments import FOLDER as LOG_FOLDER
from .segments import (
    Scan,
    SegmentMeta,
    SegmentReader,
    close_torn,
    ends_whole,
    open_segment,
    segment_numbers,
    segment_path,
    verify,
)
from .snapshots import FOLDER as SNAPSHOT_FOLDER
from .snapshots import (
    MANIFEST,
    Manifest,
    ShardFile,
    open_shard,
    read_manifest,
    shard_blocks,
    snapshot_folder,
    snapshot_numbers,
)

_STAMP_AT: Final = 16
"""The offset of the stamp in a log record (shmcache/engine/shm/src/log/record.rs)."""


FETCHING: Final = "fetching"
"""Folder in the data folder, of a restore from an archive that is not finished (fetching.py)."""
NOWHERE: Final = (1 << 64) - 1
"""In place of a log position: nothing on disk leads to these data."""


def prepare_folder(folder: Path, files: Files = OS_FILES) -> None:
    """Make a data folder, with what belongs in it. Raises OSError."""
    wanted = [*reversed(folder.parents), folder, folder / SNAPSHOT_FOLDER, folder / LOG_FOLDER]
    for path in [path for path in wanted if not path.exists()]:
        files.make_folder(path)
        # What is synced in a folder whose own name is not may still be gone after a power cut.
        files.sync_folder(path.parent)


def sync_names(files: Files, folder: Path) -> None:
    """A killed keeper may have renamed a file without syncing its directory. Raises OSError."""
    for path in (folder, folder / LOG_FOLDER, folder / SNAPSHOT_FOLDER):
        files.sync_folder(path)


def read_consistently[T](folder: Path, read: Callable[[], T]) -> T:
    """For readers other than the keeper: a result or error counts only if no snapshot changed and no segment went meanwhile.

    Otherwise `read` is repeated, so it should be short. The AOF may grow during it.
    """

    def manifests() -> dict[int, int]:
        inodes = dict.fromkeys(snapshot_numbers(folder), 0)
        for number in inodes:
            with contextlib.suppress(FileNotFoundError):
                inodes[number] = (snapshot_folder(folder, number) / MANIFEST).stat().st_ino
        return inodes

    def is_unchanged() -> bool:
        return snapshots == manifests() and segments.issubset(segment_numbers(folder))

    for _ in range(DIRECTORY_READS_MAX):
        snapshots, segments = manifests(), set(segment_numbers(folder))
        try:
            result = read()
        except (FileNotFoundError, ShmcacheError):
            if is_unchanged():
                raise
        else:
            if is_unchanged():
                return result
    raise ShmcacheError(f"the files in {folder} change faster than they can be read: run the command again")


def close_open_segments(files: Files, folder: Path, cipher: Cipher | None, log: Any) -> Scan | None:
    """Make whole what a crash left open of the append-only file; returns what is in its last segment. Raises DamagedFile, OSError.

    Open can be the last one, and one before one that does not continue: its disk had failed. Damage before what the newest snapshot
    leads on from is said in the log, and hinders nothing.
    """
    manifests = snapshot_numbers(folder)
    needed = read_manifest(folder, manifests[-1]).first_segment if manifests else 1
    last: Scan | None = None
    numbers = segment_numbers(folder)
    next_continues = False
    for number in reversed(numbers):
        path = segment_path(folder, number)
        try:
            with open_segment(path, cipher) as (meta, reader):
                file_id = reader.file_id
            if number == numbers[-1] or not (next_continues or ends_whole(path, file_id)):
                scan, aside = close_torn(files, path, cipher)
                if aside is not None:
                    log.warning(
                        "truncated the incomplete tail of the append-only file", file=str(path), offset=scan.end, kept=str(aside),
                        reason=scan.torn.what if scan.torn else "",
                    )  # fmt: skip
                if number == numbers[-1]:
                    last = scan
            next_continues = meta.continues
        except DamagedFile as damage:
            if number >= needed > 0:
                raise
            log.error("corruption in a part of the append-only file that the newest snapshot does not need", reason=str(damage))
            next_continues = False
    return last


def check_keys(folder: Path, cipher: Cipher | None) -> None:
    """Whether everything in the folder that is encrypted can be read: said at the start, not when it is needed. Raises WrongKey, OSError."""
    keys = {}
    for number in snapshot_numbers(folder):
        with contextlib.suppress(DamagedFile):
            keys[str(snapshot_folder(folder, number))] = read_manifest(folder, number).key
    for number in segment_numbers(folder):
        with contextlib.suppress(DamagedFile), open_segment(segment_path(folder, number)) as (_, reader):
            keys[reader.name] = str(reader.meta.get("key", ""))
    for name, key in keys.items():
        if key and (cipher is None or not cipher.knows(key)):
            given = "no key file was given: specify --data-key-file" if cipher is None else "that key is not in --data-key-file"
            raise WrongKey(f"{name}: encrypted with key {key}, and {given}")


@dataclass(frozen=True, slots=True)
class Restore:
    """What to read. `until_ms`: leave out what was written later (unix ms), 0: nothing."""

    folder: Path
    snapshot: Manifest | None
    segments: tuple[int, ...]
    until_ms: int = 0
    held: dict[Path, Path] = field(default_factory=dict, compare=False)
    """For files that a running keeper may remove: the paths from `held_open`."""

    def path(self, file: Path) -> Path:
        return self.held.get(file, file)

    @property
    def last_segment(self) -> int:
        """The segment after which the append-only file goes on; 0 if there is none, or if it must not go on (`until_ms`)."""
        return self.segments[-1] if self.segments and not self.until_ms else 0


def time_text(unix_ms: int) -> str:
    """In a form that `--until` accepts."""
    try:
        return (datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=unix_ms)).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    except OverflowError:
        return f"{unix_ms / 1000:.3f}"


def find_restore(folder: Path, *, cipher: Cipher | None = None) -> Restore | None:
    """The newest state that the folder holds; None if it holds nothing. Raises DamagedFile if its files do not fit together."""
    manifests = [read_manifest(folder, number) for number in snapshot_numbers(folder)]
    return restore_from(folder, manifests[-1] if manifests else None, cipher)


def restore_from(folder: Path, snapshot: Manifest | None, cipher: Cipher | None) -> Restore | None:
    """As `find_restore`, beginning with this snapshot, or with the first segment."""
    numbers = segment_numbers(folder)
    if snapshot is None:
        if numbers and numbers[0] != 1:
            with open_segment(segment_path(folder, numbers[0]), cipher) as (meta, _):
                if not meta.continues:
                    # The snapshot that was to make sense of it was never finished: nothing was said to be on the disk yet.
                    return None
        segments = _chain(folder, numbers, 1, cipher) if numbers else []
        return Restore(folder, None, tuple(segments)) if segments else None
    segments = _chain(folder, numbers, snapshot.first_segment, cipher) if snapshot.first_segment else []
    return Restore(folder, snapshot, tuple(segments))


def _chain(folder: Path, numbers: list[int], first: int, cipher: Cipher | None) -> list[int]:
    """The segments from `first` on that go on from each other. Raises DamagedFile if one is missing."""
    found: list[int] = []
    expected, follows = first, ""
    for number in [number for number in numbers if number >= first] or [0]:
        if number != expected:
            raise DamagedFile(str(segment_path(folder, expected)), 0, "this segment of the append-only file is missing")
        with open_segment(segment_path(folder, number), cipher) as (meta, reader):
            if found and not meta.continues:
                # Other data began here, and no snapshot of them was finished: what was before is the last that is whole.
                break
            if found and meta.follows != follows:
                raise DamagedFile(reader.name, 0, "it continues a different file than the previous segment")
            follows = reader.file_id.hex()
        found.append(number)
        expected += 1
    return found


def followed_from(restore: Restore, last: Scan | None) -> Followed | None:
    """Whose logs these data are a state of, and at which positions; None if that is not known. `last`: of the last segment."""
    snapshot = restore.snapshot
    if snapshot is None or restore.until_ms or "history" not in snapshot.replication:
        return None
    positions = {part.shard: part.end for part in snapshot.shards}
    if restore.segments:
        if last is None or last.meta.number != restore.segments[-1] or last.meta.lineage != snapshot.lineage:
            # A cold start in between: the log that follows belongs to a history that the snapshot does not know.
            return None
        positions = {shard: max(end, last.positions.get(shard, 0)) for shard, end in positions.items()}
    return Followed(int(snapshot.replication["history"]), positions)


@dataclass(slots=True)
class Loaded:
    """What a shard has read."""

    blocks: int = 0
    effective: int = 0
    snapshot: int = 0
    """Number; 0: none."""
    segments: int = 0
    read_bytes: int = 0
    """How far the shard is in its files. Skipped blocks count."""
    total_bytes: int = 0
    """The size of these files."""


Apply = Callable[[bytes], int]
Progress = Callable[[Loaded], None]


def load(
    restore: Restore, shard: int, shards: int, slots: bytes, apply: Apply, cipher: Cipher | None = None, progress: Progress | None = None
) -> Loaded:
    """Read one shard's part of all of it into `apply`. `slots`: 16384 little-endian uint16, slot -> shard.

    Raises DamagedFile, OSError, and what `apply` raises.
    """
    loaded = Loaded(snapshot=restore.snapshot.number if restore.snapshot else 0, segments=len(restore.segments))
    sources = _Sources(restore, shard, shards, slots, cipher)
    starts = {}
    for path in sources.paths():
        starts[str(path)] = loaded.total_bytes
        loaded.total_bytes += path.stat().st_size
    ahead_bytes = min(RESTORE_AHEAD_BYTES, RESTORE_AHEAD_ALL_BYTES // shards)
    with contextlib.closing(read_ahead(sources.pieces(), ahead_bytes)) as pieces:
        for records, name, offset, end in pieces:
            if progress is not None and starts[name] + offset > loaded.read_bytes:
                # The blocks of other shards were skipped.
                loaded.read_bytes = starts[name] + offset
                progress(loaded)
            try:
                loaded.effective += apply(records) if records else 0
            except _engine.EngineError as error:
                if isinstance(error, _engine.NoSpace | _engine.NoRoom):
                    raise
                raise DamagedFile(name, offset, f"its records cannot be applied: {error}") from None
            loaded.blocks += bool(records)
            del records
            loaded.read_bytes = starts[name] + end
            if progress is not None:
                progress(loaded)
    loaded.read_bytes = loaded.total_bytes
    return loaded


def records_of(restore: Restore, shard: int, shards: int, slots: bytes, cipher: Cipher | None) -> Iterator[bytes]:
    """What `load` applies. Raises DamagedFile, OSError."""
    return (piece[0] for piece in _Sources(restore, shard, shards, slots, cipher).pieces() if piece[0])


def expected_keys(restore: Restore, shard: int, shards: int, slots: bytes) -> int:
    """The shard's keys in the snapshot. If it was written with another slot table, keys count as spread evenly over slots."""
    if (snapshot := restore.snapshot) is None:
        return 0
    shares = _shares(SlotTable(len(snapshot.shards), snapshot.is_spread), SlotTable.of(slots, shards), shard)
    return round(sum(part.keys * shares.get(part.shard, 0) for part in snapshot.shards))


@lru_cache(maxsize=32)
def _shares(written: SlotTable, table: SlotTable, shard: int) -> dict[int, float]:
    """The shards of `written` that have slots of this shard of `table`, and which part of their slots these are."""
    if written == table:
        return {shard: 1}
    owners = [written.shard_of(slot) for slot in range(_engine.SLOT_COUNT)]
    common = Counter(owner for slot, owner in enumerate(owners) if table.shard_of(slot) == shard)
    sizes = Counter(owners)
    return {owner: count / sizes[owner] for owner, count in common.items()}


class _Sources:
    """One shard's records on disk. It reads only the files and blocks of shards that had some of its slots."""

    def __init__(self, restore: Restore, shard: int, shards: int, slots: bytes, cipher: Cipher | None) -> None:
        self._restore, self._shard, self._cipher = restore, shard, cipher
        self._table, self._splitter = SlotTable.of(slots, shards), _engine.RecordSplitter(slots, shards)

    def _snapshot_files(self) -> Iterator[tuple[Path, ShardFile]]:
        if (snapshot := self._restore.snapshot) is not None:
            folder = snapshot_folder(self._restore.folder, snapshot.number)
            shares = _shares(SlotTable(len(snapshot.shards), snapshot.is_spread), self._table, self._shard)
            yield from ((self._restore.path(folder / part.file), part) for part in snapshot.shards if part.shard in shares)

    def paths(self) -> list[Path]:
        segments = [self._restore.path(segment_path(self._restore.folder, number)) for number in self._restore.segments]
        return [path for path, _ in self._snapshot_files()] + segments

    def pieces(self) -> Generator[Piece]:
        restore, snapshot = self._restore, self._restore.snapshot
        for path, part in self._snapshot_files():
            assert snapshot is not None
            with open_shard(path, self._cipher) as reader:
                blocks = shard_blocks(reader, snapshot.number, part)
                yield from self._own(reader, blocks, SlotTable(len(snapshot.shards), snapshot.is_spread), 0)
        ends = {part.shard: part.end for part in snapshot.shards} if snapshot else {}
        previous: tuple[SegmentMeta, dict[int, int]] | None = None
        for number in restore.segments:
            path = restore.path(segment_path(restore.folder, number))
            with open_segment(path, self._cipher) as (meta, reader):
                if previous is None and snapshot is not None and snapshot.lineage != meta.lineage:
                    raise DamagedFile(reader.name, 0, "it does not belong to the same write logs as the snapshot")
                if previous is not None and previous[0].lineage == meta.lineage and previous[1] != meta.starts:
                    text = f"it begins at {meta.starts}, but the previous segment ended at {previous[1]}"
                    raise DamagedFile(reader.name, 0, text)
                known = ends if snapshot is not None and snapshot.lineage == meta.lineage else {}
                previous = meta, (yield from self._segment(meta, reader, known))
            # Reading a segment is progress even if none of its records are wanted, as after `until_ms`.
            yield Piece(b"", reader.name, 0, path.stat().st_size)

    def _segment(self, meta: SegmentMeta, reader: BlockReader, known: dict[int, int]) -> Generator[Piece, None, dict[int, int]]:
        """Returns where the logs end. `known`: shard -> position up to which the snapshot has everything."""
        written = SlotTable(len(meta.starts), meta.is_spread)
        wanted = {shard: known.get(shard, 0) for shard in _shares(written, self._table, self._shard)}
        blocks = SegmentReader(meta, reader, wanted)
        try:
            yield from self._own(reader, blocks, written, self._restore.until_ms)
        except DamagedFile:
            # The cause may be an earlier header, which was skipped without its checksum.
            verify(meta, reader)
            raise
        if not blocks.rounds.is_ended:
            # Every start closes what a crash left open before anything is read.
            raise DamagedFile(reader.name, blocks.at, "the segment has no end marker")
        return blocks.rounds.positions

    def _own(self, reader: BlockReader, blocks: Iterator[Block], written: SlotTable, until_ms: int) -> Iterator[Piece]:
        def piece(block: Block) -> Piece:
            records = reader.records(block) if block.head.kind != BlockKind.END else b""
            try:
                if until_ms and (block.head.last_stamp >> 16 > until_ms or _engine.libraries_stated_after(records, until_ms)):
                    records = _before(records, until_ms)
                if written != self._table:
                    records = self._splitter.split(records)[self._shard]
            except (IndexError, ValueError, _engine.EngineError) as error:
                raise DamagedFile(reader.name, block.offset, f"its records are corrupt: {error}") from None
            return Piece(records, reader.name, block.offset, block.end)

        return joined(filter(attrgetter("records"), map(piece, blocks)))


def _before(records: bytes, until_ms: int) -> bytes:
    """The groups of records that were written up to that time."""
    kept = []
    at = start = 0
    late = False
    while at < len(records):
        late |= int.from_bytes(records[at + _STAMP_AT : at + _STAMP_AT + 8], "little") >> 16 > until_ms
        has_more = records[at + _engine.FLAGS_AT] & _engine.FLAG_MORE
        size = int.from_bytes(records[at : at + 4], "little")
        if size <= _engine.FLAGS_AT:
            raise ValueError("a record is truncated")
        at += size
        if not has_more:
            if not (late or _engine.libraries_stated_after(records[start:at], until_ms)):
                kept.append(records[start:at])
            start, late = at, False
    return b"".join(kept)
