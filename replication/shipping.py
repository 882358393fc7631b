"""The sending side: an instance's own logs as published frames, and as answers to those who missed some."""

from math import inf
from typing import Literal

from shmcache._engine import Busy, LogFrame, LogTailer, Overtaken, Reader, WatchedLog
from shmcache.errors import ResponseError
from shmcache.limits import (
    FETCH_BYTES_MAX,
    FETCH_BYTES_MIN,
    FETCH_KEPT_S,
    FETCHES_KEPT_MAX,
    HEARTBEAT_MS,
    PIECE_BYTES_MAX,
    PUBLISH_FRAME_BYTES,
    PUBLISH_FRAME_PAUSE_MS,
    PUBLISH_FRAMES_PAUSE_MS_MAX,
    PUBLISH_PAUSE_FRAMES_MIN,
    PUBLISH_PAUSE_MS,
    PUBLISH_PAUSE_RECORDS_PER_S,
    PUBLISH_PROMPT_S,
    PUBLISH_RATE_S,
    PUBLISHED_BYTES_MAX,
    UNAWAITED_PAUSE_MS,
)
from shmcache.protocol.attach import open_reader, open_tailer, watch_log
from shmcache.protocol.shm.cluster import ClusterRegion
from shmcache.protocol.shm.directory import DirectorySnapshot
from shmcache.protocol.shm.rounds import EVERYTHING, Rounds
from shmcache.protocol.wire.slot_owners import ALL_SLOTS

from .context import Context
from .effects import Publish
from .frames import Encoder, Fields
from .messages import Fetched
from .pieces import piece

TAILER_NAME = "relay"
"""By which workers know whom to wake (protocol/doorbell)."""


class OwnLogs:
    """The write logs and the data of this instance, read only."""

    def __init__(self, snapshot: DirectorySnapshot, cluster: ClusterRegion | None = None) -> None:
        self.snapshot, self.cluster = snapshot, cluster
        self.reader: Reader = open_reader(snapshot)
        self.whole = False
        """Whether a peer follows, which cannot apply patches of strings: then all get whole values."""

    def unserved(self) -> int:
        """In a cluster: the slots that this node does not serve, as the bits of a number."""
        return ALL_SLOTS & ~self.cluster.served_bits() if self.cluster else 0

    def watch(self) -> list[WatchedLog]:
        return [watch_log(shard.log_name) for shard in self.snapshot.shards]

    @property
    def shards(self) -> int:
        return len(self.snapshot.shards)

    def keys(self) -> list[int]:
        """How many there are in each shard."""
        return self.figures("keys")

    def figures(self, name: str) -> list[int]:
        """A field of each shard's header."""
        return [int(self.reader.shard_info(shard)[name]) for shard in range(self.shards)]

    def entries(self) -> list[int]:
        """The size of each shard's index: keys, heads and tombstones."""
        return [info["keys"] + info["parts"] + info["tombstones"] for info in map(self.reader.shard_info, range(self.shards))]

    def tailer(self, shard: int, name: str, position: int | Literal["oldest"] | None) -> LogTailer:
        return open_tailer(self.snapshot.shards[shard].log_name, name, position)

    def frame(self, tailer: LogTailer, shard: int, most: int, until: int = EVERYTHING) -> LogFrame | None:
        """What is new to a tailer, up to the stamp `until`. None also while a large value is being changed. Raises Overtaken."""
        try:
            return tailer.poll_frame(most, self.reader, shard, self.whole, until, joins=True)
        except Busy:
            return None


def _fields(found: LogFrame, shard: int, epoch: int, history: int, now_ms: int) -> Fields:
    """Those of the `Frame` that is sent now."""
    return (
        shard, epoch, history, found.from_position, found.to_position, found.first_seq, found.last_seq, found.last_stamp, now_ms, found.records,
    )  # fmt: skip


