"""Planned restarts, for both sides of a link (docs/internals/architecture.md).

Before a process stops that acknowledgements depend on, the primary pauses the writes that need them,
and the replica acknowledges all earlier writes.
"""

from dataclasses import dataclass, field
from math import inf

from shmcache.limits import LEAVING_S_MAX, LEAVING_SILENCE_S_MAX, LINK_LOOK_MS
from shmcache.protocol.shm.replication import Word

from .acks import Follower
from .effects import Answer, Caller, Future
from .events import Restarting
from .messages import Absence
from .node import Node
from .receiving.jobs import Batch
from .receiving.stream import Stream


@dataclass(slots=True)
class Drain:
    """A wait for the acknowledgement of all writes that were admitted before a pause."""

    followers: list[Follower]
    told: Batch
    """When it is done, every worker has seen the pause."""
    until: float
    caller: Caller | None = None
    ends: dict[int, int] | None = None


@dataclass(slots=True)
class Notice:
    """What an upstream was told last."""

    is_absent: bool = False
    sent_at: float = inf
    answer: Future[object] = field(default_factory=Future)


class Restarts:
    def __init__(self, node: Node) -> None:
        self._node, self._context = node, node.context
        self._drains: list[Drain] = []
        self._notices: dict[Stream, Notice] = {}
        self._is_absent, self._changed_at = False, -inf
        self.needs_workers = False
        """An upstream may still wait for records to be applied here."""

    @property
    def is_drained(self) -> bool:
        """Once it has paused writes and is absent: whether no reply waits for this relay."""
        return not self.needs_workers and all(drain.caller for drain in self._drains)

    def on_restart(self, event: Restarting) -> None:
        if self._is_absent != event.is_absent:
            self._is_absent, self._changed_at = event.is_absent, self._context.now
        if event.pauses_writes:
            self._drain(self._node.acks.close(self._context.now))

    def on_absence(self, caller: Caller, call: Absence) -> dict[str, object] | None:
        """The result, or None if a drain answers the call."""
        node = self._node
        if (follower := node.acks.followers.get(call.replica)) is None:
            return {}
        if call.is_over:
            follower.await_return(node.heads())
        elif node.acks.leave(follower, self._context.now):
            self._drain([follower], caller)
            return None
        return {}

    def _drain(self, followers: list[Follower], caller: Caller | None = None) -> None:
        if followers:
            names = [one.name for one in followers]
            self._context.log.info("planned restart: writes that need these replicas wait", replicas=names)
            told = self._node.applier.everywhere("nothing")
            self._drains.append(Drain(followers, told, self._context.now + LEAVING_S_MAX, caller))

    def tick(self, streams: list[Stream], now: float) -> None:
        for drain in list(self._drains):
            if self._is_over(drain, now):
                self._drains.remove(drain)
                if drain.caller:
                    self._context.emit(Answer(drain.caller, {}))
        self._notices = {stream: self._notify(stream, now) for stream in streams}
        self.needs_workers = any(self._is_awaited(stream, now) for stream in streams)
        until_ms = int((now + LEAVING_SILENCE_S_MAX) * 1000) if self.needs_workers else 0
        self._node.region.store(Word.WORKERS_NEEDED_UNTIL_MS, until_ms)

    def _is_over(self, drain: Drain, now: float) -> bool:
        if drain.ends is None and drain.told.is_done:
            # Not the positions in their replies: a coordinator writes in other workers' logs.
            drain.ends = self._node.heads()
        connected = (one for one in drain.followers if one.is_connected(now))
        if now > drain.until - LEAVING_S_MAX + LEAVING_SILENCE_S_MAX:
            # A stalled replica must not pause the writes that only need the standby.
            connected = (one for one in connected if not self._node.acks.is_spare(one))
        return now > drain.until or all(drain.ends is not None and one.has(drain.ends) for one in connected)

    def _notify(self, stream: Stream, now: float) -> Notice:
        notice = self._notices.get(stream) or Notice()
        if self._is_absent:
            is_due = not notice.is_absent
        elif notice.is_absent:
            # The next worker may have begun to stop while none was needed, so the directory is read first.
            is_due = self.needs_workers and now > self._changed_at + 2 * LINK_LOOK_MS / 1000
        else:
            is_due = not notice.answer.is_done and now > notice.sent_at + LEAVING_SILENCE_S_MAX
        if not is_due:
            return notice
        call = Absence(self._node.state.replica_id, is_over=not self._is_absent)
        return Notice(self._is_absent, now, stream.remote.request(call, object))

    def _is_awaited(self, stream: Stream, now: float) -> bool:
        """Any answer ends the wait, also an error."""
        is_late = now > min(self._changed_at + LEAVING_S_MAX, stream.heard_at + LEAVING_SILENCE_S_MAX)
        return not (self._is_absent and (is_late or self._notices[stream].answer.is_done))
