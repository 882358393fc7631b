"""`--resp-cluster`: keeps a gateway's redirects current, and answers CLUSTER from the cluster region."""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from ....errors import CommandFailed, ShmcacheError
from ....limits import RESP_REPLICAS_ASK_S
from ....protocol.commands import slot_of_key
from ..arguments import word
from ..replies import Redirect, Verbatim
from ..rows import Row
from . import redis_cluster
from .agents import PrimaryAgent
from .redis_cluster import ClusterMap, Redirects
from .standing import Standing, redis_id

if TYPE_CHECKING:
    from ..gateway import Gateway


class Redirector:
    def __init__(self, gateway: "Gateway", standing: Standing) -> None:
        self._gateway, self._standing = gateway, standing
        self._agents = {name: PrimaryAgent(gateway, name) for name in standing.memory.states()}
        primaries = redis_cluster.primaries(standing)
        self.redirects = Redirects(redis_cluster.set_numbers(standing), primaries, False)

    def update(self, standing: Standing, *, is_primary: bool) -> bool:
        """Returns whether `redirects` has changed."""
        before, known, self._standing = self.redirects, self._standing, standing
        is_same = standing.memory is known.memory and standing.master_id == known.master_id
        is_same = is_same and standing.is_master_down == known.is_master_down
        primaries = before.primaries if is_same else redis_cluster.primaries(standing)
        self.redirects = Redirects(before.sets, primaries, is_primary)
        return self.redirects != before

    def redirect(self, error: ShmcacheError, commands: Iterable[tuple[Row, Sequence[Any]]]) -> ShmcacheError:
        """The error for commands of this node's set that it has refused because of its role."""
        # In a transaction, the check of the watched keys comes first.
        keys = [key for row, args in commands for key in row.keys_in(args)]
        primary = self.redirects.primaries[0]
        if keys and primary:
            return Redirect("MOVED", f"{slot_of_key(keys[-1])} {primary}")
        if not keys and self._standing.memory.orders.role == "replica":
            return error
        return Redirect("CLUSTERDOWN", "The cluster is down")

    async def answer(self, args: list[bytes], info_fields: dict[str, Any]) -> Any:
        """The reply to CLUSTER. `info_fields`: the defaults of CLUSTER INFO. Raises CommandFailed."""
        match name := word(args[1]):
            case "MYID":
                return redis_id(self._standing, self._standing.memory.node).encode()
            case "MYSHARDID":
                return redis_cluster.shard_id(self._standing).encode()
            case "INFO":
                fields = info_fields | ClusterMap(self._standing, {}).info()
                return Verbatim("".join(f"{field}:{value}\r\n" for field, value in fields.items()))
            case "SLOTS":
                return (await self._map()).slots()
            case "SHARDS":
                return (await self._map()).shards(b"tls-port" if self._gateway.settings.tls else b"port")
            case "NODES":
                return Verbatim((await self._map()).nodes())
            case "REPLICAS" | "SLAVES":
                return (await self._map()).replicas(args[2].decode("latin-1"))
        raise CommandFailed("ERR", f"CLUSTER {name} is not supported: use `shmcache cluster`")

    async def _map(self) -> ClusterMap:
        found = await asyncio.gather(*map(self._close_replicas, self._agents))
        return ClusterMap(self._standing, dict(zip(self._agents, found, strict=True)))

    async def _close_replicas(self, name: str) -> Collection[str] | None:
        """A set's state tells only of its standby, so its primary is asked about further replicas."""
        standing, memory = self._standing, self._standing.memory
        is_silent = name == memory.set and standing.silent_us >= standing.timing.silence
        listed = (node for node in memory.nodes.values() if not node.is_stopped and not node.is_read_replica)
        members = sum(node.set == name for node in listed)
        if is_silent or members <= 2 or not memory.states()[name].has_standby:
            return None
        return await self._agents[name].close_replicas(standing, RESP_REPLICAS_ASK_S)
