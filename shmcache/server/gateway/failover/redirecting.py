"""`--resp-cluster`: keeps a gateway's redirects current, and answers CLUSTER from the cluster region."""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from ....errors import CommandFailed, ShmcacheError
from ....limits import RESP_REPLICAS_ASK_S
from ....protocol.commands import keys_in, slot_of_key
from ....protocol.wire.slot_owners import bitmap_of
from ..arguments import word
from ..replies import Redirect, Verbatim
from ..rows import Row
from . import redis_cluster
from .agents import PrimaryAgent
from .redis_cluster import ClusterMap, NodeSlots, Redirects
from .standing import Standing, redis_id

if TYPE_CHECKING:
    from ..gateway import Gateway

_DOWN: Final = ("CLUSTERDOWN", "The cluster is down")
_OF_SLOTS: Final = ("SETSLOT", "ADDSLOTS", "ADDSLOTSRANGE", "DELSLOTS", "DELSLOTSRANGE", "FLUSHSLOTS")


class Redirector:
    def __init__(self, gateway: "Gateway", standing: Standing) -> None:
        self._gateway, self._standing = gateway, standing
        self._agents: dict[str, PrimaryAgent] = {}
        self.slots = NodeSlots.of(standing)
        """It is replaced only when it changes."""
        sets, primaries = redis_cluster.set_numbers(standing), redis_cluster.primaries(standing)
        self.redirects = Redirects(sets, self._held(), primaries, False)

    def _held(self) -> bytes:
        return bitmap_of(self.slots.unserved | self.slots.arriving)

    def update(self, standing: Standing, *, is_primary: bool) -> bool:
        """Returns whether `redirects` has changed."""
        before, known, self._standing = self.redirects, self._standing, standing
        sets, held, primaries, _ = before
        is_same = standing.memory is known.memory
        if not is_same and standing.memory.owners != known.memory.owners:
            sets = redis_cluster.set_numbers(standing)
        if (not is_same or standing.served != known.served) and (
            slots := NodeSlots.of(standing)
        ) != self.slots:
            self.slots = slots
            held = self._held()
        if not is_same or (standing.master_id, standing.is_master_down) != (
            known.master_id,
            known.is_master_down,
        ):
            primaries = redis_cluster.primaries(standing)
        self.redirects = Redirects(sets, held, primaries, is_primary)
        return self.redirects != before

    def moved(self, slot: int, has_tls: bool) -> Redirect:
        """The error that sends a client to the primary of the slot's set."""
        primary = self.redirects.primaries[self.redirects.sets[slot]]
        return Redirect("MOVED", f"{slot} {primary[has_tls]}") if primary else Redirect(*_DOWN)

    def redirect(
        self, error: ShmcacheError, commands: Iterable[tuple[Row, Sequence[Any]]], has_tls: bool
    ) -> ShmcacheError:
        """The error for commands of this node's set that it has refused because of its role."""
        # In a transaction, the check of the watched keys comes first.
        keys = [key for _, args in commands for key in keys_in(args)]
        if keys:
            return self.moved(slot_of_key(keys[-1]), has_tls)
        return error if self._standing.memory.orders.role == "replica" else Redirect(*_DOWN)

    async def answer(self, args: list[bytes], info_fields: dict[str, Any], has_tls: bool) -> Any:
        """The reply to CLUSTER. `info_fields`: the defaults of CLUSTER INFO. Raises CommandFailed."""
        match name := word(args[1]):
            case "MYID":
                return redis_id(self._standing, self._standing.memory.node).encode()
            case "MYSHARDID":
                return redis_cluster.shard_id(self._standing).encode()
            case "INFO":
                fields = info_fields | ClusterMap(self._standing, {}, has_tls).info()
                return Verbatim("".join(f"{field}:{value}\r\n" for field, value in fields.items()))
            case "SLOTS":
                return (await self._map(has_tls)).slots()
            case "SHARDS":
                return (await self._map(has_tls)).shards()
            case "NODES":
                return Verbatim((await self._map(has_tls)).nodes())
            case "REPLICAS" | "SLAVES":
                return (await self._map(has_tls)).replicas(args[2].decode("latin-1"))
        command = "shmcache cluster move-slots" if name in _OF_SLOTS else "shmcache cluster"
        raise CommandFailed("ERR", f"CLUSTER {name} is not supported: use `{command}`")

    async def _map(self, has_tls: bool) -> ClusterMap:
        standing, known = self._standing, self._agents
        agents = {
            name: known.get(name) or PrimaryAgent(self._gateway, name) for name in standing.memory.states()
        }
        self._agents = agents
        found = await asyncio.gather(*(self._close_replicas(standing, *one) for one in agents.items()))
        return ClusterMap(self._standing, dict(zip(agents, found, strict=True)), has_tls)

    @staticmethod
    async def _close_replicas(standing: Standing, name: str, agent: PrimaryAgent) -> Collection[str] | None:
        """A set's state tells only of its standby, so its primary is asked about further replicas."""
        memory = standing.memory
        is_silent = name == memory.set and standing.silent_us >= standing.timing.silence
        listed = (node for node in memory.nodes.values() if not node.is_stopped and not node.is_read_replica)
        members = sum(node.set == name for node in listed)
        if is_silent or members <= 2 or not memory.states()[name].has_standby:
            return None
        return await agent.close_replicas(standing, RESP_REPLICAS_ASK_S)
