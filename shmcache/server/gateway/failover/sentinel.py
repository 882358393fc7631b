"""Each node answers as a Redis Sentinel of its own set. The master's name is the set's."""

import asyncio
from typing import TYPE_CHECKING, Any

from ....errors import CommandFailed, ResponseError, ShmcacheError
from ....limits import RESP_QUORUM_ASK_S, RESP_REPLICAS_ASK_S, RESP_TIMEOUT_S, SWITCHOVER_S_MAX
from ....protocol.connections.reachability import client_ports_error
from ....protocol.shown import shown
from ....protocol.wire.channels import PATTERN
from ....protocol.wire.membership import NodeRecord, replica_id_of
from ..arguments import word
from ..replies import NIL_ARRAY, Push
from .agents import PrimaryAgent
from .sentinel_events import (
    CHANNELS,
    QUORUM,
    SWITCH_MASTER,
    PortKind,
    View,
    events,
    is_down,
    others,
    replica_name,
)
from .standing import Standing, address_of, digest, redis_id

if TYPE_CHECKING:
    from ..connection import Connection
    from ..gateway import Gateway

Entry = dict[bytes, bytes]


def _port_of(client: "Connection") -> PortKind:
    return PortKind(client.has_tls, client.is_sentinel)


def _entry(
    standing: Standing, node: NodeRecord, kind: str, via: PortKind, is_flagged: bool, fields: dict[str, Any]
) -> Entry:
    """The fields that all kinds have come first. Nodes do not ping each other, so those times are 0."""
    host, port = (via.sentinel_address(node) if kind == "sentinel" else via.data_address(node)) or ("", 0)
    own_id = redis_id(standing, node)
    common = {
        "name": {"master": node.set, "slave": replica_name((host, port)), "sentinel": own_id}[kind],
        "ip": host,
        "port": port,
        "runid": own_id if kind == "sentinel" else digest(node.id),
        "flags": f"s_down,{kind}" if is_flagged else kind,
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


def _masters(standing: Standing, via: PortKind) -> list[Entry]:
    master = standing.master
    if master is None or address_of(master) is None:
        return []
    fields = {
        "config-epoch": standing.memory.state.epoch,
        "num-slaves": len(others(standing, master.id)),
        "num-other-sentinels": len(_sentinels(standing, via)),
        "quorum": QUORUM,
        "failover-timeout": int(SWITCHOVER_S_MAX * 1000),
        "parallel-syncs": max(1, len(standing.memory.eligible()) - 1),
    }
    return [_entry(standing, master, "master", via, standing.is_master_down, fields)]


def _sentinels(standing: Standing, via: PortKind) -> list[Entry]:
    fields = {"last-hello-message": 0, "voted-leader": "?", "voted-leader-epoch": 0}
    nodes = filter(via.sentinel_address, others(standing, standing.memory.node.id))
    return [_entry(standing, node, "sentinel", via, is_down(standing, node), fields) for node in nodes]


class Sentinel:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._primary = PrimaryAgent(gateway)
        self._clients: set[int] = set()
        """The ids of the connections that have sent SENTINEL."""
        self._view: View | None = None
        """As last announced."""
        self._basis: tuple[object, ...] = ()
        """What that view was made from."""
        self._fenced_us = 0
        """Since when this node is a primary without a lease."""
        self._lagging: frozenset[str] = frozenset()
        """The names of the replicas that did not keep up when the primary last answered."""

    def serves(self, client: "Connection") -> bool:
        """Whether a client uses this node as a Sentinel. A role change does not close its connection."""
        return client.is_sentinel or client.id in self._clients or any(map(client.state.matching, CHANNELS))

    def forget(self, client: "Connection") -> None:
        self._clients.discard(client.id)

    def announce(self, standing: Standing) -> None:
        """Tell this gateway's subscribers what has changed."""
        is_silent = standing.silent_us >= standing.timing.silence
        # In a planned failover, both primaries are without a lease for a moment.
        is_fenced = standing.is_primary and standing.is_master_down
        self._fenced_us = (self._fenced_us or standing.now_us) if is_fenced else 0
        is_brief = is_fenced and standing.now_us - self._fenced_us < standing.timing.silence
        is_master_down = standing.is_master_down and not is_brief
        basis = standing.memory, standing.master_id, is_master_down, is_silent, self._lagging
        if basis == self._basis:
            return
        before, view = self._view, View.of(standing, self._lagging, is_master_down)
        self._view, self._basis = view or before, basis
        if before is None or view is None or view == before:
            return
        if before.master.name in view.down and before.master.name != view.master.name:
            # After the takeover, only the new primary can tell that the former one is back.
            self._lagging |= {before.master.name}
        gateway = self._gateway
        listeners = (id_ for id_ in gateway.port.subscribers(CHANNELS) if id_ in gateway.clients)
        for state in gateway.states(listeners).values():
            client = gateway.clients[state.id]
            # At the data port, `*` may be an application's, which expects its own messages.
            # Lettuce listens with it, on a connection that never sends SENTINEL.
            is_lettuce = state.library[0].startswith(b"Lettuce")
            wants_all = client.is_sentinel or client.id in self._clients or is_lettuce
            for channel, text in events(before, view, _port_of(client)):
                for kind, name in state.matching(channel):
                    if name != b"*" or wants_all or channel == SWITCH_MASTER:
                        head = [b"pmessage", name] if kind == PATTERN else [b"message"]
                        client.push(Push([*head, channel, text.encode()]))

    def watch_replicas(self, standing: Standing) -> None:
        """Ask the primary about its replicas if a subscriber or an outdated answer depends on it."""
        if self._lagging or self._gateway.port.subscribers(CHANNELS):
            self._gateway.start(self._survey(standing))

    async def _survey(self, standing: Standing) -> frozenset[str]:
        """The names of the replicas that lag or are in a full sync; none if the primary does not say."""
        if standing.silent_us >= standing.timing.silence:
            return frozenset()
        close = await self._primary.close_replicas(standing, RESP_REPLICAS_ASK_S)
        if close is None:
            return frozenset()
        replicas = others(standing, standing.master_id)
        self._lagging = frozenset(node.name for node in replicas if node.id not in close)
        return self._lagging

    @staticmethod
    def own_id(standing: Standing) -> str:
        return redis_id(standing, standing.memory.node)

    @staticmethod
    def info(client: "Connection", standing: Standing) -> dict[str, Any]:
        """The fields of INFO sentinel."""
        via = _port_of(client)
        address = via.data_address(standing.master)
        fields: dict[str, Any] = {"sentinel_masters": int(address is not None), "sentinel_tilt": 0}
        fields["sentinel_tilt_since_seconds"] = -1
        for name in ("running_scripts", "scripts_queue_length", "simulate_failure_flags"):
            fields[f"sentinel_{name}"] = 0
        if address is not None:
            master = {
                "name": standing.memory.set,
                "status": "odown" if standing.is_master_down else "ok",
                "address": "{}:{}".format(*address),
                "slaves": len(others(standing, standing.master_id)),
                "sentinels": len(_sentinels(standing, via)) + 1,
            }
            fields["master0"] = ",".join(f"{name}={value}" for name, value in master.items())
        return fields

    async def answer(self, client: "Connection", standing: Standing, args: list[bytes]) -> Any:
        """Raises ShmcacheError."""
        self._clients.add(client.id)
        name, via = word(args[1]), _port_of(client)
        if name == "MYID":
            return self.own_id(standing).encode()
        if name == "MASTERS":
            return _masters(standing, via)
        is_known = args[2] == standing.memory.set.encode()
        if name == "GET-MASTER-ADDR-BY-NAME":
            address = via.data_address(standing.master) if is_known else None
            return [str(part).encode() for part in address] if address else NIL_ARRAY
        if not is_known:
            raise CommandFailed("ERR", "No such master with that name")
        match name:
            case "MASTER":
                if masters := _masters(standing, via):
                    return masters[0]
                raise CommandFailed("ERR", "the set has no primary with a Redis port (--resp)")
            case "SENTINELS":
                return _sentinels(standing, via)
            case "CKQUORUM":
                return await self._check_quorum(standing)
            case "FAILOVER":
                return await self._fail_over(standing)
        return await self._replicas(standing, via)

    async def _check_quorum(self, standing: Standing) -> str:
        usable = f"{sum(not is_down(standing, node) for node in others(standing, ''))} usable Sentinels."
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

    async def _replicas(self, standing: Standing, via: PortKind) -> list[Entry]:
        """One that lags or is in a full sync counts as down, so that readers avoid it."""
        lagging = await self._survey(standing)
        host, port = via.data_address(standing.master) or ("?", 0)
        found = []
        for node in others(standing, standing.master_id):
            is_unusable = is_down(standing, node) or node.name in lagging
            fields = {
                "master-link-down-time": 0,
                "master-link-status": "err" if is_unusable else "ok",
                "master-host": host,
                "master-port": port,
                "slave-priority": 100,
                "slave-repl-offset": 0,
                "replica-announced": 1,
            }
            found.append(_entry(standing, node, "slave", via, is_unusable, fields))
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


def redis_addresses(standing: Standing, state: dict[str, Any], has_tls: bool) -> dict[str, Any]:
    """`replication_state` with the cluster's role, and with Redis ports in place of the routers'."""
    by_id = {replica_id_of(node.id): node for node in standing.memory.members()}

    def placed(replica: dict[str, Any]) -> dict[str, Any]:
        address = address_of(by_id.get(replica["id"]), has_tls)
        return replica | {"host": address[0], "port": address[1]} if address else replica

    host, port = address_of(standing.record_of(standing.memory.state.primary), has_tls) or ("?", 0)
    return state | {
        "is_replica": not standing.is_primary,
        "host": host,
        "port": port,
        "is_up": state["is_up"] and standing.silent_us < standing.timing.silence,
        "replicas": [placed(replica) for replica in state["replicas"]],
    }
