"""Each node answers as a Redis Sentinel of its own set. The master's name is the set's."""

import asyncio
from typing import TYPE_CHECKING, Any, Final

from ....errors import CommandFailed, ResponseError, ShmcacheError
from ....limits import RESP_QUORUM_ASK_S, RESP_REPLICAS_ASK_S, RESP_TIMEOUT_S, SWITCHOVER_S_MAX
from ....protocol.connections.reachability import client_ports_error
from ....protocol.shown import shown
from ....protocol.wire.channels import PATTERN
from ....protocol.wire.membership import NodeRecord, name_of, replica_id_of
from ..arguments import word
from ..replies import NIL_ARRAY, Push
from .agents import PrimaryAgent
from .standing import Standing, address_of, digest, redis_id

if TYPE_CHECKING:
    from ..connection import Connection
    from ..gateway import Gateway

_QUORUM: Final = 1
"""The standby decides alone."""
SWITCH_MASTER: Final = b"+switch-master"
Entry = dict[bytes, bytes]


def _others(standing: Standing, than: str) -> list[NodeRecord]:
    """The nodes of the set that have a Redis port, except read replicas and the one with this id's name."""
    nodes = sorted(standing.memory.eligible(), key=lambda node: node.name)
    return [node for node in nodes if node.name != name_of(than) and address_of(node)]


def _is_down(standing: Standing, node: NodeRecord) -> bool:
    """As far as this node knows without asking."""
    is_primary = node.name == name_of(standing.memory.state.primary)
    return node.is_stopped or (is_primary and standing.silent_us >= standing.timing.silence)


def _entry(standing: Standing, node: NodeRecord, kind: str, is_down: bool, fields: dict[str, Any]) -> Entry:
    """The fields that all kinds have come first. Nodes do not ping each other, so those times are 0."""
    host, port = address_of(node) or ("", 0)
    own_id = redis_id(standing, node)
    common = {
        "name": {"master": node.set, "slave": node.resp, "sentinel": own_id}[kind],
        "ip": host,
        "port": port,
        "runid": own_id if kind == "sentinel" else digest(node.id),
        "flags": f"s_down,{kind}" if is_down else kind,
        "link-pending-commands": 0,
        "link-refcount": 1,
        "last-ping-sent": 0,
        "last-ok-ping-reply": 0,
        "last-ping-reply": 0,
        "down-after-milliseconds": standing.memory.state.failover_ms,
    }
    if kind != "sentinel":
        common |= {"info-refresh": 0, "role-reported": kind, "role-reported-time": 0}
    return {name.encode(): str(value).encode() for name, value in (common | fields).items()}


def _masters(standing: Standing) -> list[Entry]:
    master = standing.master
    if master is None or address_of(master) is None:
        return []
    fields = {
        "config-epoch": standing.memory.state.epoch,
        "num-slaves": len(_others(standing, master.id)),
        "num-other-sentinels": len(_others(standing, standing.memory.node.id)),
        "quorum": _QUORUM,
        "failover-timeout": int(SWITCHOVER_S_MAX * 1000),
        "parallel-syncs": max(1, len(standing.memory.eligible()) - 1),
    }
    return [_entry(standing, master, "master", standing.is_master_down, fields)]


def _sentinels(standing: Standing) -> list[Entry]:
    fields = {"last-hello-message": 0, "voted-leader": "?", "voted-leader-epoch": 0}
    others = _others(standing, standing.memory.node.id)
    return [_entry(standing, node, "sentinel", _is_down(standing, node), fields) for node in others]


