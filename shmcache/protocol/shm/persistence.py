"""The persistence region: what of an instance's data is on disk, for workers, the keeper and operators.

The supervisor makes it before any worker starts, or when somebody asks for the first snapshot of an instance that keeps nothing on disk. It lives as long as the data regions: positions in it are positions of their logs.

    offset  size      content
    0       8         magic "SHMCKEEP"
    8       4         layout version
    12      4         shards
    16      48        zero
    64      24 x 8    words, uint64: see `Word`
    256     2 x 160   texts, UTF-8 padded with zeros: see `Text`
    576     1024 x 64 a row of eight uint64 for each shard: see `Row`

Every word is written whole, by one aligned store, and by one process: `Row.BASE`, `Row.RESTORING`, `Row.WAITING` and the bytes of a restore by the shard's worker,
all else by the keeper, before that by the supervisor.
"""

import secrets
import struct
import time
from enum import IntEnum
from typing import Final, Self

from ..._engine import DISK_LAYOUT, Pages
from .directory import SHARDS_MAX
from .held import HELD, NAMES_REMOVED
from .names import persistence_name
from .regions import mapped, opened, taken

PERSISTENCE_LAYOUT_VERSION: Final = 1
_MAGIC: Final = b"SHMCKEEP"
_HEADER: Final = struct.Struct("<8sII48x")
_WORDS_AT: Final = 64
_ROWS_AT: Final = DISK_LAYOUT["ROWS_AT"]
_ROW_BYTES: Final = DISK_LAYOUT["ROW_BYTES"]
_BYTES: Final = _ROWS_AT + SHARDS_MAX * _ROW_BYTES
_TEXT_ATTEMPTS_MAX: Final = 10
_TEXT_PAUSE_S: Final = 0.001


class State(IntEnum):
    """How the append-only file does."""

    OFF = 0
    """There is none."""
    STARTING = 1
    """No keeper has taken it up yet."""
    BASING = 2
    """It cannot go on from what is on disk: a snapshot is made that it goes on from. Nothing new is durable before that."""
    GOOD = 3
    FULL = 4
    """The disk takes no more; tried again every second."""
    FAILED = 5
    """A sync or a write failed: what is on the disk is not known. A new snapshot that succeeds ends this."""


class Word(IntEnum):
    """Places of the words."""

    LINEAGE = 0
    """A number for these logs, drawn when their regions were new."""
    CONTINUES = 1
    """Segment of the append-only file that the data were read up to at a cold start, and after which it goes on; 0: none."""
    STATE = DISK_LAYOUT["STATE"]
    ALWAYS = DISK_LAYOUT["ALWAYS"]
    """1: a reply to a write waits until it is on the disk (`aof always`)."""
    REFUSES = 4
    """1: writes are refused while the state is FULL or FAILED (`aof_on_error refuse`)."""
    LAST_SNAPSHOT_MS = 5
    SNAPSHOTTING = 6
    """Number of the snapshot that is being made; 0: none."""
    TOKEN = 7
    """What the data folder has, too, if these data are its own (persistence/lifecycle/markers.py); 0: an earlier release began them."""
    NEXT_TOKEN = 8
    """The one that is just being written there."""
    SNAPSHOTS_FAILED = 9
    UNSAVED = 10
    """1: the instance has stopped with acknowledged writes that are not on disk. `Text.SNAPSHOT_ERROR` has the cause."""
    STOP_PROGRESS = 11
    """Grows while the keeper writes a snapshot, or anything during a stop; a stop waits as long as it does."""
    SNAPSHOT_PROGRESS = 12
    """Of the snapshot that is being made, packed as in progress.py; 0: not said."""
    FULL_SYNCS = 16
    """The replication region's word of this name when the append-only file last restarted."""
    RECOVERED_TO_MS = 17
    """The time of a point-in-time recovery whose snapshot has not finished; 0: none."""
    GUARDED_SYNCS = 18
    """1 + the replication region's FULL_SYNCS, up to which the keeper owes nothing to `aside/`; 0: not stored yet."""
    FILES_AT_STOP = 19
    """Identifies the newest files that a graceful stop has left; 0: there was none since the last start."""
    TURN_MS = 22
    """Monotonic time at which the keeper's latest turn began; 0: not stored."""
    TEXT_SERIAL = 23
    """Grows by 1 before and after each change of a text."""


class Text(IntEnum):
    """Offsets of the latest causes, for people. Each is written before the word that tells of its failure."""

    SNAPSHOT_ERROR = 256
    AOF_ERROR = 416


_TEXT: Final = struct.Struct("160s")
_TROUBLES: Final = {
    State.FULL: "the disk of the append-only file is full",
    State.FAILED: "the append-only file failed, and its state is unknown until a snapshot succeeds",
}


def unsaved_message(instance: str, cause: str) -> str:
    """For the operator who has stopped an instance."""
    return f"instance {instance!r} has stopped, but its latest writes are not on disk: {cause}. " + (
        f"They are lost, because {NAMES_REMOVED}"
        if HELD.has_lost_any()
        else "They are still in /dev/shm: remove the cause and start it again without --cold"
    )


