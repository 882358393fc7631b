"""The events that the keeper's core takes, and the effects that it yields."""

from collections.abc import Callable
from enum import Enum
from typing import Any, NamedTuple

from ...protocol.shm.persistence import Word
from ..snapshots import Purpose
from .messages import Call, SetAof, SetCompaction, SetSavePoints

Caller = Callable[[Any], None]
"""Takes a result or an error. Only the executor calls it."""


# --- events -----------------------------------------------------------------------------------------
class On(Enum):
    TURN = "the AOF has been given this turn's records"
    CHECKS_DUE = "the time `checks_at` has come"
    FULL_SYNC = "a full sync has begun or ended"
    FILES_LOST = "a file that the AOF needs was deleted"
    BASE_SAVED = "the snapshot that the AOF continues from is on disk"


class Started(NamedTuple):
    continues: bool
    """The files lead to the data in memory, or there is no AOF."""
    is_overrun: bool
    """The logs no longer have the records after the files' end."""


class Overran(NamedTuple):
    shard: int
    reason: str


class Called(NamedTuple):
    call: Call
    caller: Caller


class Stopping(NamedTuple):
    """The workers have ended. `Finishing` then precedes each turn, while `Keeper.finish` is set."""

    snapshot_has_all: bool
    loses_memory: bool = False
    """The regions have no names, so no warm start can follow."""


class Finishing(NamedTuple):
    was_busy: bool


Event = On | Started | Overran | Called | Stopping | Finishing


# --- effects ----------------------------------------------------------------------------------------
class Do(Enum):
    CATCH_UP = "read the logs up to their ends; may cause FULL_SYNC and Overran"
    SKIP_LOGS = "continue at the logs' ends"
    FOLLOW_SYNCS = "may cause FULL_SYNC"
    SUSPEND_AOF = "append nothing until RESTART_AOF"
    RESTART_AOF = "begin a segment that needs a base; a failure counts as a failed snapshot"
    ROTATE_AOF = "end the segment, and begin the next"
    SYNC_AOF = "make all appended records durable"
    MARK_BASED = "from now on, synced records count as durable"
    WATCH_SNAPSHOT = "publish, finish or drop it; may cause FULL_SYNC and BASE_SAVED"
    CANCEL_SNAPSHOT = "no failure: its callers get the next one"
    KEEP_SNAPSHOT = "the running one becomes a backup"
    OWE_SNAPSHOT = "the stop fails unless another one finishes"
    DELAY_RETRY = "begin the pause between two attempts at a snapshot"
    ALLOW_RETRY = "end that pause"
    NOTE_SIZE = "for aside/; may cause FULL_SYNC"
    CHECK_FILES = "may cause FILES_LOST"
    CHECK_ROOM = "throttle writes, or stop throttling them"


class StartSnapshot(NamedTuple):
    purpose: Purpose
    is_base: bool


class FailSnapshot(NamedTuple):
    """The running one, or one that could not start."""

    reason: str


class Store(NamedTuple):
    word: Word
    value: int


class Answer(NamedTuple):
    caller: Caller
    result: object


class AnswerWhenSaved(NamedTuple):
    caller: Caller


class AnswerStatus(NamedTuple):
    caller: Caller


Setting = SetAof | SetSavePoints | SetCompaction
Effect = Do | StartSnapshot | FailSnapshot | Store | Answer | AnswerWhenSaved | AnswerStatus | Setting
