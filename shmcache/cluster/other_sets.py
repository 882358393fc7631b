"""What a node keeps of the other sets' states when etcd has lost data. No I/O or clock."""

from ..limits import CLUSTER_OLDER_STATE_S
from ..protocol.shm.cluster import Memory
from ..protocol.wire.membership import SetState
from .registry import Registry


class OtherSets:
    """A restored etcd has old states until their primaries write them again, and those are ignored.

    An older state that lasts is adopted: a set that has also lost all its memory counts from there.
    """

    def __init__(self) -> None:
        self._older_since_us: dict[str, int] = {}

    def newest(self, memory: Memory, registry: Registry, now_us: int) -> dict[str, SetState]:
        """The next value of `memory.other_sets`."""
        states = {name: state for name, state in memory.other_sets.items() if name in memory.owners.ranges}
        older = {}
        for name, stored in registry.sets.items():
            if name == memory.set or name not in memory.owners.ranges:
                continue
            known = states.get(name, stored)
            is_older = stored.version < known.version or stored.epoch < known.epoch
            since_us = self._older_since_us.get(name, now_us)
            if is_older and now_us - since_us < CLUSTER_OLDER_STATE_S * 1e6:
                older[name] = since_us
            else:
                states[name] = stored
        self._older_since_us = older
        return states