class Row(IntEnum):
    """Places in a shard's row."""

    DURABLE = 0
    """Log position up to which everything is on the disk."""
    BASE = 1
    """Log position of the shard when it was ready: it had what was on disk then, and nothing else."""
    RESTORING = 2
    """1 while the shard is being read from disk: a start that finds this does not take its region for data."""
    LOGGED = 3
    """Log position up to which everything is written, synced or not."""
    READ_BYTES = 4
    """How much of its files the shard has loaded."""
    TOTAL_BYTES = 5
    """The size of these files; 0: not known yet."""
    WAITING = DISK_LAYOUT["WAITING"]
    """1 while the shard's worker holds replies that wait for other shards' logs."""


class PersistenceRegion:
    """One process' view of it."""

    def __init__(self, instance: str, fd: int, *, writable: bool = False) -> None:
        """Map an open descriptor, which stays the caller's. Raises InstanceNotFound, LayoutMismatch."""
        whose = f"the persistence region of instance {instance!r}"
        self._map = mapped(fd, _MAGIC, PERSISTENCE_LAYOUT_VERSION, _BYTES, whose, "start with --cold", writable=writable)
        self.shards = _HEADER.unpack(self._map[: _HEADER.size])[2]

    @classmethod
    def open(cls, instance: str, *, writable: bool = False) -> Self:
        """Raises InstanceNotFound if the instance keeps nothing on disk, LayoutMismatch."""
        absent = f"instance {instance!r} has no persistence (no --data-dir)"
        with opened(persistence_name(instance), absent, writable=writable) as fd:
            return cls(instance, fd, writable=writable)

    @classmethod
    def take(cls, instance: str, shards: int, *, gid: int = -1, token: int = 0, base: int = 0) -> Self:
        """The supervisor's view: as an earlier run left it, or a new one with a new lineage, this token and this `Row.BASE`. Raises NoSpace, LayoutMismatch."""
        def form(region: Pages) -> None:
            region.write(0, _HEADER.pack(bytes(8), PERSISTENCE_LAYOUT_VERSION, shards))
            region.store(_WORDS_AT + 8 * Word.LINEAGE, secrets.randbits(63) | 1)
            region.store(_WORDS_AT + 8 * Word.TOKEN, token)
            for shard in range(shards):
                region.store(_ROWS_AT + _ROW_BYTES * shard + 8 * Row.BASE, base)

        with taken(persistence_name(instance), _MAGIC, _BYTES, gid, "the persistence region", form) as fd:
            return cls(instance, fd, writable=True)

    def word(self, word: Word) -> int:
        return self._map.load(_WORDS_AT + 8 * word)

    def store(self, word: Word, value: int) -> None:
        self._map.store(_WORDS_AT + 8 * word, value)

    def increment(self, word: Word) -> None:
        """Not atomic: only the word's one writer may call it."""
        self.store(word, self.word(word) + 1)

    def text(self, text: Text) -> str:
        """Empty if the writer stays in the middle of a change."""
        for _ in range(_TEXT_ATTEMPTS_MAX):
            serial = self.word(Word.TEXT_SERIAL)
            data = self._map[text : text + _TEXT.size]
            if serial % 2 == 0 and self.word(Word.TEXT_SERIAL) == serial:
                return data.rstrip(b"\0").decode(errors="ignore")
            time.sleep(_TEXT_PAUSE_S)
        return ""

    def store_text(self, text: Text, value: str) -> None:
        data = _TEXT.pack(value.encode(errors="replace"))
        serial = self.word(Word.TEXT_SERIAL) | 1
        self.store(Word.TEXT_SERIAL, serial)
        self._map.write(text, data)
        self.store(Word.TEXT_SERIAL, serial + 1)

    def store_unsaved(self, cause: str) -> None:
        self.store_text(Text.SNAPSHOT_ERROR, cause)
        self.store(Word.UNSAVED, 1)

    def note_turn(self) -> None:
        self.store(Word.TURN_MS, int(time.monotonic() * 1000))

    def turn_age_s(self) -> float:
        return max(0.0, time.monotonic() - ms / 1000) if (ms := self.word(Word.TURN_MS)) else 0.0

    def row(self, shard: int, row: Row) -> int:
        return self._map.load(_ROWS_AT + _ROW_BYTES * shard + 8 * row)

    def store_row(self, shard: int, row: Row, value: int) -> None:
        self._map.store(_ROWS_AT + _ROW_BYTES * shard + 8 * row, value)

    @property
    def state(self) -> State:
        return State(self.word(Word.STATE))

    @property
    def trouble(self) -> str:
        """Why nothing becomes durable at present; empty if it does."""
        return _TROUBLES.get(self.state, "")

    @property
    def is_restoring(self) -> bool:
        """Whether any shard was left in the middle of being read from disk."""
        return any(self.row(shard, Row.RESTORING) for shard in range(self.shards))

    def close(self) -> None:
        """Nothing to release: the mapping ends with its last reference."""
