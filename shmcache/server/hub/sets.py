"""Channels between the replica sets of a cluster (docs/internals/protocol.md).

Each primary's hub sends the messages that were published in its set to every other primary's hub. That hub
delivers them within its own set and passes them to no other, so no set depends on a third one.
"""

import math
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from itertools import islice
from typing import Any, NamedTuple

from ..._engine import HubCore
from ...limits import (
    CHANNEL_BACKLOG_BYTES_MAX,
    CHANNEL_BACKLOG_S,
    CHANNEL_BROADCAST_BYTES_MAX,
    CHANNEL_BROADCAST_RETRY_S,
    CHANNEL_CHECK_S,
    CHANNEL_MISSED_BATCH_MAX,
    CHANNEL_MISSED_MAX,
    CHANNEL_ORIGINS_MAX,
)
from ...protocol.shm.cluster import ClusterRegion, Memory, Word
from ...protocol.wire.channels import CHANNEL, is_local
from ...protocol.wire.membership import name_of
from .connection import HubConnection, size_of
from .requests import Forwarded


class Chunk(NamedTuple):
    """Consecutive messages. The backlogs of all sets share it."""

    at: float
    size: int
    messages: list[Forwarded]


class SetLink(HubConnection):
    """To the primary of one other set. One call is under way at a time; later messages wait in a backlog."""

    _PEER = "another set's hub"
    _CONNECTED = "connected to another set's hub"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._backlog: deque[Chunk] = deque()
        self._backlog_bytes = 0
        self._missed: Counter[bytes] = Counter()
        """Lost messages by channel, until the other hub knows of them."""
        self._sent: tuple[float, list[Chunk], dict[bytes, int]] | None = None
        """The unanswered call: when it was sent, its messages and its losses."""
        self._resume_at = 0.0

    @property
    def has_messages(self) -> bool:
        return bool(self._backlog or self._sent)

    def add(self, chunk: Chunk) -> None:
        self._backlog.append(chunk)
        self._backlog_bytes += chunk.size
        self._send(chunk.at)

    def tick(self, now: float) -> None:
        super().tick(now)
        self._send(now)

    def _send(self, now: float) -> None:
        backlog = self._backlog
        while backlog and (
            self._backlog_bytes > CHANNEL_BACKLOG_BYTES_MAX or now - backlog[0].at > CHANNEL_BACKLOG_S
        ):
            self._lose(self._pop())
        if not self.up or self._sent or now < self._resume_at:
            return
        # Losses are older than the backlog, so they go first.
        missed = dict(islice(self._missed.items(), CHANNEL_MISSED_BATCH_MAX))
        for channel in missed:
            del self._missed[channel]
        chunks: list[Chunk] = []
        size = sum(map(len, missed))
        while (
            backlog
            and not self._missed
            and (not size or size + backlog[0].size <= CHANNEL_BROADCAST_BYTES_MAX)
        ):
            chunks.append(self._pop())
            size += chunks[-1].size
        if chunks or missed:
            self._sent = now, chunks, missed
            messages = [message for chunk in chunks for message in chunk.messages]
            if not self._call("broadcast", messages=messages, missed=list(missed.items())):
                self._take_back()

    def _pop(self) -> Chunk:
        self._backlog_bytes -= self._backlog[0].size
        return self._backlog.popleft()

    def _lose(self, chunk: Chunk) -> None:
        self.unforwarded += len(chunk.messages)
        for message in chunk.messages:
            self.note_missed(message[1], 1)

    def note_missed(self, channel: bytes, count: int) -> None:
        if channel in self._missed or len(self._missed) < CHANNEL_MISSED_MAX:
            self._missed[channel] += count

    def _take_back(self) -> None:
        """The call has had no effect, so it can be repeated."""
        assert self._sent is not None
        (_, chunks, missed), self._sent = self._sent, None
        self._backlog.extendleft(reversed(chunks))
        self._backlog_bytes += sum(chunk.size for chunk in chunks)
        self._missed.update(missed)
        self._resume_at = time.monotonic() + CHANNEL_BROADCAST_RETRY_S

    def _answered(self, answer: Any) -> None:
        super()._answered(answer)
        if self._sent and answer is True:
            self.forwarded += sum(len(chunk.messages) for chunk in self._sent[1])
            self._sent = None
        elif self._sent and answer is False:
            self._take_back()
        self._send(time.monotonic())

    def _is_lost(self, now: float) -> bool:
        # ZeroMQ reconnects silently, so pings may be answered although the call was lost.
        return super()._is_lost(now) or (self._sent is not None and now - self._sent[0] > self._timeout_s)

    def _drop(self) -> None:
        super()._drop()
        if self._sent is not None:
            # These messages may have been delivered, so they are not sent again.
            (_, chunks, missed), self._sent = self._sent, None
            self._missed.update(missed)
            for chunk in chunks:
                self._lose(chunk)

    def figures(self) -> dict[str, Any]:
        return super().figures() | {"backlog_bytes": self._backlog_bytes}


