"""What a node's copy of the data is worth in an election (docs/internals/cluster.md). No I/O.

Stamps order the copies of one line of primaries. They say nothing about writes outside that line.
"""

from collections.abc import Iterable

from ..protocol.shm.cluster import Memory
from ..protocol.wire.membership import PARTIAL_STAMP, Report, SetState, name_of


def election_stamp(memory: Memory, stamp: int, rank: int, rivals: Iterable[Report]) -> int:
    """The stamp that a node reports. A node that should lose an election lowers its own."""
    if stamp <= PARTIAL_STAMP:
        return stamp
    state, name = memory.state, memory.node.name
    rivals = [rival for rival in rivals if rival.stamp > PARTIAL_STAMP]
    if is_outdated(memory) and any(descends(state, name_of(one.id), one.stamp) for one in rivals):
        return PARTIAL_STAMP
    # If all rivals ran outside too, one of them may have been promoted there.
    is_contested = bool(rivals) and all(rival.stamp < stamp >> 8 for rival in rivals)
    had_most = rank > 0 and not is_contested and all(rival.rank < rank for rival in rivals)
    had_most |= name == state.restored
    # Milliseconds are below every stamp, and keep the order among such nodes.
    return max(stamp >> 16, PARTIAL_STAMP) if memory.ran_outside and not had_most else stamp


def is_outdated(memory: Memory) -> bool:
    """Whether the set has chosen other data since this node last had a complete copy."""
    state = memory.state
    is_listed = not state.fork_nodes or memory.node.name in state.fork_nodes
    return not is_listed and memory.followed_fork != state.fork_stamp


def descends(state: SetState, name: str, stamp: int) -> bool:
    """Whether a node still has the chosen data: it may have restarted empty, or from an older snapshot."""
    # The stamp of a restore belongs to no write, so replicas do not receive it.
    is_replica_of_restore = state.restored not in ("", name)
    return name in state.fork_nodes and stamp >= (
        PARTIAL_STAMP + 1 if is_replica_of_restore else state.fork_stamp
    )


def resume(memory: Memory, stored: SetState) -> None:
    """At a start. A primary that was replaced meanwhile must not write until its agent has read etcd."""
    if memory.state.version:
        memory.epoch_min = max(memory.epoch_min, stored.epoch)
        if stored.is_deposed and stored.epoch == memory.state.epoch and stored.version > memory.state.version:
            memory.state, memory.pending = stored, None
