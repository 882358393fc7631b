"""Messages about keys, made of the write log: keyspace and key events as in Redis, and invalidations.

`events_of` decides; `LogEvents` reads the logs of the instance's shards.
"""

import contextlib
from operator import itemgetter
from typing import Any, Final

from ..._engine import (
    EVENTS,
    EVENTS_TAILER_NAME,
    PART_PREFIX,
    EngineError,
    LogRecord,
    LogTailer,
    Overtaken,
    decode_records,
    split_database,
)
from ...errors import InstanceNotFound
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.regions import opened
from ...protocol.wire.channels import INVALIDATE_CHANNEL

TAILER_NAME: Final = EVENTS_TAILER_NAME
POLL_BYTES_MAX: Final = 1 << 18
"""Of one shard's log in one turn, so that messages do not wait for a flood of writes."""
_OF_EFFECTS: Final = {
    "expire_at": ("g", "expire"),
    "flush": ("g", "flush"),
    "expired": ("x", "expired"),
    "evicted": ("e", "evicted"),
}
"""Kinds of records that mean one event, whichever command wrote them: class letter and name."""
_SILENT: Final = frozenset({"imported", "dropping", "dropped", "enlarged"})
_REMOVALS: Final = frozenset(
    ["hdel", "lpop", "rpop", "lrem", "ltrim", "srem", "spop", "zrem", "zpopmin", "zpopmax", "zremrangebyrank", "zremrangebyscore", "zremrangebylex"]
)
"""Events of commands that take elements; when it was the last one, the key's deletion is an event of its own."""
_RENAMES: Final = ("rename", "move")
_REPLACEMENTS: Final = ("rename", "copy_to", "restore")
"""Redis deletes the target of these first, so it is always new."""


def _names(record: LogRecord) -> list[tuple[str, str]]:
    """(class letter, event) of each thing that a record says."""
    if record.event == "hexpired":
        return [("h", "hexpired"), ("g", "del")]
    if record.kind in _OF_EFFECTS:
        return [_OF_EFFECTS[record.kind]]
    event = record.event
    created = [("n", "new")] if record.created or event in _REPLACEMENTS else []
    if record.kind == "delete":
        if event in _RENAMES:
            return [("g", f"{event}_from")]
        taken = [(EVENTS[event], event)] if event in _REMOVALS else []
        return [*taken, ("g", "del")]
    if record.kind not in ("set", "set_ref", "changed"):
        return []
    if record.at is not None and not event:
        # A command that changes several parts of a string names its event in the last record.
        return []
    if event in _RENAMES:
        return [*created, ("g", f"{event}_to")]
    if event == "hsetex":
        return [*created, ("h", "hset"), ("h", "hexpire")]
    names = [*created, (EVENTS[event], event) if event else ("$", "set")]
    return names + [("g", "expire")] * bool(event == "set" and record.expiry_ms)


def events_of(record: LogRecord, letters: str) -> list[tuple[bytes, bytes]]:
    """(channel, payload) of each message about one record, for the letters of `notify`.

    A flush concerns all keys: its payload, where a key's name would stand, is empty. Of a large collection the root tells, not its parts.
    """
    key = record.key
    if key.startswith(PART_PREFIX) or record.event in _SILENT:
        return []
    messages = []
    names = _names(record)
    database, name_of_key = split_database(key)
    for letter, event in names:
        if letter in letters or ("A" in letters and letter != "n"):
            name = event.encode()
            if "K" in letters and record.kind != "flush":
                messages.append((b"__keyspace@%d__:%b" % (database, name_of_key), name))
            if "E" in letters:
                messages.append((b"__keyevent@%d__:%b" % (database, name), name_of_key))
    if "I" in letters and names and record.kind != "expire_at":
        messages.append((INVALIDATE_CHANNEL, key))
    return messages


def messages_of(records: list[LogRecord], letters: str) -> list[tuple[bytes, bytes]]:
    """Those of whole groups, in order. A renamed key is written before the old one is deleted, but told of after it."""
    ordered: list[LogRecord] = []
    target = None
    for record in records:
        if record.key.startswith(PART_PREFIX):
            continue
        is_rename, is_deletion = record.event in _RENAMES, record.kind == "delete"
        # If the source is in another shard, the next deletion can be that of a later rename of the target.
        is_source = is_rename and is_deletion and target not in (None, record.key)
        ordered.insert(len(ordered) - is_source, record)
        target = record.key if is_rename and not is_deletion else None
    return [message for record in ordered for message in events_of(record, letters)]


_KEY: Final = itemgetter(0)


class LogEvents:
    """The write logs of all shards, from the moment on at which each was first seen."""

    def __init__(self, letters: str, log: Any) -> None:
        self.letters, self._log = letters, log
        self._tailers: dict[int, LogTailer] = {}
        self._stamps: dict[int, int] = {}
        """By shard: the largest so far."""
        self._later: list[tuple[int, LogRecord]] = []
        """Read already, but something that was written before it may not be."""
        self.missed_bytes = 0
        self.is_complete = False
        """Whether the logs of all shards are open."""
        self._is_quiet = False

    def follow(self, snapshot: DirectorySnapshot) -> None:
        """Open the logs that are there by now."""
        for record in snapshot.shards:
            if record.shard in self._tailers or record.state != "serving":
                continue
            with contextlib.suppress(FileNotFoundError, InstanceNotFound, EngineError), opened(record.log_name, writable=True) as fd:
                self._tailers[record.shard] = LogTailer(fd, TAILER_NAME, None)
        self.is_complete = len(self._tailers) >= len(snapshot.shards)

    def may_sleep(self) -> bool:
        """If true, the next write rings the hub's doorbell. While writes keep coming, polling costs the workers less."""
        return self._is_quiet and all(tailer.prepare_wait() for tailer in self._tailers.values())

    def poll(self) -> list[tuple[bytes, bytes]]:
        """Messages about what was written since the last call, in the order in which it was, whichever shard wrote it."""
        messages: list[tuple[bytes, bytes]] = []
        came = self._read(messages)
        self._is_quiet = not came
        if len(self._tailers) > 1 and (came or self._later):
            # What was written before one of these is in its log by now: it may have come behind the first look.
            came = sorted(self._later + came, key=_KEY)
            until = came[-1][0]
            came = sorted(came + self._read(messages), key=_KEY)
            self._later = [found for found in came if found[0] > until]
            came = came[: len(came) - len(self._later)]
        return messages + messages_of([record for _, record in came], self.letters)

    def _read(self, messages: list[tuple[bytes, bytes]]) -> list[tuple[int, LogRecord]]:
        """What is new in the logs, each with a stamp that is never lower than one before it in its log."""
        found: list[tuple[int, LogRecord]] = []
        for shard, tailer in self._tailers.items():
            try:
                data = tailer.poll(POLL_BYTES_MAX)
            except Overtaken:
                missed = tailer.resume_at_oldest()
                self.missed_bytes += missed
                self._log.warning("log overrun: keyspace notifications were lost", shard=shard, missed_bytes=missed)
                # What was missed may have changed any key: whoever keeps copies must drop them all.
                if "I" in self.letters:
                    messages.append((INVALIDATE_CHANNEL, b""))
                continue
            if data:
                stamp = self._stamps.get(shard, 0)
                for record in decode_records(data, notices=True):
                    stamp = max(stamp, record.stamp)
                    found.append((stamp, record))
                self._stamps[shard] = stamp
        return found

    def close(self) -> None:
        for tailer in self._tailers.values():
            tailer.close()
