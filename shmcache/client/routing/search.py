"""The search for the primary: `topology` probes that a call sends while it waits. No I/O.

A dead host closes no connection, so only the other nodes can report a failover. One call of a client sends
the probes at a time; the others watch the result.
"""

import time
from collections.abc import Generator
from typing import Any, Final

from ...errors import NotAuthorized, ResponseError, ShmcacheError, Unavailable
from ...limits import (
    CLIENT_GLANCE_MS,
    CLIENT_HOLD_MS,
    CLIENT_OVERDUE_MS,
    CLIENT_RESEND_MS,
    CLIENT_SEARCH_MS,
)
from ...protocol.connections.host_addresses import hosts_of, prefetch
from ...protocol.wire import control, frames
from ...protocol.wire.topology import QUESTION
from .endpoints import PROBE, REFUSED, marked
from .exchange import Deadline, Receive, Reply, Send, Step, next_request_id
from .nodes import Node, Nodes

_STEP_S: Final = CLIENT_SEARCH_MS / 1000
_TURN_S: Final = 6 * _STEP_S
"""Another call takes over the probes if the searching one has not run for this long."""


class Search:
    """The probes of one call. It must be closed."""

    __slots__ = ("_moves", "_nodes", "_out")

    def __init__(self, nodes: Nodes) -> None:
        self._nodes, self._moves = nodes, nodes.moves
        self._out: dict[Node, int] = {}
        """The request ids of the unanswered probes."""

    def ask(self, *, is_urgent: bool, also: Node | None = None) -> Generator[Step, Any, float]:
        """Send the probes that are due. Returns when to call again.

        Not `is_urgent`: a reply is merely slow, so a healthy primary is asked rarely, and no other node.
        `also`: a former node that still owes a reply.
        """
        nodes, now = self._nodes, time.monotonic()
        node = nodes.current and nodes.current[0]
        is_healthy = node is not None and nodes.has_primary and not node.is_silent(now, CLIENT_OVERDUE_MS)
        pause_s = _STEP_S if is_urgent or not is_healthy else CLIENT_HOLD_MS / 1000
        searcher, until = nodes.searcher
        asked = [] if also is None else [also]
        if searcher is self or now >= until:
            nodes.searcher = self, now + _TURN_S + pause_s
            asked += [node] if node and is_healthy else nodes.known.values()
        for one in asked:
            yield from self._probe(one, now, pause_s)
        if nodes.searcher[0] is self:
            nodes.decide(now)
        return now + (CLIENT_OVERDUE_MS / 1000 if is_healthy and not is_urgent else _STEP_S)

    def _probe(self, node: Node, now: float, pause_s: float) -> Generator[Step, Any]:
        if node in self._out:
            node.asked(now)
        elif now - node.asked_at >= (CLIENT_RESEND_MS / 1000 if node.error else pause_s):
            node.asked(now)
            number = self._out[node] = next_request_id()
            header, payload = control.request("topology", QUESTION, number)
            yield Send(marked(node.address, PROBE, node.server_key), number, header, payload)

    def take(self, reply: Reply | None) -> bool:
        """Whether this was the reply to a probe."""
        number = reply and frames.request_id_of(reply.header)
        node = next((node for node, sent in self._out.items() if sent == number), None)
        if reply is None or node is None:
            return False
        del self._out[node]
        found = control.read_reply([*reply])
        if isinstance(found, ResponseError) and found.code == REFUSED:
            found = NotAuthorized(found.message)
        self._nodes.note(node, found, time.monotonic())
        prefetch(hosts_of(self._nodes.known))
        return True

    @property
    def is_answered(self) -> bool:
        return not self._out

    def departure(self) -> ShmcacheError | None:
        return self._nodes.departure()

    def has_moved(self) -> bool:
        """Whether requests have got a new destination since the last call."""
        seen, self._moves = self._moves, self._nodes.moves
        return seen != self._moves

    def has_lost(self, node: Node) -> bool:
        return self._nodes.has_lost(node, time.monotonic())

    def avoid(self, node: Node) -> bool:
        return self._nodes.avoid(node, time.monotonic())

    def close(self) -> None:
        if self._nodes.searcher[0] is self:
            self._nodes.searcher = None, 0.0


def find_steps(nodes: Nodes, deadline: Deadline) -> Generator[Step, Any, ShmcacheError | None]:
    """Search until a node is chosen or confirmed. Returns the error if none is."""
    search, seen = Search(nodes), nodes.confirmations
    try:
        while nodes.confirmations == seen:
            if error := nodes.departure():
                return error
            if time.monotonic() >= deadline.at:
                return nodes.refusal(of_all=False) or _unreachable(nodes, deadline)
            until = yield from search.ask(is_urgent=True)
            if nodes.confirmations != seen:
                break
            is_new = search.take((yield Receive(min(until, deadline.at))))
            if is_new and (refusal := nodes.refusal(of_all=not (nodes.is_dissolved and nodes.is_held))):
                return refusal
        # The primary's reply may be just behind that of a node which forwards.
        until = min(deadline.at, time.monotonic() + CLIENT_GLANCE_MS / 1000)
        while not nodes.has_primary and not search.is_answered and time.monotonic() < until:
            search.take((yield Receive(until)))
        return None
    finally:
        search.close()


def _unreachable(nodes: Nodes, deadline: Deadline) -> Unavailable:
    now = time.monotonic()
    states = "; ".join(f"{node.address}: {_state(node, now)}" for node in nodes.known.values())
    return Unavailable(f"no primary was found within {deadline.timeout:g} s ({states})")


def _state(node: Node, now: float) -> str:
    if node.error is not None:
        return str(node.error)
    if node.answer is None or node.is_silent(now, CLIENT_OVERDUE_MS):
        return "no answer"
    return f"role {node.answer.role!r} in epoch {node.answer.epoch}"
