"""What a router knows of its cluster, from the cluster region."""

from typing import Any

from ...protocol.cluster import ClusterRegion, Memory, Word
from ...protocol.membership import name_of


def describe(memory: Memory) -> dict[str, Any]:
    """The `cluster` field of a `topology` reply (docs/internals/protocol.md)."""
    state = memory.state
    standby = name_of(state.standby) if state.has_standby else ""
    return {
        "id": memory.cluster_id,
        "version": state.version,
        "sets": {memory.set: {"epoch": state.epoch, "primary": name_of(state.primary), "standby": standby}},
        "node": memory.node.name,
        "role": memory.role,
        "nodes": {
            name: {"set": node.set, "router": node.router, "resp": node.resp, "key": node.key}
            for name, node in memory.nodes.items()
        },
    }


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

    def has_lease(self) -> bool:
        return self._region.lease_left_us() > 0

    def close(self) -> None:
        self._region.close()
