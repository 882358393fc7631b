"""The agent's loop and its control calls (docs/internals/cluster.md)."""

import contextlib
import time
from dataclasses import replace
from functools import partial
from typing import Any, cast

import zmq

from ...cluster.etcd import Etcd
from ...cluster.health import write_error
from ...cluster.registry import FORMAT, prefix_of
from ...cluster.roles import has_left, owes_stop_record, wants_stamp
from ...cluster.settings import EtcdSettings
from ...cluster.view import Handover
from ...errors import ConfigError, InstanceNotFound, ResponseError, ShmcacheError
from ...limits import (
    AGENT_ADDRESSES_S,
    AGENT_CALL_BYTES_MAX,
    AGENT_HEALTHY_TICK_MS,
    AGENT_READY_S_MAX,
    AGENT_RELAY_BUSY_MS,
    AGENT_RELAY_MOVE_MS,
    AGENT_RELAY_MOVE_S,
    AGENT_RELAY_POLL_MS,
    AGENT_SIGN_OFF_S,
    AGENT_TICK_MS,
    ETCD_SILENCE_S,
    LEAVING_S_MAX,
    SWITCHOVER_S_MAX,
)
from ...protocol.connections.security import Security
from ...protocol.shm.cluster import ClusterRegion, Word, boot_us, known_nodes
from ...protocol.shm.directory import Directory
from ...protocol.shm.persistence import PersistenceRegion, State
from ...protocol.shm.replication import ReplicationRegion
from ...protocol.wire import codec, control, frames
from ...protocol.wire.membership import Report, name_of
from ...protocol.wire.slot_owners import text_of
from ..common import exit_codes
from ..common.network.callers import KeyedSocket
from ..common.network.connection import Network
from ..common.network.node_addresses import refresh_addresses
from ..common.network.operators import Operators
from ..common.network.poller import Selector
from ..common.network.sockets import ConnectionCounter, keep_alive, limit_router, listen, send_now
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import AgentSettings
from ..common.stats import process_stats
from ..common.versions import OWN_VERSION
from .etcd_thread import EtcdThread
from .node import Node
from .peers import Peers
from .relay_link import RelayLink
from .slots_writer import SlotsWriter

_MALFORMED = (KeyError, TypeError, ValueError, AttributeError, RecursionError)