class OtherSets:
    """The links to all other sets, which follow the cluster region, and the messages that come from them.

    It does nothing until the node is sharded.
    """

    def __init__(self, region: ClusterRegion, core: HubCore, connect: Callable[[], SetLink]) -> None:
        self._region, self._core, self._connect = region, core, connect
        self._body, self._memory = -1, Memory()
        self._links: dict[str, SetLink] = {}
        self._outbox: list[Forwarded] = []
        self._outbox_bytes = 0
        self._newest: OrderedDict[int, int] = OrderedDict()
        """The number of the latest message from each hub of another set."""
        self._notify_at = math.inf
        """When subscribers are told that their shard channels belong to another set."""
        self._serial = region.word(Word.SERVED_SERIAL)
        self.follow()

    @property
    def is_sharded(self) -> bool:
        return self._memory.is_sharded

    def follow(self) -> None:
        """Read the cluster region, and adopt its slots and sets."""
        if (body := self._region.word(Word.BODY)) == self._body:
            return
        former, memory = self._memory, self._region.memory()
        self._body, self._memory = body, memory
        if not memory.is_sharded or memory.owners == former.owners:
            return
        self._core.set_own_slots(memory.owners.bitmap(memory.set))
        self._notify_at = 0
        for name in memory.owners.sets:
            if name != memory.set and name not in self._links:
                self._links[name] = self._connect()

    def take_served_change(self) -> bool:
        """Whether the served slots have changed since the last call."""
        former, self._serial = self._serial, self._region.word(Word.SERVED_SERIAL)
        return former != self._serial

    def is_primary(self) -> bool:
        self.follow()
        return self._memory.orders.role == "primary"

    def forward(self, entry: Forwarded) -> None:
        """Take a message that was published in this set."""
        if entry[0] != CHANNEL or is_local(entry[1]) or not self.is_primary():
            return
        size = size_of(entry)
        if self._outbox_bytes + size > CHANNEL_BROADCAST_BYTES_MAX:
            self.flush()
        self._outbox.append(entry)
        self._outbox_bytes += size

    def flush(self) -> None:
        if self._outbox:
            chunk = Chunk(time.monotonic(), self._outbox_bytes, self._outbox)
            self._outbox, self._outbox_bytes = [], 0
            for link in self._links.values():
                link.add(chunk)

    def note_missed(self, channel: bytes, count: int) -> None:
        """Messages of this set were lost on their way to the primary."""
        for link in self._links.values():
            link.note_missed(channel, count)

    def is_next(self, origin: int, number: int) -> bool:
        """False if a later message of that hub came first: a former primary's backlog may be late."""
        if number <= self._newest.get(origin, 0):
            return False
        self._newest[origin] = number
        self._newest.move_to_end(origin)
        if len(self._newest) > CHANNEL_ORIGINS_MAX:
            self._newest.popitem(last=False)
        return True

    def tick(self, now: float) -> None:
        is_primary, memory = self.is_primary(), self._memory
        if now >= self._notify_at:
            # It is repeated, because a subscriber's full queue drops it.
            self._notify_at = now + CHANNEL_CHECK_S if self._core.notify_foreign() else math.inf
        for name in self._links.keys() - memory.owners.sets:
            self._links.pop(name).close()
        for name, link in self._links.items():
            state = memory.other_sets.get(name)
            node = memory.nodes.get(name_of(state.primary)) if state else None
            link.set_routers(
                [node.router] if node and node.router and (is_primary or link.has_messages) else []
            )
            link.tick(now)

    def figures(self) -> dict[str, Any]:
        return {name: link.figures() for name, link in self._links.items()}

    def close(self) -> None:
        for link in self._links.values():
            link.close()