class Fetches:
    """Answers to replicas that have a gap. A large one goes in pieces, and is kept meanwhile: read again it would be another, and cost as much as all of it."""

    def __init__(self, logs: OwnLogs, context: Context) -> None:
        self._logs, self._context = logs, context
        self._kept: dict[tuple[int, int], tuple[LogFrame, float]] = {}
        """By shard and position: what was read, and when it was asked for last."""

    def fetch(self, shard: int, position: int, most: int, start: int, history: int, epoch: int) -> Fetched:
        """What `_read` does, from the byte `start` of its records on."""
        now, key = self._context.now, (shard, position)
        self.review(now)
        frame = self._kept[key][0] if key in self._kept else _read(self._logs, shard, position, most)
        if frame is None:
            return Fetched(None)
        fields = _fields(frame, shard, epoch, history, self._context.unix_ms)
        if len(frame.records) > PIECE_BYTES_MAX:
            self.keep(shard, frame, now)
        found = piece(frame.records, start)
        return Fetched((*fields[:9], bytes(found.records or b"")), from_=start, size=found.size)

    def keep(self, shard: int, frame: LogFrame, now: float) -> None:
        """It will be asked for, or asked for again."""
        key = shard, frame.from_position
        self._kept.pop(key, None)
        self._kept[key] = frame, now
        if len(self._kept) > FETCHES_KEPT_MAX:
            del self._kept[next(iter(self._kept))]

    def review(self, now: float) -> None:
        """Drop what nobody asks for any more."""
        for key in [key for key, (_, used_at) in self._kept.items() if now - used_at > FETCH_KEPT_S]:
            del self._kept[key]


def _read(logs: OwnLogs, shard: int, position: int, most: int) -> LogFrame | None:
    """The part of a log that begins at `position`, about `most` bytes. Raises ResponseError GONE if the ring does not have it any more."""
    try:
        tailer = logs.tailer(shard, "fetch", position)
    except Overtaken:
        raise ResponseError("GONE", f"the log of shard {shard} no longer has position {position}") from None
    try:
        frame = logs.frame(tailer, shard, min(max(most, FETCH_BYTES_MIN), FETCH_BYTES_MAX))
    except Overtaken:
        raise ResponseError("GONE", f"the log of shard {shard} no longer has position {position}") from None
    finally:
        tailer.close()
    if frame is not None and frame.is_torn:
        raise ResponseError("GONE", f"shard {shard} lacks a large value that changed during or after FLUSHDB or SWAPDB")
    return frame


