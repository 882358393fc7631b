"""Tells former primaries of their successor. One may return at any time, and must not go on as a primary."""

from dataclasses import replace

from shmcache.limits import FENCE_RETRY_S

from .effects import Future
from .messages import Fence, Fenced
from .node import Node

_UNDERSTOOD = Fenced(understood=True)


class Fencing:
    def __init__(self, node: Node) -> None:
        self._state, self._context, self._announce = node.state, node.context, node.settings.announce
        self.due_at = 0.0
        self._replies: dict[str, Future[Fenced]] = {}
        self._forwarded: tuple[Fence, Future[Fenced]] | None = None

    def restart(self) -> None:
        """After a promotion, replies about an earlier epoch do not count."""
        self.due_at, self._replies = 0.0, {}

    def tick(self, now: float) -> None:
        """Only while this instance is the primary or follows it."""
        state = self._state
        done = [address for address, reply in self._replies.items() if reply.result == _UNDERSTOOD]
        self._replies = {address: reply for address, reply in self._replies.items() if address not in done}
        state.fences = [address for address in state.fences if address not in (*done, state.upstream)]
        if now >= self.due_at:
            history = state.fork.history if state.fork else None
            call = Fence(state.epoch, state.upstream or self._announce, state.replica_id, history)
            self._replies = {address: self._context.ask(address, call, Fenced) for address in state.fences}
            self.due_at = now + FENCE_RETRY_S

    def forward(self, call: Fence) -> Fenced:
        """In the middle of a chain. The histories prove that the upstream is the successor's source."""
        state = self._state
        followed = state.followed.get(state.upstream)
        if followed is None or call.history != state.history or call.epoch <= state.epoch:
            return _UNDERSTOOD
        if self._forwarded and self._forwarded[0] == call and self._forwarded[1].result == _UNDERSTOOD:
            return _UNDERSTOOD
        reply = self._context.ask(state.upstream, replace(call, history=followed.history), Fenced)
        self._forwarded = call, reply
        return Fenced(understood=False)
