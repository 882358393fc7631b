"""The relay process: what `shmcache.replication.relay` decides, carried out with sockets.

    admin    ROUTER at ipc://   operators on this host: status and changes of role
    peers    ROUTER at tcp://   other instances: greetings, gaps, copies, acknowledgements
    log      PUB at tcp://      the published logs
    workers  line per shard     records to apply, roles
    bell     rung by workers after a write while the relay sleeps
"""

import contextlib
import time
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import zmq

from ... import _engine
from ...errors import (
    LimitExceeded,
    ProtocolError,
    ResponseError,
    ShmcacheError,
)
from ...limits import (
    CHANNEL_UPSTREAMS_MAX,
    COPIED_FRAME_BYTES_MAX,
    COPY_PRESSED_IDLE_S_MAX,
    LINK_LOOK_MS,
    MOVE_TAIL_MS,
    PACING_POLL_MS,
    PUBLISH_QUEUE_FRAMES,
    QUESTIONS_MAX,
    RELAY_CALL_BYTES_MAX,
    RELAY_DRAIN_S_MAX,
    RELAY_POLL_MS,
    SUBSCRIPTION_BYTES_MAX,
)
from ...protocol.attach import watch_log
from ...protocol.connections.doorbell import Doorbell, Ringer
from ...protocol.connections.security import Security
from ...protocol.shm.cluster import ClusterRegion, known_nodes
from ...protocol.shm.directory import Directory
from ...protocol.shm.replication import ReplicationRegion
from ...protocol.shm.streams import stream_threads
from ...protocol.wire import codec, control, frames
from ...protocol.wire.control import read_reply, seal, unseal
from ...protocol.wire.needs import parse_ack
from ...replication.cluster_node.steering import Steering
from ...replication.copying import CopyPool
from ...replication.receiving.applying import Applier, ApplyFailed
from ...replication.relay import Relay
from ...replication.shipping import OwnLogs, Publisher
from ...replication.slot_moves.move_disk import Disk
from ...replication.slot_moves.moving import MoveHost
from ...replication.wires import Listener
from ..common import exit_codes
from ..common.ack_waiters import doorbell_name
from ..common.function_libraries import LibrariesFile, Watched
from ..common.malloc import keep_memory, share_memory_among_threads
from ..common.network.callers import KeyedRouter
from ..common.network.connection import Connection, Network
from ..common.network.operators import Operators
from ..common.network.poller import Selector
from ..common.network.sockets import (
    ConnectionCounter,
    keep_alive,
    limit_router,
    listen,
    send_now,
)
from ..common.network.unfinished import Unfinished, polling
from ..common.paths import bell_path, ipc_endpoint, remove_socket
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import RelaySettings
from ..common.worker_line import WorkerLine
from .control_calls import READING_CALLS, RelayCalls
from .link_sockets import SocketWires
from .progress import Transfers
from .questions import Question
from .threads import LOG_AFFINITY, Threads

_KEPT_BYTES: Final = 64 << 20
_MAPPED_BYTES: Final = 8 << 20
"""Above the size of frames and slices."""
_MORE_NOW: Final = int(zmq.SNDMORE | zmq.NOBLOCK)
_BUSY_TURNS: Final = 10
"""With more turns between two looks, the loop does not work out how long it could sleep: that takes a tenth of a turn."""