class Publisher:
    """Publishes what is new in each log, and heartbeats."""

    def __init__(self, logs: OwnLogs, context: Context, *, compress: bool) -> None:
        self._logs, self._context, self._encoder = logs, context, Encoder(compress)
        self._tailers = [logs.tailer(shard, TAILER_NAME, None) for shard in range(logs.shards)]
        self._rounds = Rounds(logs.reader, self._tailers, self._read, is_whole=True)
        self._is_behind = False
        self.fetches = Fetches(logs, context)
        self._last_seqs = [0] * logs.shards
        self._last_stamps = [0] * logs.shards
        self._told: dict[int, tuple[int, int]] = {}
        self._heartbeat_due = 0.0
        self._attended = self._awaited = False
        self._gathers_until = 0.0
        self.due_at = inf
        """When there may be something to publish, monotonic seconds."""
        self.waited_at = -inf
        """When a client last waited for an acknowledgement."""
        self._many = False
        self._counted = 0.0, 0
        self.records = self.bytes = self.frames = self.overtaken = 0

    def log_ends(self) -> dict[int, int]:
        """The end of each log, published or not."""
        return {shard: tailer.position + tailer.lag_bytes for shard, tailer in enumerate(self._tailers)}

    @property
    def ring_bytes(self) -> int:
        return self._tailers[0].ring_bytes

    @property
    def lag_bytes(self) -> int:
        """What is still to be published."""
        return sum(tailer.lag_bytes for tailer in self._tailers) if self._attended else 0

    def log_seqs(self) -> dict[int, int]:
        """The sequence number of each log's last record."""
        return {shard: tailer.head_seq for shard, tailer in enumerate(self._tailers)}

    def oldest(self) -> dict[int, int]:
        """The oldest position that each ring still has."""
        return {shard: tailer.first_position for shard, tailer in enumerate(self._tailers)}

    def attend(self, followed: bool, *, awaited: bool = True) -> None:
        """Whether anyone follows. While nobody does, nothing is published and no owner rings: a replica at the end of a chain, or a primary
        without one, pays for none of it. Who begins to follow is told the logs' ends first, and finds what it then lacks in the rings.

        `awaited`: whether anyone applies what is published. Else it only tells how far the logs have come, and is gathered for longer.
        """
        if followed and not self._attended:
            for shard, tailer in enumerate(self._tailers):
                tailer.close()
                self._tailers[shard] = self._logs.tailer(shard, TAILER_NAME, None)
            self._rounds = Rounds(self._logs.reader, self._tailers, self._read, is_whole=False)
            self.due_at = 0.0
        if (followed, awaited) != (self._attended, self._awaited):
            for tailer in self._tailers:
                tailer.pace(tailer.ring_bytes if followed and awaited else 0)
        self._attended, self._awaited = followed, awaited

    def keep_for(self, replicas: list[dict[int, int]]) -> None:
        """`replicas`: what each known one has acknowledged, by shard. The workers free the large groups before that."""
        for shard, tailer in enumerate(self._tailers):
            tailer.keep_for_replicas(min((positions.get(shard, 0) for positions in replicas), default=None))

    def beat_soon(self) -> None:
        """A replica waits for heartbeats to end its sync."""
        self._heartbeat_due = self.due_at = 0.0

    def ring(self) -> None:
        """An owner has written something."""
        self.due_at = self._gathers_until

    def step(self, history: int, epoch: int, now: float, lease_age_us: int | None = None) -> None:
        """Publish what is there, a frame of each log at most and what belongs to it. To be called at `due_at`: until then there is nothing, or it is gathered.

        Heartbeats need `lease_age_us`.
        """
        if not self._attended:
            self.due_at = inf
            return
        if now < self._gathers_until:
            return
        published, now_ms = self._rounds.step(), self._context.unix_ms
        more, self._is_behind = self._is_behind, False
        for shard, frame in published:
            more |= self._tailers[shard].lag_bytes > 0
            self.frames += 1
            self.records += frame.last_seq - frame.first_seq + 1
            self.bytes += len(frame.records)
            self._last_seqs[shard] = frame.last_seq
            self._last_stamps[shard] = max(self._last_stamps[shard], frame.last_stamp)
            if frame.is_torn:
                # The heartbeat shows the gap, and the refused fetch starts a full sync of this shard.
                self._heartbeat_due = 0.0
            elif len(frame.records) > PUBLISHED_BYTES_MAX:
                # It would hold up all that follows on a slow wire. The heartbeat shows the gap, and who follows fetches it in pieces.
                self._heartbeat_due = 0.0
                self.fetches.keep(shard, frame, now)
            else:
                self._context.emit(Publish(self._encoder.encode(_fields(frame, shard, epoch, history, now_ms), is_marked=bool(frame.needs))))
        if now >= self._heartbeat_due and lease_age_us is not None:
            self._heartbeat_due = now + HEARTBEAT_MS / 1000
            self._heartbeat(history, epoch, max(0, now_ms - lease_age_us // 1000))
        has_backlog = more and any(len(frame.records) >= PUBLISH_FRAME_BYTES for _, frame in published)
        if published and not has_backlog and (not self._awaited or self._has_many(now)):
            self._gathers_until = self.due_at = now + (PUBLISH_PAUSE_MS if self._awaited else UNAWAITED_PAUSE_MS) / 1000
        elif len(published) >= PUBLISH_PAUSE_FRAMES_MIN and not has_backlog and now - self.waited_at > PUBLISH_PROMPT_S:
            self._gathers_until = self.due_at = now + min(PUBLISH_FRAMES_PAUSE_MS_MAX, len(published) * PUBLISH_FRAME_PAUSE_MS) / 1000
        elif more or not all([tailer.prepare_wait() for tailer in self._tailers]):
            self.due_at = now
        else:
            # Whoever writes rings.
            self.due_at = self._heartbeat_due

    def _read(self, shard: int, until: int) -> LogFrame | None:
        tailer = self._tailers[shard]
        try:
            return self._logs.frame(tailer, shard, PUBLISH_FRAME_BYTES, until)
        except Overtaken:
            # The ring lapped this process: replicas see the gap and ask for a full copy, as they must.
            tailer.resume_at_oldest()
            self.overtaken += 1
            self._is_behind = True
            return None

    def _has_many(self, now: float) -> bool:
        """Whether so many writes come that they are gathered."""
        since, records = self._counted
        if now - since >= PUBLISH_RATE_S:
            self._many = self.records - records > PUBLISH_PAUSE_RECORDS_PER_S * (now - since)
            self._counted = now, self.records
        return self._many

    def _heartbeat(self, history: int, epoch: int, now_ms: int) -> None:
        for shard, tailer in enumerate(self._tailers):
            at = tailer.position
            position, stamp = self._told.get(shard, (0, 0))
            if at >= position:
                self._last_stamps[shard] = max(self._last_stamps[shard], stamp)
            fields = shard, epoch, history, at, at, 0, self._last_seqs[shard], self._last_stamps[shard], now_ms, b""
            self._context.emit(Publish(self._encoder.encode(fields, is_marked=bool(self._rounds.lacking))))

    def tell(self, shard: int, position: int, stamp: int) -> None:
        """A worker says that its log up to `position` has everything up to `stamp`. Followers are told so, too: what they copied had no stamps."""
        self._told[shard] = position, stamp

    def close(self) -> None:
        for tailer in self._tailers:
            tailer.close()
