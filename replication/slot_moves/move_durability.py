"""When a slot move's target keeps the moving keys as safely as its own (docs/internals/slot-moves.md)."""

from typing import Protocol

from shmcache.limits import MOVE_SAVE_POLL_MS
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.shm.replication import Word
from shmcache.protocol.wire.membership import NO_STANDBY, name_of, replica_id_of
from shmcache.protocol.wire.moves import SaveReport
from shmcache.protocol.wire.needs import needed, parse_ack

from ..acks import Follower
from ..cluster_node.reloading import HasFiles
from ..effects import Future
from ..messages import SaveMove
from ..node import Node
from .move_throttle import Ends, standbys_of


class Disk(HasFiles, Protocol):
    """This node's keeper (`server/relay/move_disk.py`)."""

    @property
    def trouble(self) -> str: ...
    def sync(self, ends: Ends) -> bool: ...
    def save(self, attempt: str) -> SaveReport: ...


class Durability:
    """Of one attempt."""

    def __init__(self, node: Node, attempt: str, disk: Disk) -> None:
        self._node, self._attempt, self._ack, self._disk = node, attempt, parse_ack(node.settings.ack), disk
        self._copied: Ends | None = None
        """Where the logs ended when they had every moving key."""
        self._saves: dict[str, SaveReport] = {}
        """By node id."""
        self._asked: dict[str, Future[SaveReport]] = {}
        self._poll_at = 0.0

    def _members(self, memory: Memory, now: float) -> dict[str, Follower]:
        """Those that are connected, by node id."""
        followers = self._node.acks.followers
        found = {node_id: followers.get(replica_id_of(node_id)) for node_id in memory.orders.members}
        return {node_id: one for node_id, one in found.items() if one is not None and one.is_connected(now)}

    def _holders(self, memory: Memory, ends: Ends, now: float) -> set[str]:
        """The connected members that have the logs up to there."""
        return {node_id for node_id, follower in self._members(memory, now).items() if follower.has(ends)}

    def _needed(self, memory: Memory) -> int:
        return needed(self._ack, self._node.region.word(Word.REPLICAS_KNOWN), memory.state.has_standby)

    def missing_copies(self, memory: Memory, now: float) -> str:
        """Why the set cannot hold enough copies at present; empty if it can."""
        wanted, connected = self._needed(memory), len(self._members(memory, now))
        # Any client may have written with `ack=1`, whatever the servers' option says.
        if memory.state.standby == NO_STANDBY and (wanted or _source_has_standby(memory)):
            return f"set {memory.set} has no standby: start its replicas, or run `shmcache cluster forget`"
        if connected < wanted:
            return f"set {memory.set} has {connected} of the {wanted} replica(s) that --ack {self._ack} needs"
        return ""

    def is_safe(self, memory: Memory, ends: Ends, now: float) -> bool:
        """Whether the standbys, the replicas of `--ack` and this node's AOF have the logs up to there."""
        is_synced, holders = self._disk.sync(ends), self._holders(memory, ends, now)
        has_copies = standbys_of(memory) <= holders and len(holders) >= self._needed(memory)
        return is_synced and has_copies and not self.missing_copies(memory, now)

    def note_copied(self, ends: Ends) -> None:
        """The logs have every moving key up to there. The first such position counts."""
        self._copied = self._copied or ends

    def _savers(self, memory: Memory, now: float) -> set[str]:
        """After a reboot of all nodes, any of these may become the primary."""
        if self._copied is None:
            return set()
        return {memory.node.id, *self._holders(memory, self._copied, now)}

    def is_saved(self, memory: Memory, now: float) -> bool:
        """Whether the nodes that have the copy also have it on their disks and in their archives."""
        awaited = {memory.node.id, *standbys_of(memory), *self._savers(memory, now)}
        return all(self._saves.get(node_id, SaveReport()).is_saved for node_id in awaited)

    def poll_saves(self, memory: Memory, now: float) -> None:
        for node_id in [node_id for node_id, future in self._asked.items() if future.is_done]:
            self._saves[node_id] = _report_of(self._asked.pop(node_id).result)
        if self._copied is None or now < self._poll_at:
            return
        self._poll_at = now + MOVE_SAVE_POLL_MS / 1000
        for node_id in sorted(self._savers(memory, now) - self._asked.keys()):
            if node_id == memory.node.id:
                self._saves[node_id] = self._disk.save(self._attempt)
            elif not self._saves.get(node_id, SaveReport()).is_saved and (node := memory.record_of(node_id)):
                self._asked[node_id] = self._node.context.ask(
                    node.router, SaveMove(self._attempt), SaveReport
                )

    def obstacle(self, memory: Memory, now: float) -> str:
        """What an operator may have to repair before the copy can become durable; empty if nothing."""
        troubles = {one: self._saves.get(one, SaveReport()).trouble for one in self._savers(memory, now)}
        if trouble := self._disk.trouble:
            troubles[memory.node.id] = trouble
        found = (f"node {name_of(one)} cannot save the keys: {why}" for one, why in troubles.items() if why)
        return self.missing_copies(memory, now) or min(found, default="")


def _report_of(result: object) -> SaveReport:
    return result if isinstance(result, SaveReport) else SaveReport(trouble=f"its relay fails: {result}")


def _source_has_standby(memory: Memory) -> bool:
    move = memory.moves.running_at(memory.set)
    state = memory.states().get(move.source) if move is not None else None
    return state is None or state.has_standby
