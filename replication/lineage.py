"""Prevents a cycle of replicas, in which no instance would take writes.

Before an instance follows another, it calls `lineage` there. Each replica passes the call to its upstream,
and adds its id to the reply. An instance counts as following from the moment that it is told to. So if two
are told to follow each other at once, at least one notices.
"""

from shmcache.limits import CHAIN_MAX, LINEAGE_MS_MAX

from .effects import Answer, Caller, Future
from .messages import Ancestors, GetLineage
from .node import Node


def question(*path: str, timeout_ms: int = LINEAGE_MS_MAX) -> GetLineage:
    """Each instance has less time than its caller."""
    return GetLineage(list(path), min(timeout_ms, LINEAGE_MS_MAX) * 3 // 4)


def objection(own_id: str, address: str, reply: object) -> str:
    """Why the sender of this reply must not be followed. An error is no reason."""
    if not isinstance(reply, Ancestors) or own_id not in reply.ids:
        return ""
    if reply.ids[0] == own_id:
        return f"{address} is this instance's own address"
    return f"{address} is a replica of this instance; use switchover, or `shmcache promote` there"


class Lineage:
    def __init__(self, node: Node) -> None:
        self._node, self._context, self._own_id = node, node.context, node.state.replica_id
        self._forwarded: dict[Future[Ancestors], Caller] = {}

    def answer(self, caller: Caller, call: GetLineage, upstream: str, epoch: int) -> None:
        if not upstream or self._own_id in call.path or len(call.path) >= CHAIN_MAX:
            return self._reply(caller, Ancestors([]), None if upstream else epoch)
        call = question(*call.path, self._own_id, timeout_ms=call.patience_ms)
        self._forwarded[self._context.ask(upstream, call, Ancestors)] = caller

    def tick(self) -> None:
        for future in [one for one in self._forwarded if one.is_done]:
            above = future.result if isinstance(future.result, Ancestors) else Ancestors([])
            self._reply(self._forwarded.pop(future), above)

    def _reply(self, caller: Caller, above: Ancestors, epoch: int | None = None) -> None:
        has_heir = above.has_heir or (above.is_blank and self._node.is_heir)
        reply = Ancestors([self._own_id, *above.ids], epoch, self._node.is_blank, has_heir)
        self._context.emit(Answer(caller, reply))