class Sentinel:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._primary = PrimaryAgent(gateway)
        self._clients: set[int] = set()
        """The ids of the connections that have sent SENTINEL."""
        self._address: tuple[str, int] | None = None
        """The master's, as last announced."""

    def serves(self, client: "Connection") -> bool:
        """Whether a client uses this node as a Sentinel. A role change does not close its connection."""
        return client.id in self._clients or bool(client.state.matching(SWITCH_MASTER))

    def forget(self, client: "Connection") -> None:
        self._clients.discard(client.id)

    def announce(self, standing: Standing) -> None:
        """Tell this gateway's subscribers if the master's address has changed."""
        before, address = self._address, address_of(standing.master)
        self._address = address or before
        if before and address and address != before:
            words = (standing.memory.set, *before, *address)
            message = [SWITCH_MASTER, " ".join(map(str, words)).encode()]
            for state in self._gateway.states().values():
                for kind, name in state.matching(SWITCH_MASTER):
                    head = [b"pmessage", name] if kind == PATTERN else [b"message"]
                    self._gateway.clients[state.id].push(Push([*head, *message]))

    async def answer(self, client: "Connection", standing: Standing, args: list[bytes]) -> Any:
        """Raises ShmcacheError."""
        self._clients.add(client.id)
        name = word(args[1])
        if name == "MYID":
            return redis_id(standing, standing.memory.node).encode()
        if name == "MASTERS":
            return _masters(standing)
        is_known = args[2] == standing.memory.set.encode()
        if name == "GET-MASTER-ADDR-BY-NAME":
            address = address_of(standing.master) if is_known else None
            return [str(part).encode() for part in address] if address else NIL_ARRAY
        if not is_known:
            raise CommandFailed("ERR", "No such master with that name")
        match name:
            case "MASTER":
                if masters := _masters(standing):
                    return masters[0]
                raise CommandFailed("ERR", "the set has no primary with a Redis port (--resp)")
            case "SENTINELS":
                return _sentinels(standing)
            case "CKQUORUM":
                return await self._check_quorum(standing)
            case "FAILOVER":
                return await self._fail_over(standing)
        return await self._replicas(standing)

    async def _check_quorum(self, standing: Standing) -> str:
        usable = f"{sum(not _is_down(standing, node) for node in _others(standing, ''))} usable Sentinels."
        if reason := await self._objection(standing):
            raise ResponseError("NOQUORUM", f"{usable} {shown(reason)}")
        return f"OK {usable} Quorum and failover authorization can be reached"

    async def _objection(self, standing: Standing) -> str:
        """Why a write or a failover would not succeed now. Only the primary's agent knows all reasons."""
        memory = standing.memory
        if not memory.state.has_standby:
            return "The set has no standby that could take over"
        if memory.etcd_error:
            return f"A failover needs etcd: {memory.etcd_error}"
        try:
            state = await self._primary.call(standing, "state", RESP_QUORUM_ASK_S)
        except ShmcacheError as error:
            return f"The primary does not answer: {error}"
        if not state["lease_left_ms"]:
            return "Writes fail: the primary has no lease"
        if write_error := state["memory"].get("write_error"):
            return f"Writes fail: {write_error}"
        if state.get("standby_lacks_etcd"):
            return "A failover needs etcd, and the standby cannot use it"
        primary = memory.record_of(memory.state.primary)
        if primary is None or standing.is_primary:
            return ""
        cause = await asyncio.to_thread(
            client_ports_error, primary, RESP_QUORUM_ASK_S, is_resp_public=bool(state.get("is_resp_public"))
        )
        return cause and f"Writes fail: {cause}"

    async def _replicas(self, standing: Standing) -> list[Entry]:
        """One that lags or is in a full sync counts as down, so that readers avoid it."""
        close = None
        if standing.silent_us < standing.timing.silence:
            close = await self._primary.close_replicas(standing, RESP_REPLICAS_ASK_S)
        host, port = address_of(standing.master) or ("?", 0)
        found = []
        for node in _others(standing, standing.master_id):
            is_down = _is_down(standing, node) or (close is not None and node.id not in close)
            fields = {
                "master-link-down-time": 0,
                "master-link-status": "err" if is_down else "ok",
                "master-host": host,
                "master-port": port,
                "slave-priority": 100,
                "slave-repl-offset": 0,
                "replica-announced": 1,
            }
            found.append(_entry(standing, node, "slave", is_down, fields))
        return found

    async def _fail_over(self, standing: Standing) -> str:
        if not standing.memory.state.has_standby:
            raise ResponseError("NOGOODSLAVE", "No suitable replica to promote")
        in_progress = ResponseError("INPROG", "Failover already in progress")
        if standing.master_id != standing.memory.state.primary:
            raise in_progress
        try:
            if not (await self._primary.call(standing, "state", RESP_TIMEOUT_S))["is_handing_over"]:
                await self._primary.call(standing, "hand_over", RESP_TIMEOUT_S)
                return "OK"
        except ShmcacheError as error:
            reason = error.message if isinstance(error, ResponseError) else str(error)
            raise CommandFailed("ERR", reason) from None
        raise in_progress


def redis_addresses(standing: Standing, state: dict[str, Any]) -> dict[str, Any]:
    """`replication_state` with the cluster's role, and with Redis ports in place of the routers'."""
    by_id = {replica_id_of(node.id): node for node in standing.memory.members()}

    def placed(replica: dict[str, Any]) -> dict[str, Any]:
        address = address_of(by_id.get(replica["id"]))
        return replica | {"host": address[0], "port": address[1]} if address else replica

    host, port = address_of(standing.record_of(standing.memory.state.primary)) or ("?", 0)
    return state | {
        "is_replica": not standing.is_primary,
        "host": host,
        "port": port,
        "is_up": state["is_up"] and standing.silent_us < standing.timing.silence,
        "replicas": [placed(replica) for replica in state["replicas"]],
    }
