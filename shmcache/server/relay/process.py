"""The relay process: it turns messages into events for `shmcache.replication.relay`, and executes the effects.

    admin    ROUTER at ipc://   operators on this host: status and changes of role
    peers    ROUTER at tcp://   other instances: greetings, gaps, copies, acknowledgements
    log      XPUB at tcp://     the published logs
    workers  line per shard     records to apply, roles
    bell     rung by workers after a write while the relay sleeps
"""

import time
from collections import deque
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, assert_never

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
    PUBLISH_QUEUE_FRAMES,
    QUESTIONS_MAX,
    RELAY_CALL_BYTES_MAX,
    RELAY_DRAIN_S_MAX,
    RELAY_POLL_MS,
    REPLICAS_STOP_S_MAX,
    REPLICAS_STOP_SILENCE_MS_MAX,
    SUBSCRIPTION_BYTES_MAX,
)
from ...persistence.files import OS_FILES
from ...persistence.lifecycle import markers
from ...protocol.connections.doorbell import Doorbell, Ringer
from ...protocol.connections.security import Security
from ...protocol.shm.cluster import ClusterRegion, known_nodes
from ...protocol.shm.directory import Directory
from ...protocol.shm.replication import ReplicationRegion
from ...protocol.shm.streams import stream_threads
from ...protocol.wire import codec, control, frames
from ...protocol.wire.control import read_reply, seal, unseal
from ...protocol.wire.membership import RelayReport
from ...replication import effects, events
from ...replication.acks import Follower
from ...replication.context import Context
from ...replication.messages import Message, encode, prepare_role_changes
from ...replication.node import Node
from ...replication.relay import Relay
from ...replication.shipping import OwnLogs
from ..common import exit_codes
from ..common.ack_waiters import doorbell_name
from ..common.function_libraries import LibrariesFile, Watched
from ..common.malloc import keep_memory, share_memory_among_threads
from ..common.network.callers import KeyedSocket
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
from .link_sockets import LinkSockets
from .move_disk import Disk
from .questions import Question
from .threads import LOG_AFFINITY, Threads

_KEPT_BYTES: Final = 64 << 20
_MAPPED_BYTES: Final = 8 << 20
"""Above the size of frames and slices."""
_MORE_NOW: Final = int(zmq.SNDMORE | zmq.NOBLOCK)
_WRITTEN: Final = events.Written()


