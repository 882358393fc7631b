"""Messages about keys, made of the write log: keyspace and key events as in Redis, and invalidations.

The engine makes and filters them (`net/src/hub/key_events.rs`); `LogEvents` reads the logs of the instance's shards.
"""

import contextlib
from operator import itemgetter
from typing import Any, Final

from ..._engine import EVENTS_TAILER_NAME, EngineError, HubCore, LogTailer, Overtaken
from ...errors import InstanceNotFound
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.regions import opened
from ...protocol.wire.channels import INVALIDATE_CHANNEL

TAILER_NAME: Final = EVENTS_TAILER_NAME
Message = tuple[bytes, bytes]
"""Channel and payload."""
Change = tuple[int, tuple[bytes, bool] | None, list[Message]]
"""A record's stamp; of a rename, its key and whether that is deleted; and its messages."""


def _messages_of(changes: list[Change]) -> list[Message]:
    """A renamed key is written before the old one is deleted, but is announced after it."""
    ordered: list[list[Message]] = []
    target = None
    for _, rename, messages in changes:
        key, is_deletion = rename or (None, False)
        # If the source is in another shard, the next deletion can be that of a later rename of the target.
        is_source = is_deletion and target not in (None, key)
        ordered.insert(len(ordered) - is_source, messages)
        target = None if is_deletion else key
    return [message for messages in ordered for message in messages]


_KEY: Final = itemgetter(0)


class LogEvents:
    """The write logs of all shards, from the moment on at which each was first seen."""

    def __init__(self, core: HubCore, letters: str, log: Any) -> None:
        self._core, self.letters, self._log = core, letters, log
        self._tailers: dict[int, LogTailer] = {}
        self._stamps: dict[int, int] = {}
        """By shard: the largest so far."""
        self._later: list[Change] = []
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
        return self._is_quiet and not self._later and all(tailer.prepare_wait() for tailer in self._tailers.values())

    def poll(self) -> list[tuple[bytes, bytes]]:
        """Messages about what was written since the last call, in the order in which it was, whichever shard wrote it."""
        messages: list[tuple[bytes, bytes]] = []
        self._is_quiet = True
        came = self._read(messages)
        if len(self._tailers) > 1 and (came or self._later):
            # What was written before one of these is in its log by now: it may have come behind the first look.
            came = sorted(self._later + came, key=_KEY)
            until = came[-1][0]
            came = sorted(came + self._read(messages), key=_KEY)
            self._later = [found for found in came if found[0] > until]
            came = came[: len(came) - len(self._later)]
        return messages + _messages_of(came)

    def _read(self, messages: list[tuple[bytes, bytes]]) -> list[Change]:
        """What is new in the logs, each with a stamp that is never lower than one before it in its log."""
        found: list[Change] = []
        for shard, tailer in self._tailers.items():
            self._is_quiet &= not tailer.lag_bytes
            try:
                self._stamps[shard] = self._core.read_key_events(tailer, self.letters, self._stamps.get(shard, 0), found)
            except Overtaken:
                missed = tailer.resume_at_oldest()
                self.missed_bytes += missed
                self._log.warning("log overrun: keyspace notifications were lost", shard=shard, missed_bytes=missed)
                # What was missed may have changed any key: whoever keeps copies must drop them all.
                if "I" in self.letters:
                    messages.append((INVALIDATE_CHANNEL, b""))
        return found

    def close(self) -> None:
        for tailer in self._tailers.values():
            tailer.close()
