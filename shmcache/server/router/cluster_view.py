"""What a router knows of its cluster, from the cluster region, and what it refuses for that reason."""

from typing import Any, Final

from ..._engine import Pages
from ...errors import ProtocolError
from ...protocol.shm.cluster import ClusterRegion, Memory, Word, boot_us
from ...protocol.wire import codec, envelopes, frames
from ...protocol.wire.membership import name_of
from .forwarder import Primary

Refusal = tuple[str, str]
"""Error code and message."""

_NO_PRIMARY: Final = Primary("", term=b"none")
_WITHOUT_DATA: Final = frozenset({"ECHO", "INFO", "PING", "TIME"})
_NO_LEASE: Final = "UNAVAILABLE", "this node has no primary lease, so its data may be outdated; not executed"


def describe(memory: Memory) -> dict[str, Any]:
    """The `cluster` field of a `topology` reply (docs/internals/protocol.md)."""
    state = memory.state
    sets = {
        name: {"epoch": one.epoch, "primary": name_of(one.primary), "standby": name_of(one.standby)}
        for name, one in memory.states().items()
    }
    return {
        "id": memory.cluster_id,
        "version": state.version,
        "failover_ms": state.failover_ms,
        "set": memory.set,
        "sets": sets,
        "slots": memory.owners.to_json(),
        "node": memory.node.name,
        "role": memory.role,
        "is_moving": bool(memory.move_orders.step or memory.moves.running_at(memory.set)),
        "nodes": {
            name: {"set": node.set, "router": node.router, "resp": node.resp, "key": node.key}
            for name, node in memory.nodes.items()
            if not node.is_read_replica
        },
    }


def _name(word: object) -> str:
    return (word.decode("latin-1") if isinstance(word, bytes) else str(word)).upper()


def _parse(flags: int, payload: bytes) -> tuple[dict[str, Any], set[str]]:
    """A request's options and the names of its commands. Raises ProtocolError."""
    options, start = codec.decode_options(payload) if flags & frames.OPTIONS else ({}, 0)
    return options, {_name(command[0]) for command in codec.decode_commands(payload[start:]) if command}


class ClusterView:
    def __init__(self, instance: str) -> None:
        """Raises InstanceNotFound, LayoutMismatch."""
        self._region = ClusterRegion.open(instance)
        self._body = -1
        self._memory = Memory()

    def memory(self) -> Memory:
        if (body := self._region.word(Word.BODY)) != self._body:
            self._body, self._memory = body, self._region.memory()
        return self._memory

    def served(self) -> list[Any]:
        return self._region.served().to_json()

    def has_lease(self) -> bool:
        return self._region.lease_left_us() > 0

    @property
    def orders_serial(self) -> int:
        return self._region.word(Word.ORDERS)

    def guards(self) -> list[tuple[Pages, int, int]]:
        return [self._region.guard(word, self._region.word(word)) for word in (Word.BODY, Word.ORDERS)]

    def terms(self, *, is_replica: bool) -> tuple[Pages, int, bytes | None, bool]:
        """The argument `cluster` of `_engine.Router.set_view`."""
        memory = self.memory()
        orders = memory.orders
        term = envelopes.term_of(orders.epoch, memory.node.id) if orders.role == "primary" else None
        return self.guards()[0][0], memory.state.epoch, term, is_replica

    def primary(self, upstream: str) -> Primary:
        """Where a replica sends writes: nowhere, until its relay follows the primary that the agent names."""
        memory = self.memory()
        orders = memory.orders
        if orders.role != "replica" or orders.upstream != upstream:
            return _NO_PRIMARY
        return Primary(
            upstream, envelopes.term_of(orders.epoch, orders.primary), memory.state.failover_ms * 1000
        )

    def refuse_read(self, flags: int, payload: bytes) -> Refusal | None:
        """Of a node that is no replica. Without a lease, another node may have taken newer writes."""
        until_us = self._region.word(Word.LEASE_UNTIL_US)
        if (age_us := boot_us() - until_us) < 0:
            return None
        try:
            options, names = _parse(flags, payload)
        except ProtocolError:
            return _NO_LEASE
        if names <= _WITHOUT_DATA:
            return None
        allowed_ms = options.get("max_staleness_ms")
        if type(allowed_ms) is not int or not until_us:
            return _NO_LEASE
        if (age_ms := age_us // 1000) > allowed_ms:
            return (
                "STALE",
                f"this node's primary lease ended {age_ms} ms ago; max_staleness allows {allowed_ms} ms",
            )
        return None