class RelayProcess:
    """The sockets of one relay, and its loop."""

    def __init__(self, settings: RelaySettings, stop: StopFlag, log: Any) -> None:
        self._settings, self._stop, self._log = settings, stop, log
        self._directory = Directory.open(settings.instance)
        self.selector = Selector()
        self._threads = Threads(self.selector, stream_threads(len(self._directory.snapshot().shards) or 1))
        self._disk_thread = Threads(self.selector, 1)
        self.context = zmq.Context(io_threads=self._threads.io_threads)
        self.security = Security(**settings.security, log=log, nodes=lambda: known_nodes(settings.instance))
        self._network = Network(self.context, self.selector, self.security)
        self._admin, self._peers = self._router(), self._router(KeyedSocket)
        self._operators: Operators | None = None
        self._cluster = ClusterRegion.open(settings.instance) if settings.in_cluster else None
        if settings.operator_keys:
            self._operators = Operators(settings.operator_keys, self.security, self._cluster, log)
        keep_alive(self._peers)
        # ZeroMQ keeps the slices for a replica that reads nothing, until their connection ends.
        self._peers.tcp_maxrt = int(COPY_PRESSED_IDLE_S_MAX * 1000)
        self._peers.router_handover = 1
        self._peers.affinity = self._threads.slice_affinity
        # Only a subscription tells a connection's key.
        self._log_socket: Any = self.context.socket(zmq.XPUB, KeyedSocket)
        self._log_socket.set(zmq.XPUB_VERBOSE, 1)
        limit_router(self._log_socket, SUBSCRIPTION_BYTES_MAX)
        keep_alive(self._log_socket)
        self._log_socket.affinity = LOG_AFFINITY
        self._log_socket.sndhwm = PUBLISH_QUEUE_FRAMES
        self._connections = ConnectionCounter(self._peers), ConnectionCounter(self._log_socket)
        self._unfinished = [
            Unfinished(polling(self._peers), self._connections[0], RELAY_CALL_BYTES_MAX, log),
            Unfinished(polling(self._log_socket), self._connections[1], SUBSCRIPTION_BYTES_MAX, log),
        ]
        self._workers: dict[int, WorkerLine] = {}
        self._to_open: dict[int, str] = {}
        """Endpoints of workers that have no line yet."""
        self.questions: list[Question] = []
        self._generations: dict[int, int | None] = {}
        self._links: dict[effects.Peer, LinkSockets] = {}
        self._effects: deque[effects.Effect] = deque()
        self._look_at = 0.0
        self._ringer = Ringer()
        self._bell = Doorbell(bell_path(settings.folder, settings.instance, "relay"), settings.gid)
        self._version, self._is_stopping, self._is_absent = (-1, False), False, False
        self._leaves_early = False
        self._hub: tuple[str, int] = ("", 0)
        self._hub_connection: Connection | None = None
        self._told_hub: Any = None

    def _router(self, kind: type[KeyedSocket] | None = None) -> Any:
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
        address = address if int(port) else f"{host}:*"
        self._peers.secure(self.security, address, self._connections[0])
        self._log_socket.secure(self.security, following, self._connections[1], self._operators and self._operators.keeps)
        return listen(self._peers, address, -1), listen(self._log_socket, following, -1)

    def start(self, endpoints: tuple[str, str]) -> bool:
        """Wait for the workers, then map their regions and take up the role. False if a stop was asked for meanwhile."""
        if self._cluster is None:
            prepare_role_changes()
        # No deadline: a restore from disk can take an hour, and the supervisor ends a start that fails.
        while not self._stop.set:
            snapshot = self._directory.snapshot()
            if snapshot.router_endpoints and all(r.state == "serving" and r.endpoints for r in snapshot.shards):
                break
            time.sleep(0.01)
        else:
            return False
        settings = replace(self._settings, announce=self._settings.announce or named_host(snapshot.router_endpoints))
        region = ReplicationRegion.take(settings.instance, len(snapshot.shards), gid=settings.gid)
        folder, name = settings.folder, settings.instance
        self._bell_of = cache(lambda waiter: str(bell_path(folder, name, doorbell_name(waiter))))
        libraries = Watched(LibrariesFile(folder, name, settings.gid))
        context = Context(self._log)
        context.unix_lead_s = time.time() - time.monotonic()
        node = Node(context, settings, region, OwnLogs(snapshot, self._cluster), libraries)
        self.relay = Relay(node, Disk(name, ipc_endpoint(Path(folder), name, "keeper"), settings.data_dir, settings.data_key_file))
        self._calls = RelayCalls(self.relay, self._log)
        self.selector.add(self._admin, partial(self._on_call, self._admin))
        self.selector.add(self._peers, self._on_peer, self._unfinished[0].heard)
        self.selector.add(self._log_socket, lambda _subscription: None, self._unfinished[1].heard)
        self.selector.add_bell(self._bell.fileno(), self._on_bell)
        self.security.watch(self.selector.add_bell)
        self._step(events.Started(*endpoints))
        self._look_around(time.monotonic())
        self._step(events.Tick(time.time()))
        return True

    # --- the loop -----------------------------------------------------------------------------------
    def run(self) -> None:
        """Serve until the stop flag is set."""
        self.selector.wake_on_signals()
        while not self._stop.set:
            self._turn()
        outlives_workers = self._settings.outlives_workers and self._directory.snapshot().state == "stopping"
        # The replicas of a node that has just handed over still count as online, but follow its successor.
        pauses_writes = not outlives_workers if self._cluster is None else self.relay.node.state.is_primary
        self._step(events.Restarting(is_absent=True, pauses_writes=pauses_writes))
        while not self.relay.restarts.is_drained:
            self._turn()
        self._step(events.Stopping(is_drained=False))
        if self._cluster is not None:
            self._drain()
        elif outlives_workers:
            self._await_replicas()
            # For the next start. Earlier, it would have delayed the commands that the gateways still had.
            self._step(events.Restarting(is_absent=True, pauses_writes=True))

    def _turn(self) -> None:
        due_at = min(self.relay.due_at, self._look_at) if self.questions or self._to_open else self.relay.due_at
        self.selector.run(max(0, due_at - time.monotonic()) * 1000)
        if (now := time.monotonic()) >= self._look_at:
            self._look_around(now)
        if now >= self.relay.due_at:
            self._step(events.Tick(time.time(), self._cluster.lease_age_us() if self._cluster else 0))
            for sockets in self._links.values():
                sockets.look()

    def _await_replicas(self) -> None:
        """Serve the connected replicas until the workers have ended, and the replicas have all their writes."""
        began = time.monotonic()
        self.selector.remove(self._admin)
        while True:
            # Before the ends of the logs are read.
            may_write = any(record.owner_pid for record in self._directory.snapshot().shards)
            awaited = [one.name for one in self._connected(began) if may_write or not self.relay.followers.has_everything(one)]
            if not awaited:
                return
            if time.monotonic() > began + REPLICAS_STOP_S_MAX:
                self._log.warning("stopping before replicas have all writes", replicas=awaited)
                return
            until = time.monotonic() + RELAY_POLL_MS / 1000
            while (now := time.monotonic()) < until:
                self.selector.run(max(0, min(until, self.relay.due_at) - now) * 1000)
                self._step(events.Tick(time.time()))

    def _connected(self, now: float) -> list[Follower]:
        """The replicas that a graceful stop may wait for."""
        recent = (one for one in self.relay.node.acks.followers.values() if one.is_connected(now, REPLICAS_STOP_SILENCE_MS_MAX))
        return [one for one in recent if self._has_connection(one.route)]

    def _has_connection(self, route: list[bytes]) -> bool:
        """True of a paused replica, false of a dead one. ZeroMQ tells only a sender; replicas ignore an unknown notice."""
        self._peers.router_mandatory = 1
        try:
            send_now(self._peers, seal([*route, *control.request("probe", {})]))
        except zmq.ZMQError as error:
            return error.errno == zmq.EAGAIN
        finally:
            self._peers.router_mandatory = 0
            self.selector.used(self._peers)
        return True

    def _drain(self) -> None:
        """With exact positions, a node needs no full sync if the primary changes while it is away."""
        until = time.monotonic() + RELAY_DRAIN_S_MAX
        for socket in (self._admin, self._peers):
            self.selector.remove(socket)
        while not self.relay.node.applier.idle and time.monotonic() < until:
            self.selector.run(RELAY_POLL_MS)
        self._step(events.Stopping(is_drained=True))

    def _look_around(self, now: float) -> None:
        """At what changes now and then in this instance."""
        self._look_at = now + LINK_LOOK_MS / 1000
        # Publishing may have consumed the signal of a subscription.
        self.selector.used(self._log_socket)
        for connections, unfinished in zip(self._connections, self._unfinished, strict=True):
            connections.update()
            unfinished.look()
        if (self._directory.version, self.relay.restarts.needs_workers) != self._version:
            self._follow_directory()
        if self._to_open:
            self._open_lines()
        for question in list(self.questions):
            question.tick(now)
        self._calls.transfers.tick(now)
        self._tell_hub()

    def close(self) -> None:
        """Stop listening."""
        self._threads.close()
        self._disk_thread.close()
        self.selector.close()
        for unfinished in self._unfinished:
            unfinished.close()
        self._bell.close()
        self._ringer.close()
        self.security.close()
        self.context.destroy(linger=200)
        remove_socket(self._settings.endpoint)

    # --- out ----------------------------------------------------------------------------------------
    def _step(self, event: events.Event) -> None:
        """An effect can cause an event at once. The effects of that one wait for their turn."""
        queue, is_nested = self._effects, bool(self._effects)
        queue.extend(self.relay.step(event, time.monotonic()))
        while queue and not is_nested:
            # The effects of a write come first, without the cost of `match`.
            effect = queue[0]
            if type(effect) is effects.Publish:
                # For a small frame, telling Python when ZeroMQ is done with it costs more than a copy.
                self._log_socket.send(effect.message, 0, len(effect.message) < COPIED_FRAME_BYTES_MAX)
            elif type(effect) is effects.ToWorker:
                # What a worker does not get the applier gives to the next one.
                if effect.shard in self._workers:
                    self._workers[effect.shard].send(effect.message)
            elif type(effect) is effects.Acknowledge:
                self._links[effect.peer].acknowledge(effect.data)
            elif type(effect) is effects.Wake:
                self._ringer.ring(self._bell_of(effect.waiter))
            else:
                self._execute(effect)
            queue.popleft()

    def _execute(self, effect: effects.ControlEffect) -> None:
        match effect:
            case effects.Answer(caller, result):
                if self._is_stopping and isinstance(result, RelayReport):
                    result = replace(result, is_stopping=True, connected=tuple(one.replica_id for one in self._connected(time.monotonic())))
                self._answer(caller, self._calls.on_wire(result))
            case effects.Connect(peer) | effects.Subscribe(peer) | effects.Disconnect(peer) | effects.Send(peer):
                sockets = self._links.pop(peer, None) or LinkSockets(self._network, self._threads, peer, self._step)
                if effect != effects.Disconnect(peer):
                    self._links[peer] = sockets
                sockets.execute(effect)
            case effects.Run(work, future):
                self._threads.offload(work, lambda result: self._step(events.Completed(future, result)))
            case effects.Store():
                effect.write(self.relay.node.region)
            case effects.Persist(data, future):
                work = partial(store_ancestry, self._settings.data_dir, data)
                self._disk_thread.offload(work, lambda result: self._step(events.Completed(future, result)))
            case effects.Ask():
                self._ask(effect)
            case effects.Notify(route, call):
                self._reply(self._peers, seal([*route, *control.request(call.CALL, encode(call))]))
            case effects.SaveLost():
                self._calls.save_lost(effect)
            case effects.Ready(lacks_data, ""):
                report(self._settings, ready=True, endpoints=list(self.relay.node.state.endpoints), lacks_data=lacks_data)
            case effects.Ready():
                report(self._settings, error=effect.error)
                self._stop.set = True
            case _:
                assert_never(effect)

    def _ask(self, ask: effects.Ask) -> None:
        if len(self.questions) >= QUESTIONS_MAX:
            error = LimitExceeded(f"{QUESTIONS_MAX} requests to other instances are outstanding (QUESTIONS_MAX)")
            return self._step(events.Completed(ask.future, error))

        def ended(result: Any) -> None:
            self.questions.remove(question)
            self._step(events.Completed(ask.future, result))

        question = Question(self._network, ask.address, ask.call, ended)
        self.questions.append(question)
        question.start()

    def _answer(self, caller: effects.Caller, result: Any) -> None:
        socket = self._admin if caller.is_local else self._peers
        if isinstance(result, ProtocolError | _engine.Busy):
            result = ResponseError("PROTOCOL" if isinstance(result, ProtocolError) else "BUSY", str(result))
        records = result.pop("records") if isinstance(result, dict) and isinstance(result.get("records"), memoryview) else None
        message = control.reply(result, caller.request_id)
        message = seal(message) if caller.has_checksum else message
        if records is None:
            return self._reply(socket, [*caller.route, *message])
        self._attach(socket, caller.route, records, message)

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
        self._version = self._directory.version, self.relay.restarts.needs_workers
        snapshot = self._directory.snapshot()
        states = {record.state for record in snapshot.shards}
        # A node's agent stops first and gives up the standby's role. After that, no write could be drained.
        if snapshot.state == "stopping" and not self._is_stopping:
            self._leaves_early = self._cluster is not None and not self.relay.node.state.is_primary
        is_leaving = self._stop.set or self._leaves_early
        self._is_absent = is_leaving or "draining" in states or (self._is_absent and states != {"serving"})
        self._step(events.Restarting(self._is_absent))
        if self.relay.restarts.needs_workers:
            shards = (replace(one, state="serving") if one.state == "draining" else one for one in snapshot.shards)
            snapshot = replace(snapshot, shards=tuple(shards))
        self._is_stopping = snapshot.state == "stopping"
        self._hub = (snapshot.hub_endpoints[0] if snapshot.hub_endpoints else "", snapshot.hub_generation)
        for shard, record in enumerate(snapshot.shards):
            generation = record.generation if record.state == "serving" and record.endpoints else None
            if generation != self._generations.get(shard):
                self._generations[shard] = generation
                self._forget_line(shard)
                self._to_open.pop(shard, None)
                if generation is not None:
                    self._to_open[shard] = record.endpoints[-1]
        self._step(events.WorkersChanged(snapshot))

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
            self._step(events.WorkerConnected(shard))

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
        upstreams = sorted(self.relay.roles.links)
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
        self._step(events.WorkerReplied(shard, message))

    def _on_bell(self) -> None:
        self._step(_WRITTEN)
        self._bell.silence()

    def _on_peer(self, message: list[bytes]) -> None:
        if self._peers.is_revoked:
            return None
        if len(message) != 2:
            return self._on_call(self._peers, message)
        try:
            if self._operators is not None:
                self._operators.check(self._peers.key, "acknowledge")
        except ResponseError as error:
            return self._answer(effects.Caller(message[:1], 0, has_checksum=True), error)
        self._step(events.Acknowledged(message[:1], message[1]))

    def _on_call(self, socket: Any, message: list[bytes]) -> None:
        # The other relays' calls have a checksum, those of operators' tools do not.
        has_checksum = socket is self._peers and len(message) == 4
        inner = unseal(message) if has_checksum else message
        if inner is None or len(inner) < 3:
            self._log.debug("a corrupt call was dropped")
            return
        caller = effects.Caller(inner[:-2], 0, socket is self._admin, has_checksum)
        try:
            header = frames.unpack_header(inner[-2])
            caller = caller._replace(request_id=header.request_id)
            if not header.flags & frames.CONTROL:
                raise ProtocolError("a relay answers control calls only")
            name, arguments = codec.decode_control(inner[-1])
            if self._operators is not None and not caller.is_local and name not in READING_CALLS:
                self._operators.check(socket.key, name)
            found = self._calls.read(name, arguments, is_local=caller.is_local)
        except (ShmcacheError, _engine.EngineError) as error:
            return self._answer(caller, error)
        if isinstance(found, Message):
            return self._step(events.Called(caller, found))
        self._answer(caller, found)


def store_ancestry(directory: str, data: bytes) -> OSError | None:
    try:
        markers.save_ancestry(OS_FILES, Path(directory), data)
    except OSError as error:
        return error
    return None


def named_host(endpoints: tuple[str, ...]) -> str:
    """The first tcp address that others can use as it stands."""
    tcp = [endpoint for endpoint in endpoints if endpoint.startswith("tcp://")]
    return next((endpoint for endpoint in tcp if not endpoint.startswith(("tcp://0.0.0.0:", "tcp://[::]:"))), "")


@process_main("relay", RelaySettings)
def main(settings: RelaySettings, stop: StopFlag, log: Any) -> int:
    """Relay until SIGTERM; returns the exit code."""
    keep_memory(_KEPT_BYTES, _MAPPED_BYTES)
    share_memory_among_threads()
    process = RelayProcess(settings, stop, log)
    try:
        is_started = process.start(process.bind())
    except (zmq.ZMQError, ShmcacheError, _engine.EngineError, OSError) as error:
        return start_failed(settings, f"relay: {error}")
    if is_started:
        process.run()
    process.close()
    return exit_codes.STOPPED