class RelayProcess:
    """The sockets of one relay, and its loop. It is the `Host` of the relay's decisions."""

    def __init__(self, settings: RelaySettings, log: Any) -> None:
        self._settings, self._log = settings, log
        self._directory = Directory.open(settings.instance)
        self.selector = Selector()
        self._threads = Threads(self.selector, stream_threads(len(self._directory.snapshot().shards) or 1))
        self.context = zmq.Context(io_threads=self._threads.io_threads)
        self.security = Security(**settings.security, log=log, nodes=lambda: known_nodes(settings.instance))
        self._network = Network(self.context, self.selector, self.security)
        self._admin, self._peers = self._router(), self._router(KeyedRouter if settings.operator_keys else None)
        self._operators: Operators | None = None
        if settings.operator_keys:
            cluster = ClusterRegion.open(settings.instance) if settings.in_cluster else None
            self._operators = Operators(settings.operator_keys, settings.security, cluster, log)
        keep_alive(self._peers)
        # ZeroMQ keeps the slices for a replica that reads nothing, until their connection ends.
        self._peers.tcp_maxrt = int(COPY_PRESSED_IDLE_S_MAX * 1000)
        self._peers.router_handover = 1
        self._peers.affinity = self._threads.slice_affinity
        self._log_socket = self.context.socket(zmq.PUB)
        limit_router(self._log_socket, SUBSCRIPTION_BYTES_MAX)
        keep_alive(self._log_socket)
        self._log_socket.affinity = LOG_AFFINITY
        self._log_socket.sndhwm = PUBLISH_QUEUE_FRAMES
        self._unfinished = [
            Unfinished(polling(socket), ConnectionCounter(socket), message_bytes, log)
            for socket, message_bytes in ((self._peers, RELAY_CALL_BYTES_MAX), (self._log_socket, SUBSCRIPTION_BYTES_MAX))
        ]
        self._workers: dict[int, WorkerLine] = {}
        self._to_open: dict[int, str] = {}
        """Endpoints of workers that have no line yet."""
        self.questions: list[Question] = []
        self._wires: list[SocketWires] = []
        self._numbers = count(1)
        self._ringer = Ringer()
        self._bell = Doorbell(bell_path(settings.folder, settings.instance, "relay"), settings.gid)
        self._version = -1
        self._hub: tuple[str, int] = ("", 0)
        self._hub_connection: Connection | None = None
        self._told_hub: Any = None
        self.steering: Steering | None = None

    def _router(self, kind: type[KeyedRouter] | None = None) -> Any:
        socket = self.context.socket(zmq.ROUTER, kind)
        limit_router(socket, RELAY_CALL_BYTES_MAX)
        return socket

    def bind(self) -> tuple[str, str]:
        """Listen; returns the endpoints for other instances (empty without a tcp address). Raises zmq.ZMQError."""
        listen(self._admin, self._settings.endpoint, self._settings.gid)
        address = self._settings.relay_listen
        if not address:
            return "", ""
        host, _, port = address.rpartition(":")
        following = self._settings.log_listen or (f"{host}:{int(port) + 1}" if int(port) else f"{host}:*")
        endpoints = []
        for socket, endpoint in ((self._peers, address if int(port) else f"{host}:*"), (self._log_socket, following)):
            self.security.server(socket, endpoint)
            endpoints.append(listen(socket, endpoint, -1))
        return endpoints[0], endpoints[1]

    def start(self, stop: StopFlag) -> Relay | None:
        """Wait for the workers, then map their regions and take up the role. None if a stop was asked for meanwhile."""
        # No deadline: a restore from disk can take an hour, and the supervisor ends a start that fails.
        while not stop.set:
            snapshot = self._directory.snapshot()
            if snapshot.router_endpoints and all(r.state == "serving" and r.endpoints for r in snapshot.shards):
                break
            time.sleep(0.01)
        else:
            return None
        settings = replace(self._settings, announce=self._settings.announce or named_host(snapshot.router_endpoints))
        region = ReplicationRegion.take(settings.instance, len(snapshot.shards), gid=settings.gid)
        folder, name = settings.folder, settings.instance
        self._acks = region.acks(is_in_cluster=settings.in_cluster)
        self._bell_of = cache(lambda waiter: str(bell_path(folder, name, doorbell_name(waiter))))
        logs = OwnLogs(snapshot)
        publisher = Publisher(logs, self._publish, compress=settings.compress)
        applier = Applier(snapshot, self._to_worker, own_node=settings.node, logs=[watch_log(shard.log_name) for shard in snapshot.shards])
        libraries = Watched(LibrariesFile(folder, name, settings.gid))
        pool = CopyPool(self._threads.offload, compress=settings.compress)
        self.relay = Relay(snapshot, region, logs, publisher, applier, self, libraries, settings, pool, self._log)
        if settings.in_cluster:
            disk = Disk(name, ipc_endpoint(Path(folder), name, "keeper"))
            moves = MoveHost(self._connect, self.ask, disk, parse_ack(settings.ack))
            self.steering = Steering(self.relay, ClusterRegion.open(name), self.request, moves)
        self._transfers = Transfers(self.relay, self.steering, self._log)
        self._calls = RelayCalls(self.relay, self._transfers, self.steering)
        self.selector.add(self._admin, partial(self._on_call, self._admin))
        self.selector.add(self._peers, self._on_peer, self._unfinished[0].heard)
        self.selector.add_bell(self._bell.fileno(), self._on_bell)
        self._follow_directory()
        self._open_lines()
        return self.relay

    # --- the loop -----------------------------------------------------------------------------------
    def run(self, stop: StopFlag) -> None:
        """Serve until `stop` is set."""
        relay, publisher = self.relay, self.relay.publisher
        look_at, turns, is_busy = 0.0, 0, False
        self.selector.wake_on_signals()
        while not stop.set:
            now = time.monotonic()
            poll_ms: float = RELAY_POLL_MS
            if self.steering is not None:
                self.steering.follow()
                if self.steering.mover.is_importing:
                    poll_ms = MOVE_TAIL_MS
            if now >= publisher.due_at:
                publisher.step(relay.identity.history, relay.identity.epoch, now)
            turns += 1
            if now >= look_at:
                look_at, turns, is_busy = now + LINK_LOOK_MS / 1000, 0, turns > _BUSY_TURNS
                for unfinished in self._unfinished:
                    unfinished.look()
                self._look_around()
                self._transfers.tick(now)
            relay.tick(now)
            is_waiting = is_busy or self.steering is not None or self.questions or self._to_open
            if not is_waiting and (idle_ms := relay.idle_ms(now)) > poll_ms:
                poll_ms = idle_ms
                for wires in self._wires:
                    wires.look()
            if relay.applier.paced:
                relay.applier.resume_paced()
                poll_ms = PACING_POLL_MS
            self.selector.run(max(0, min(poll_ms, (publisher.due_at - now) * 1000, (relay.fsyncs.due_at - now) * 1000)))
            for link in relay.links.values():
                if link.acks_due:
                    link.flush()
        relay.stop()
        if self.steering is not None:
            self._drain()

    def _drain(self) -> None:
        """With exact positions, a node needs no full sync if the primary changes while it is away."""
        until = time.monotonic() + RELAY_DRAIN_S_MAX
        for follower in self.relay.acks.followers.values():
            # Otherwise it notices the next relay only when that refuses an acknowledgement.
            self.request(follower.route, "stopping", {})
        for socket in (self._admin, self._peers):
            self.selector.remove(socket)
        while not self.relay.applier.idle and time.monotonic() < until:
            self.selector.run(RELAY_POLL_MS)
        self.relay.stop()

    def _look_around(self) -> None:
        """At what changes now and then in this instance."""
        if self._directory.version != self._version:
            self._follow_directory()
        if self._to_open:
            self._open_lines()
        for wires in self._wires:
            wires.look()
        for question in list(self.questions):
            question.tick(time.monotonic())
        self._tell_hub()

    def close(self) -> None:
        """Stop listening."""
        self._threads.close()
        self.selector.close()
        for unfinished in self._unfinished:
            unfinished.close()
        self._bell.close()
        self._ringer.close()
        self.security.close()
        self.context.destroy(linger=200)
        remove_socket(self._settings.endpoint)

    # --- out ----------------------------------------------------------------------------------------
    def _publish(self, message: bytes) -> None:
        # For a small frame, telling Python when ZeroMQ is done with it costs more than a copy.
        self._log_socket.send(message, 0, len(message) < COPIED_FRAME_BYTES_MAX)

    def _to_worker(self, shard: int, message: list[bytes]) -> None:
        # What a worker does not get the applier gives to the next one.
        if shard in self._workers:
            self._workers[shard].send(message)

    def wires(self, address: str) -> SocketWires:
        wires = SocketWires(self._network, self._threads, address, lambda: self.relay.links.get(address), self._on_upstream_request)
        self._wires.append(wires)
        return wires

    def _connect(self, address: str, listener: Listener) -> SocketWires:
        """To the source of a slot move, which requests nothing. The caller closes the sockets."""
        return SocketWires(self._network, self._threads, address, lambda: listener, lambda *_: None)

    def drop_wires(self) -> None:
        for wires in self._wires:
            wires.close()
        self._wires.clear()

    def ask(self, address: str, call: str, arguments: dict[str, Any], take: Callable[[Any], None]) -> None:
        if len(self.questions) >= QUESTIONS_MAX:
            return take(LimitExceeded(f"{QUESTIONS_MAX} requests to other instances are outstanding (QUESTIONS_MAX)"))

        def ended(result: Any) -> None:
            self.questions.remove(question)
            take(result)

        question = Question(self._network, address, call, arguments, ended)
        self.questions.append(question)
        question.start()

    def request(self, route: list[bytes], call: str, arguments: dict[str, Any]) -> None:
        self._reply(self._peers, seal([*route, *control.request(call, arguments, next(self._numbers))]))

    def _reply(self, socket: Any, message: list[bytes]) -> None:
        try:
            send_now(socket, message)
            self.selector.used(socket)
        except zmq.ZMQError as error:
            self._log.debug("reply dropped", reason=error.strerror)

    def _attach(self, socket: Any, route: list[bytes], records: memoryview, message: list[bytes]) -> None:
        """Send a slice's records as a frame of their own before the reply, without a copy."""
        try:
            for frame in (*route, records):
                socket.send(frame, _MORE_NOW, len(frame) < COPIED_FRAME_BYTES_MAX)
        except zmq.ZMQError as error:
            self._log.debug("reply dropped", reason=error.strerror)
        else:
            self._reply(socket, message)

    # --- in -----------------------------------------------------------------------------------------
    def _follow_directory(self) -> None:
        self._version = self._directory.version
        snapshot = self._directory.snapshot()
        self._hub = (snapshot.hub_endpoints[0] if snapshot.hub_endpoints else "", snapshot.hub_generation)
        for shard in self.relay.applier.update(snapshot):
            self._forget_line(shard)
            record = snapshot.shards[shard]
            self._to_open.pop(shard, None)
            if record.state == "serving" and record.endpoints:
                self._to_open[shard] = record.endpoints[-1]

    def _open_lines(self) -> None:
        """To workers that are new. One that is busy is tried again in the next turn."""
        for shard, endpoint in list(self._to_open.items()):
            try:
                line = WorkerLine(endpoint, partial(self._on_worker, shard))
            except (OSError, _engine.EngineError) as error:
                self._log.debug("no shared-memory channel to a worker yet", shard=shard, reason=str(error))
                continue
            del self._to_open[shard]
            self._workers[shard] = line
            self.selector.add_bell(line.fileno(), partial(self._on_line, shard, endpoint))
            self.relay.applier.resend(shard)

    def _on_line(self, shard: int, endpoint: str) -> None:
        line = self._workers[shard]
        line.heard()
        if line.is_gone:
            # If its worker has not ended it takes another one.
            self._forget_line(shard)
            self._to_open[shard] = endpoint

    def _forget_line(self, shard: int) -> None:
        # Held until the end: its descriptor is closed with it.
        line = self._workers.pop(shard, None)
        if line is not None:
            self.selector.remove_bell(line.fileno())

    def _tell_hub(self) -> None:
        """Channels go the way of the data: this instance's hub joins that of its primary, or of its peers."""
        endpoint, generation = self._hub
        upstreams = sorted(self.relay.links)
        wanted = (generation, upstreams)
        if not endpoint or wanted == self._told_hub or (self._told_hub is None and not upstreams):
            return
        self._told_hub = wanted
        if self._hub_connection is not None:
            self._hub_connection.close()
        hub = self._hub_connection = Connection(
            self._network, endpoint, lambda message: self._log.info("channels joined", upstream=upstreams, answer=str(read_reply(message))[:200])
        )
        hub.open()
        hub.call("upstream", {"endpoints": upstreams[:CHANNEL_UPSTREAMS_MAX]})

    def _on_worker(self, shard: int, message: list[bytes]) -> None:
        try:
            self.relay.applier.answer(shard, message)
        except ApplyFailed as failure:
            self._log.error("records cannot be applied", shard=failure.shard, reason=failure.reason)
            self.relay.applier.forget()
            for link in self.relay.links.values():
                link.fail(f"shard {failure.shard} cannot apply records: {failure.reason}")

    def _on_upstream_request(self, call: str, arguments: dict[str, Any], answer: Any) -> None:
        """An upstream asks something of this replica, over the link's own connection."""
        if call == "stopping" and self.steering is not None:
            for link in self.relay.links.values():
                link.fail(f"the relay of {link.address} is stopping")
        elif call == "libraries_changed":
            self.relay.libraries.ask_soon()
        elif call == "promote" and self.steering is None:

            def promoted(error: Exception | None) -> None:
                if error is None:
                    answer("promoted", {"replica": self.relay.identity.replica_id, "epoch": self.relay.identity.epoch})

            def promote() -> None:
                # The primary asks again.
                with contextlib.suppress(LimitExceeded):
                    self.relay.roles.promote(promoted, int(arguments["epoch"]))

            self.relay.libraries.catch_up(self.relay.links.values(), arguments.get("libraries"), promote)

    def _on_bell(self) -> None:
        self._bell.silence()
        self.relay.publisher.ring()

    def _on_peer(self, message: list[bytes]) -> None:
        if len(message) != 2:
            return self._on_call(self._peers, message)
        try:
            if self._operators is not None:
                self._operators.check(self._peers.key, "acknowledge")
            for waiter in self._acks.take_waiters(self.relay.acknowledged(message[:1], message[1], time.monotonic())):
                self._ringer.ring(self._bell_of(waiter))
        except ResponseError as error:
            self._reply(self._peers, seal([message[0], *control.reply(error, 0)]))

    def _on_call(self, socket: Any, message: list[bytes]) -> None:
        # The other relays' calls come sealed, those of operators' tools do not.
        is_sealed = socket is self._peers and len(message) == 4
        inner = unseal(message) if is_sealed else message
        if inner is None or len(inner) < 3:
            self._log.debug("a corrupt call was dropped")
            return
        self._carry_out(socket, inner, seal if is_sealed else list)

    def _carry_out(self, socket: Any, message: list[bytes], finished: Callable[[list[bytes]], list[bytes]]) -> None:
        route, request_id = message[:-2], 0

        def reply(result: Any) -> None:
            if isinstance(result, dict) and isinstance(result.get("records"), memoryview):
                records = result.pop("records")
                return self._attach(socket, route, records, finished(control.reply(result, request_id)))
            self._reply(socket, finished([*route, *control.reply(result, request_id)]))

        try:
            header = frames.unpack_header(message[-2])
        except ProtocolError as error:
            return reply(ResponseError("PROTOCOL", str(error)))
        request_id = header.request_id
        try:
            if not header.flags & frames.CONTROL:
                raise ProtocolError("a relay answers control calls only")
            call, arguments = codec.decode_control(message[-1])
            if self._operators is not None and socket is self._peers and call not in READING_CALLS:
                self._operators.check(socket.key, call)
            result = self._calls.carry_out(call, arguments, route, reply, trusted=socket is self._admin)
        except _engine.Busy as error:
            # Nothing was done: whoever asks again is answered.
            return reply(ResponseError("BUSY", str(error)))
        except (ShmcacheError, _engine.EngineError) as error:
            return reply(error)
        except (KeyError, TypeError, ValueError, IndexError, OverflowError, AttributeError) as error:
            return reply(ResponseError("PROTOCOL", f"malformed arguments of the call: {error!r}"))
        if result is not None:
            reply(result)


def named_host(endpoints: tuple[str, ...]) -> str:
    """The first tcp address that others can use as it stands."""
    tcp = [endpoint for endpoint in endpoints if endpoint.startswith("tcp://")]
    return next((endpoint for endpoint in tcp if not endpoint.startswith(("tcp://0.0.0.0:", "tcp://[::]:"))), "")


@process_main("relay", RelaySettings)
def main(settings: RelaySettings, stop: StopFlag, log: Any) -> int:
    """Relay until SIGTERM; returns the exit code."""
    keep_memory(_KEPT_BYTES, _MAPPED_BYTES)
    share_memory_among_threads()
    process = RelayProcess(settings, log)
    try:
        endpoints = process.bind()
        relay = process.start(stop)
    except (zmq.ZMQError, ShmcacheError, _engine.EngineError, OSError) as error:
        return start_failed(settings, f"relay: {error}")
    if relay is not None:
        def refuse(reason: str) -> None:
            report(settings, error=f"replica_of: {reason}")
            stop.set = True

        relay.begin(endpoints, lambda lacks: report(settings, ready=True, endpoints=list(endpoints), lacks_data=lacks), refuse)
        process.run(stop)
    process.close()
    return exit_codes.STOPPED
