"""Prevents a cycle of replicas, in which no instance would take writes.

Before an instance follows another, it calls `lineage` there. Each replica passes the call to its upstream,
and adds its id to the reply. An instance counts as following from the moment that it is told to. So if two
are told to follow each other at once, at least one notices.
"""

from shmcache.limits import CHAIN_MAX, LINEAGE_MS_MAX

from .context import Context
from .effects import Answer, Caller, Future
from .messages import Ancestors, GetLineage


def question(*path: str, timeout_ms: int = LINEAGE_MS_MAX) -> GetLineage:
    """Each instance has less time than its caller."""
    return GetLineage(list(path), min(timeout_ms, LINEAGE_MS_MAX) * 3 // 4)


def objection(own_id: str, address: str, reply: object) -> str:
    """Why the sender of this reply must not be followed. An error, as of an earlier release, is no reason."""
    if not isinstance(reply, Ancestors) or own_id not in reply.ids:
        return ""
    if reply.ids[0] == own_id:
        return f"{address} is this instance's own address"
    return f"{address} is a replica of this instance; use switchover, or `shmcache promote` there"


class Lineage:
    def __init__(self, context: Context, own_id: str) -> None:
        self._context, self._own_id = context, own_id
        self._forwarded: dict[Future[Ancestors], Caller] = {}

    def answer(self, caller: Caller, call: GetLineage, upstream: str, epoch: int) -> None:
        if not upstream or self._own_id in call.path or len(call.path) >= CHAIN_MAX:
            return self._context.emit(Answer(caller, Ancestors([self._own_id], None if upstream else epoch)))
        call = question(*call.path, self._own_id, timeout_ms=call.patience_ms)
        self._forwarded[self._context.ask(upstream, call, Ancestors)] = caller

    def tick(self) -> None:
        for future in [one for one in self._forwarded if one.is_done]:
            ids = future.result.ids if isinstance(future.result, Ancestors) else []
            self._context.emit(Answer(self._forwarded.pop(future), Ancestors([self._own_id, *ids])))