class Agent:
    def __init__(self, settings: AgentSettings, log: Any) -> None:
        """Raises ShmcacheError."""
        self._settings, self._log = settings, log
        self._directory = Directory.open(settings.instance)
        self._region = ClusterRegion.take(settings.instance, gid=settings.gid)
        prefix = prefix_of(self._region.memory().cluster)
        etcd = EtcdThread(Etcd(EtcdSettings.from_json(settings.etcd), prefix))
        self._node = Node(self._region, etcd, settings.failover_ms, log)
        self._view = self._node.view
        self._addresses_at = 0.0
        self._context = zmq.Context(io_threads=1)
        self._security = Security(**settings.security, log=log, nodes=lambda: known_nodes(settings.instance))
        keys = settings.operator_keys
        self._operators = Operators(keys, self._security, self._region, log) if keys else None
        self._selector = Selector()
        self._selector.add_bell(etcd.fileno(), self._node.hear_etcd)
        network = Network(self._context, self._selector, self._security)
        self._peers = Peers(network, self._on_answer, log)
        self._relay = RelayLink(network, settings, log)
        self._replies: list[tuple[Any, list[bytes]]] = []
        """They are sent after the next decision is stored: an answer to `renew` carries a promise."""

    def bind(self) -> str:
        """Returns the endpoint for other nodes. Raises zmq.ZMQError, ConfigError."""
        settings = self._settings
        admin, public = (cast(KeyedSocket, self._context.socket(zmq.ROUTER, KeyedSocket)) for _ in range(2))
        for socket in (admin, public):
            limit_router(socket, AGENT_CALL_BYTES_MAX)
            self._selector.add(socket, partial(self._on_call, socket, socket is admin))
        keep_alive(public)
        listen(admin, settings.endpoint, settings.gid)
        self._connections = ConnectionCounter(public)
        public.secure(self._security, settings.listen, self._connections)
        self._security.watch(self._selector.add_bell)
        host, _, port = settings.listen.rpartition(":")
        if not int(port) and (former := self._view.memory.node.agent):
            # Without etcd, the other nodes know only the port of before.
            with contextlib.suppress(zmq.ZMQError):
                return listen(public, f"{host}:{former.rpartition(':')[2]}", -1)
        return listen(public, settings.listen if int(port) else f"{host}:*", -1)

    def announce(self, endpoint: str, stop: StopFlag) -> None:
        """Complete the node's record, once the router has its port and the workers have loaded their data.

        A registration makes the node's former id gone, and the others then wait only so long for its stamp.
        """
        while True:
            snapshot = self._directory.snapshot()
            if stop.set or (snapshot.router_endpoints and snapshot.state != "starting"):
                break
            self._connections.update()
            time.sleep(0.005)
        routers = snapshot.router_endpoints

        def advertised(bound: str) -> str:
            return self._settings.advertised(int(bound.rpartition(":")[2]))

        redis_ports = {
            "resp": self._settings.resp_port,
            "resp_tls": self._settings.resp_tls_port,
            "sentinel": self._settings.sentinel_port,
            "sentinel_tls": self._settings.sentinel_tls_port,
        }
        self._node.change_record(
            agent=f"tcp://{advertised(endpoint)}",
            router=f"tcp://{advertised(routers[0])}" if routers else "",
            **{field: self._settings.advertised(port) if port else "" for field, port in redis_ports.items()},
            release=OWN_VERSION,
            formats=FORMAT,
        )

    def run(self, endpoint: str, stop: StopFlag) -> None:
        """Raises ConfigError if etcd has changed since the supervisor's check, and excludes this node."""
        ready_by = time.monotonic() + AGENT_READY_S_MAX
        slots_writer = SlotsWriter(self._settings.data_dir, self._log)
        while not stop.set:
            self._step()
            if ready_by and self._node.refusal is not None:
                raise self._node.refusal
            if self._node.is_registered:
                slots_writer.follow(self._view.memory)
            if ready_by and (self._has_role() or time.monotonic() >= ready_by):
                ready_by = 0
                report(self._settings, ready=True, endpoints=[endpoint])
        # In a rolling restart only this process is replaced, and its successor continues the lease.
        if self._directory.snapshot().state == "stopping":
            self._sign_off()

    def close(self) -> None:
        self._selector.close()
        self._connections.close()
        self._security.close()
        self._context.destroy(linger=100)

    def _has_role(self) -> bool:
        view, orders = self._view, self._view.memory.orders
        if view.is_primary:
            return self._region.lease_left_us() > 0
        return bool(orders.role) and view.relay is not None and view.relay.serial == orders.serial

    def _step(self) -> None:
        view, node = self._view, self._node
        self._connections.update()
        self._relay.excuse(view.woke_us if boot_us() - view.ran_us <= view.timing.renew else boot_us())
        view.relay = self._relay.report(boot_us())
        node.mover.report = self._relay.move if view.relay else None
        view.memory.write_error = write_error(view, self._settings.ack)
        if time.monotonic() >= self._addresses_at:
            self._addresses_at = time.monotonic() + AGENT_ADDRESSES_S
            refresh_addresses(view.memory, self._settings.etcd["urls"])
        decision = node.step(is_report_latest=self._relay.is_report_latest)
        now_us, memory = view.ran_us, view.memory
        replies, self._replies = self._replies, []
        for socket, message in replies:
            with contextlib.suppress(zmq.ZMQError):
                send_now(socket, message)
                self._selector.used(socket)
        self._peers.connect(other.agent for other in view.others())
        if (renewal := decision.renewal) is not None:
            if view.is_primary:
                renewal = replace(renewal, stamp=time.time_ns() // 1_000_000 << 16)
            self._peers.send(control.request("renew", self._addressed(renewal)))
        serial, pause_ms = memory.orders.serial + memory.move_orders.serial, self._relay_pause_ms()
        self._relay.poll(now_us, serial, pause_ms, wants_stamp=wants_stamp(view, now_us))
        self._selector.run(min(pause_ms, self._idle_ms(decision.lease_until_us)))

    def _relay_pause_ms(self) -> int:
        """Between two requests for the relay's report."""
        view, memory = self._view, self._view.memory
        if view.relay is None:
            return AGENT_RELAY_POLL_MS
        is_changing = view.relay.serial != memory.orders.serial or view.candidate or memory.orders.is_paused
        if is_changing or memory.move_orders.step == "block" or self._node.mover.may_gain:
            return AGENT_RELAY_BUSY_MS
        # A replica's relay waits for the agent before it applies a drop, and its acknowledgements with it.
        is_recent = 0 < view.owners_changed_us > view.ran_us - AGENT_RELAY_MOVE_S * 1e6
        is_moving = is_recent or memory.move_orders.step or self._node.mover.is_involved
        return AGENT_RELAY_MOVE_MS if is_moving else AGENT_RELAY_POLL_MS

    def _idle_ms(self, lease_until_us: int) -> float:
        """Until the next step. Waking up is most of an agent's cost, so a healthy node does it less often."""
        view, now_us = self._view, self._view.ran_us
        is_healthy = max(lease_until_us, view.promise_us) > now_us and view.reaches_etcd
        if is_healthy and view.memory.pending is None and view.handover is None:
            idle_us = min(view.timing.renew // 2, AGENT_HEALTHY_TICK_MS * 1000)
        else:
            idle_us = min(view.timing.renew // 5, AGENT_TICK_MS * 1000)
        times = view.promise_us, view.renew_at_us, self._node.read_at_us
        due = (at_us - now_us for at_us in times if at_us > now_us)
        return min([idle_us, *due]) / 1000

    def _addressed(self, report: Report) -> dict[str, Any]:
        memory = self._view.memory
        return {"cluster": memory.cluster_id, "set": memory.set, "report": report.to_json()}

    def _report_in(self, message: dict[str, Any]) -> Report:
        """Raises ConfigError if it is from another set: a port may be reused."""
        memory = self._view.memory
        if not memory.cluster_id or (message["cluster"], message["set"]) != (memory.cluster_id, memory.set):
            raise ConfigError(f"this is node {memory.node.name} of another cluster or set")
        found = Report.from_json(message["report"])
        if memory.record_of(found.id) is None:
            self._node.read_soon()
        return found

    def _on_answer(self, result: Any) -> None:
        with contextlib.suppress(ConfigError, *_MALFORMED):
            self._view.note_answer(self._report_in(result), boot_us())

    def _sign_off(self) -> None:
        """At a graceful stop: hand over if another node can take the role, then tell etcd."""
        view, node = self._view, self._node
        until = time.monotonic() + SWITCHOVER_S_MAX
        self._await_drain()
        self._leave()
        while not has_left(view) and self._can_leave(is_stopping=True) and time.monotonic() < until:
            self._step()
        view.records_stop = _has_aof(self._settings.instance)
        until = max(until, time.monotonic() + AGENT_SIGN_OFF_S)
        while owes_stop_record(view) and not view.memory.etcd_error and time.monotonic() < until:
            self._step()
        node.change_record(is_stopped=True)
        until = time.monotonic() + AGENT_SIGN_OFF_S
        while view.reaches_etcd and time.monotonic() < until:
            # A node that stops at the same time can still hand its role to this one.
            if node.is_registered and not owes_stop_record(view):
                break
            self._step()
        if owes_stop_record(view):
            self._log.warning(
                "cluster: this primary could not record its stop in etcd. Start it before the other nodes "
                "of its set, or one with older data may take over",
                reason=view.memory.etcd_error or "etcd or a process of this node did not answer in time",
            )
        elif view.is_primary and view.memory.state.awaited:
            self._log.info("cluster: stopping without a handover; nodes with older data wait for this one")

    def _await_drain(self) -> None:
        """The standby keeps its role until it has acknowledged the writes in progress."""
        view, until = self._view, time.monotonic() + LEAVING_S_MAX
        with (
            contextlib.suppress(ShmcacheError),
            contextlib.closing(ReplicationRegion.open(self._settings.instance)) as region,
        ):
            while view.memory.state.standby == view.id and region.needs_workers and time.monotonic() < until:
                self._step()

    def _leave(self) -> None:
        view = self._view
        view.is_leaving, view.renew_at_us = True, 0
        if view.is_primary and view.handover is None:
            view.handover = Handover("", boot_us() + int(SWITCHOVER_S_MAX * 1e6))

    def _can_leave(self, *, is_stopping: bool = False) -> bool:
        """Whether waiting can get this node out of its role."""
        view, now_us = self._view, boot_us()
        peers = [view.peer(other.id) for other in view.others()]
        willing = (peer for peer in peers if peer.report.can_stand_by)
        has_successor = any(now_us - peer.heard_us < view.timing.silence for peer in willing)
        has_successor |= is_stopping and view.has_connected_replica(now_us)
        # One slow answer must not turn a planned failover into an unplanned one.
        has_etcd = (
            view.reaches_etcd or now_us - self._region.word(Word.ETCD_CONTACT_US) < ETCD_SILENCE_S * 1e6
        )
        # The report of a replica that has just started or synced can be a renewal behind.
        return has_etcd and (has_successor or view.has_staying_replica(now_us))

    def _on_call(self, socket: Any, is_local: bool, message: list[bytes]) -> None:
        inner = message if is_local else control.unseal(message)
        if inner is None or len(inner) != 3 or socket.is_revoked:
            return
        result: Any
        try:
            result = self._call(*codec.decode_control(inner[2]), is_local=is_local, key=socket.key)
        except ShmcacheError as error:
            result = error
        except _MALFORMED as error:
            result = ResponseError("PROTOCOL", f"the arguments of the call are invalid: {error!r}")
        reply = [inner[0], *control.reply(result, frames.request_id_of(inner[1]))]
        self._replies.append((socket, reply if is_local else control.seal(reply)))

    def _call(self, name: str, arguments: dict[str, Any], *, is_local: bool, key: str) -> dict[str, Any]:
        view = self._view
        if name == "renew":
            call = self._report_in(arguments)
            # Clients' keys are authorized, too. The registered ones are in the region, so this needs no etcd.
            if key and all(key != node.key for node in view.others()):
                self._node.read_soon()
                raise ResponseError(
                    "DENIED", "the other nodes of this set are not registered with this CURVE key"
                )
            return self._addressed(view.answer(call, boot_us()))
        if name == "stats" and is_local:
            return process_stats()
        if name == "hand_over":
            if self._operators is not None and not is_local:
                self._operators.check(key, name)
            self._hand_over(str(arguments.get("to", "")))
        elif name == "refresh":
            self._node.read_now()
        elif name == "leave" and is_local:
            self._leave()
        elif name == "stay" and is_local:
            view.is_leaving, view.handover = False, None
        elif name == "settings" and is_local:
            return {"etcd": self._settings.etcd, "security": self._settings.security}
        elif name != "state":
            raise ResponseError("PROTOCOL", f"unknown control call {name!r}")
        return self._addressed(view.report()) | {
            "release": self._directory.snapshot().release,
            "memory": view.memory.to_json(),
            "lease_left_ms": max(0, self._region.lease_left_us() // 1000),
            "relay": view.relay and view.relay.to_json(),
            "move": self._node.mover.report and self._node.mover.report.to_json(),
            "served": text_of(self._region.served().mask),
            "reaches_etcd": view.reaches_etcd,
            "standby_lacks_etcd": view.peer(view.memory.state.standby).report.lacks_etcd,
            "is_resp_public": self._settings.is_resp_public,
            "is_mapped_here": is_local and self._settings.port_offset is not None,
            "hears_primary": 0 < view.primary_heard_us > boot_us() - view.timing.promise,
            "is_handing_over": view.handover is not None,
            "is_leaving": view.is_leaving,
            "has_left": has_left(view),
            "can_leave": self._can_leave(),
            "has_staying_replica": view.has_staying_replica(boot_us()),
        }

    def _hand_over(self, name: str) -> None:
        """Start a planned failover; `state` shows how it ends. Raises ConfigError."""
        view, memory = self._view, self._view.memory
        if not view.is_primary:
            raise ConfigError(
                f"node {memory.node.name} is not the primary; {name_of(memory.state.primary)} is"
            )
        # After a shorter silence, the handover waits for etcd until its timeout, and writes go on.
        if memory.etcd_error:
            raise ConfigError(f"a failover needs etcd: {memory.etcd_error}")
        if name in memory.nodes and memory.nodes[name].is_read_replica:
            raise ConfigError(f"node {name} is a read replica, which never takes over")
        others = {other.name: other.id for other in view.eligible_others()}
        if not others or (name and name not in others):
            known = ", ".join(sorted(others)) or "none"
            raise ConfigError(f"set {memory.set} has no replica {name}".rstrip() + f"; its replicas: {known}")
        view.handover = Handover(others.get(name, ""), boot_us() + int(SWITCHOVER_S_MAX * 1e6))


def _has_aof(instance: str) -> bool:
    """CONFIG SET can switch the AOF on and off, so the options do not tell."""
    try:
        with contextlib.closing(PersistenceRegion.open(instance)) as region:
            return region.state != State.OFF
    except InstanceNotFound:
        return False


@process_main("agent", AgentSettings)
def main(settings: AgentSettings, stop: StopFlag, log: Any) -> int:
    """Run until SIGTERM; returns the exit code."""
    try:
        agent = Agent(settings, log)
        endpoint = agent.bind()
    except (zmq.ZMQError, ShmcacheError, OSError) as error:
        return start_failed(settings, f"agent: {error}")
    agent.announce(endpoint, stop)
    try:
        agent.run(endpoint, stop)
    except ConfigError as error:
        return start_failed(settings, str(error))
    agent.close()
    return exit_codes.STOPPED
