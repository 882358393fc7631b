"""One gateway process: the port's I/O threads, and the clients, options and figures that Python keeps for them."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ..._engine import EngineError, Port, Retired
from ...client.pubsub.hub import hub_steps
from ...client.requests.local import read
from ...client.requests.options import RequestOptions
from ...client.requests.shards import command_steps
from ...client.routing.exchange import Patience
from ...client.routing.hub_route import HubRoute
from ...client.routing.routes import Attachment
from ...client.transport.loop import LoopChannels
from ...errors import CommandFailed, InstanceNotFound, ReadOnly, ShmcacheError, Unavailable
from ...limits import (
    RESP_DESCRIPTORS_KEPT,
    RESP_KEEPALIVE_S,
    RESP_TIMEOUT_S,
    RESP_TRACKED_KEYS_MAX,
    RESP_UNREAD_BYTES_MAX,
)
from ...protocol.commands import SlotMap
from ...protocol.connections.doorbell import Doorbell
from ...protocol.subcommands import full_name
from ...protocol.wire.needs import parse_ack
from ...protocol.wire.streams import stream_path
from ..common.ack_waiters import doorbell_name, first_waiter, port_threads
from ..common.gather import ShardTotals
from ..common.logs import say_unaccepted
from ..common.paths import bell_path, ipc_endpoint
from ..common.role import raise_descriptor_limit
from ..common.settings import GatewaySettings
from . import calls, leasing, monitoring, units, unsent
from .acl.guard import Guard
from .asking import GatewayAdministration, call_workers
from .attempts import Attempts
from .busy import Busy
from .clients import Clients, Welcome, hello_parts
from .connection import Connection, State, Totals
from .diagnostics.call_stats import COUNTERS, CallStats
from .diagnostics.slowlog import SlowLog
from .figures import Figures
from .pausing import Pause
from .permits import new_permits, remove_permits
from .replies import ERRORS, NotPrimary
from .rows import Row
from .tls import Certificates
from .topology import GatewayRoute, Topology
from .turns import SharedResults, Turns

if TYPE_CHECKING:
    from .failover.node import Node

_HOUSEKEEPING_S: Final = 1.0
_QUESTIONS: Final = {"call": calls.call, "check": calls.check, "hub": calls.reach_hub, "slot": calls.await_slot}


class Gateway:
    def __init__(self, settings: GatewaySettings, loop: asyncio.AbstractEventLoop, log: Any) -> None:
        self.settings, self.loop, self.log = settings, loop, log
        self.instance: str = settings.instance
        self.mode = "cluster" if settings.resp_cluster else "standalone"
        remove_permits(settings)
        self.node: Node | None = None
        """None outside a cluster."""
        if settings.in_cluster:
            from .failover import node

            self.node = node.Node(self)
        self.route = GatewayRoute(self.instance, False) if self.node is None else self.node.route
        self.write_options = units.ReplySize(settings.reply_bytes, "for_writes")
        """A write may be forwarded to a primary, which does not know this port's limit."""
        self.hub = HubRoute(self.route)
        self._channels = LoopChannels(speaks_for_many=True)
        self._tasks: set[asyncio.Task[None]] = set()
        self.roster = Clients(self)
        self.guard = Guard(settings, self.roster, log)
        self.certificates = Certificates(settings.tls, log) if settings.tls else None
        self.monitors: set[Connection] = set()
        self.blocked: dict[int, Callable[[bool], object]] = {}
        """How to wake the clients that wait in Python, by their ids; the argument asks for an error."""
        self.stopping: asyncio.Future[None] = loop.create_future()
        self.pause, self.busy = Pause(self), Busy(self)
        self._totals = ShardTotals()
        self.turns, self.infos = Turns(), SharedResults()
        self.clients_possible = max(1, raise_descriptor_limit() - RESP_DESCRIPTORS_KEPT)
        """With the descriptors that this process may have."""
        self.clients_max: int = settings.clients_max
        self.timeout_s: int = settings.timeout_s
        self.unsent_limits = unsent.AT_START
        self.keepalive_s = RESP_KEEPALIVE_S
        self.unread_bytes_max = RESP_UNREAD_BYTES_MAX
        self.tracked_keys_max: int = RESP_TRACKED_KEYS_MAX
        self.slots = SlotMap((), ())
        self.options: dict[str, str] = {}
        """Redis' options that mean nothing here but were set, to be read back."""
        self.is_unlimited = False
        """`maxmemory` was set to 0: there is a limit all the same, that of the start."""
        self.started = time.time()
        self.administration = GatewayAdministration(self)
        self.commands = self.connections = self.rejected = self.bytes_in = self.bytes_out = 0
        self.frames = self.frame_commands = 0
        self.waited_s = 0.0
        """For the workers' replies, all frames together."""
        self.unread = 0
        """Clients that were closed because they did not read."""
        self.errors = ERRORS
        self.base: dict[str, int] = {}
        """Counters of the workers at the last CONFIG RESETSTAT."""
        self.calls, self.figures, self.slowlog = CallStats(), Figures(self), SlowLog()
        self._configured: Any = None
        self._heard_ns = 0
        self._doorbells: list[Doorbell] = []
        self._permits = contextlib.ExitStack()
        self.topology = Topology(self)

    def start_port(self, shards: int) -> None:
        settings = self.settings
        threads = port_threads(settings.threads, shards, settings.processes)
        self.first_waiter = first_waiter(settings.number, threads)
        # Each thread has a channel to each worker. Python has another, and each write log.
        self.clients_possible = max(1, self.clients_possible - (threads + 2) * shards - 5 * threads)
        if self.clients_possible < self.clients_max:
            text = "the file descriptor limit (ulimit -n) allows fewer clients than --resp-clients"
            self.log.warning(text, clients=self.clients_possible, wanted=self.clients_max)
            self.clients_max = self.clients_possible
        names = [doorbell_name(self.first_waiter + thread) for thread in range(threads)]
        self._doorbells = [Doorbell(bell_path(settings.folder, self.instance, name), settings.gid) for name in names]
        hub = stream_path(ipc_endpoint(Path(settings.folder), self.instance, "channels"))
        doorbells = [(name, bell.fileno()) for name, bell in zip(names, self._doorbells, strict=True)]
        permits = self._permits.enter_context(new_permits(settings, self.log))
        self.port = Port(settings.number, doorbells, hub, permits)
        if parse_ack(settings.ack):
            self.port.expect_acks()
        self.loop.add_reader(self.port.fileno(), self.hear)
        self.figures.look()
        self.refresh()
        if self.node is not None:
            self.node.start()

    # --- the instance -------------------------------------------------------------------------------
    def attachment(self, *, regions_gone: bool = False) -> Attachment | None:
        """The mapping as it is now; None while the instance is not there."""
        try:
            attachment = self.route.attach(regions_gone=regions_gone)
        except (InstanceNotFound, Unavailable):
            return None
        self.slots = self.route.write_slots
        return attachment

    def keep_up(self) -> None:
        """Act on changes of users, role and directory."""
        self.guard.keep_up()
        if self.node is not None:
            self.node.look()
        self.refresh()

    def refresh(self) -> None:
        """Tell the port of any change that concerns all connections."""
        checks_all = bool(self.monitors) or self.pause.is_on or self.slowlog.threshold_us == 0 or self.busy.is_on
        checks_all |= self.node is not None and self.node.checks_all
        self.attachment()
        self.route.look_at_link()
        checks_all |= self.route.refuses_stale
        most = self.settings.output_bytes
        normal, pubsub = self.unsent_limits["normal"], self.unsent_limits["pubsub"]
        # Other clients are not closed for `--resp-output`: their commands wait.
        output: list[tuple[int, int, int]] = [normal, pubsub._replace(hard_bytes=min(pubsub.hard_bytes or most, most))]
        sizes = self.unread_bytes_max, self.timeout_s, self.slowlog.threshold_us, self.tracked_keys_max
        redirects = self.node.redirector.redirects if self.node and self.node.redirector else None
        tls = self.certificates.context if self.certificates else None
        is_replica = self.route.replica_age() is not None
        hellos = hello_parts(self.mode, is_replica=is_replica)
        welcome = Welcome(self.guard.first_logins(), self.guard.is_protected, self.clients_max, tls, hellos)
        self.roster.keep_alive(self.keepalive_s)
        options = checks_all, bool(self.monitors), self.node is not None, output, *sizes, redirects, welcome
        if options != self._configured:
            self._configured = options
            self.port.configure(*options)
        self.topology.publish()
        # The port's HELLO must have the role of the guards that were just published.
        if is_replica != (self.route.replica_age() is not None):
            self.refresh()

    async def run(self, steps: Any) -> Any:
        """Drive an exchange of the client package."""
        return await self._channels.run(steps)

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[None]:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def ask(self, *args: Any, attempts: Attempts | None = None, options: RequestOptions | None = None) -> Any:
        """The result of one command to the shards. It waits for an instance that restarts. Raises ShmcacheError."""
        return await self.run(command_steps(self.route, args, attempts or Attempts.of(self), options or self.write_options))

    async def run_script(self, args: list[Any], attempts: Attempts | None = None) -> Any:
        """The same for a command that may be a script: other clients are told if it takes long."""
        with self.busy.watching():
            return await self.ask(*args, attempts=attempts)

    def read(self, args: list[Any]) -> Any:
        """The result of a command from shared memory; None if the workers must be asked. Raises ShmcacheError."""
        begun, attachment = time.perf_counter_ns(), self.attachment()
        try:
            result = None if attachment is None or self.route.reads_at_primary([args]) else read(attachment, args)
        except EngineError as error:
            self.attachment(regions_gone=isinstance(error, Retired))
            return None
        if result is not None:
            self.calls.note(args[0], time.perf_counter_ns() - begun, failed=False)
        return result

    def has_databases(self) -> bool:
        """Whether others than 0 may have keys."""
        attachment = self.attachment()
        return attachment is None or attachment.reader.has_databases

    async def ask_hub(self, request: Any) -> list[Any]:
        """Results of one request to the hub. Raises ShmcacheError."""
        return list(await self.run(hub_steps(self.hub, request, Patience.after(RESP_TIMEOUT_S))))

    async def shard_stats(self) -> list[dict[str, Any]]:
        """Parts to be added up, with the names of the control call `stats`. Raises ShmcacheError."""
        attachment = self.attachment()
        total = attachment and self._totals.read(attachment.snapshot, attachment.reader)
        return [total] if total else await call_workers(self, "stats")

    async def totals(self) -> dict[str, int]:
        """Counters of all workers, added up."""
        shards = await self.shard_stats()
        return {name: sum(shard.get(name, 0) for shard in shards) for name in COUNTERS}

    # --- clients ------------------------------------------------------------------------------------
    @property
    def clients(self) -> dict[int, Connection]:
        """All of them, by id."""
        return self.roster.all()

    def states(self, ids: Iterable[int] | None = None) -> dict[int, State]:
        """Of these clients, or of all, as far as the port still has them."""
        rows = self.port.states(list(self.clients if ids is None else ids))
        return {first[0]: State(*first, *second) for first, second in rows}

    def client_totals(self) -> Totals:
        return Totals._make(self.port.totals())

    def count(self) -> None:
        """Add what the port has done to the counters."""
        for totals, waited_s, errors, called in self.port.take_counts():
            commands, received, sent, frames, frame_commands, connections, rejected = totals
            self.connections += connections
            self.rejected += rejected
            self.commands += commands
            self.bytes_in += received
            self.bytes_out += sent
            self.frames += frames
            self.frame_commands += frame_commands
            self.waited_s += waited_s
            self.calls.add(called)
            for code, count in errors.items():
                self.errors.note(code, count)

    @property
    def blocked_clients(self) -> int:
        return self.client_totals().blocked + len(self.blocked) + self.pause.held_clients

    def unblock(self, client: Connection, with_error: bool) -> int:
        """End the wait of a client that is in a blocking command. Returns how many there were."""
        if (wake := self.blocked.pop(client.id, None)) is None:
            return int(self.port.unpark(client.id, with_error))
        wake(with_error)
        return 1

    def refuses(self, row: Row, args: list[Any], error: ShmcacheError) -> ShmcacheError:
        """Count a command that is answered by an error without being executed."""
        self.calls.reject(full_name(row.name, args))
        return error

    async def redirected(self, client: Connection, result: Any, commands: Iterable[tuple[Row, Sequence[Any]]]) -> Any:
        """The result of these commands as the client gets it: see `Node.redirect`."""
        if self.node is None or self.node.redirector is None or not isinstance(result, NotPrimary | ReadOnly):
            return result
        return await self.node.redirect(client, result, commands)

    async def serve(self, client: Connection, slot: int | None, attempt: Callable[[], Awaitable[Any]]) -> Any:
        """The result or the error of `attempt`, which is repeated through a slot move: see `Cutovers.serve`."""

        async def outcome() -> Any:
            try:
                return await attempt()
            except ShmcacheError as error:
                return error

        cutovers = self.node.cutovers if self.node else None
        return await (outcome() if cutovers is None else cutovers.serve(client, slot, outcome))

    # --- the port's events --------------------------------------------------------------------------
    def hear(self) -> None:
        events = self.port.take_events()
        self._heard_ns = time.monotonic_ns()
        for name, *fields in events:
            try:
                self._take_event(name, fields)
            except Exception:  # other connections wait for the later events
                self.log.exception("an event of the port failed", kind=name)

    def _take_event(self, name: str, fields: list[Any]) -> None:
        if name == "stale":
            self.keep_up()
            self.topology.connect()
        elif name == "accepted":
            self.keep_up()
            self.port.admit(fields[0])
        elif name == "unaccepted":
            say_unaccepted(fields[0])
        elif name == "closed":
            self._take_end(*fields)
        elif name == "late":
            self.busy.note_late_frames()
        elif name == "called":
            monitoring.show(self, fields[0], "lua", fields[1])
        elif name == "slow":
            took_s, ago_s, number, senders = fields
            whose = [(count, *self.roster.sender(id_, peer)) for count, id_, peer in senders]
            self.slowlog.note_message(took_s, number, whose, ago_s)
        elif (client := self.roster.get(fields[0])) is None:
            return
        elif name == "hung_up":
            client.has_hung_up = True
            # It must not be served an element, and may send a held write again on another connection.
            if client.id in self.blocked or (self.node is not None and self.node.is_holding(client)):
                self._forget(client)
                client.abort()
        else:
            client.asked_ns = self._heard_ns
            client.task = self.start(self._answer(client, name, fields[1:]))

    async def _answer(self, client: Connection, name: str, fields: list[Any]) -> None:
        began_at = time.monotonic()
        try:
            if name == "units":
                outcomes = await units.execute(client, fields[0])
                client.note_late_writes(began_at)
                return self.port.finish(client.id, outcomes)
            client.database, args, client.queued, client.is_in_exec, client.slot = fields
            answer = await _QUESTIONS[name](client, args)
            client.note_late_writes(began_at)
            self.port.answer(client.id, answer)
        except Exception:
            self.log.exception("a command failed", client=client.peer)
            reply = client.encode(CommandFailed("ERR", "internal error; see the server's log"))
            if name == "units":
                return self.port.finish(client.id, [(False, reply)] * len(fields[0]))
            self.port.answer(client.id, reply)

    def _take_end(self, id_: int, complaint: str, is_unread: bool, peer: tuple[str, int] | None) -> None:
        if complaint:
            self.unread += is_unread
            self.log.warning(f"client closed: {complaint}", client=self.roster.sender(id_, peer)[0])
        if (client := self.roster.known.get(id_)) is not None:
            self._forget(client)

    def _forget(self, client: Connection) -> None:
        del self.roster.known[client.id]
        client.is_closing = client.is_closed = True
        if client.task is not None:
            client.task.cancel()
        leasing.leave_all(client)
        if self.node is not None:
            self.node.forget(client)
        if client in self.monitors:
            self.monitors.discard(client)
            self.refresh()

    async def housekeeping(self) -> None:
        """Once a second: figures, users, channels, Sentinel's replicas, certificates."""
        while True:
            await asyncio.sleep(_HOUSEKEEPING_S)
            self.figures.look()
            self.infos.clear()
            self.topology.check_disk_path()
            # Clients that only listen or wait bring no packet to notice a change by.
            self.keep_up()
            self.topology.connect()
            if self.node is not None and self.node.redirector is None:
                self.node.sentinel.watch_replicas(self.node.standing)
            self.review_certificates()

    def review_certificates(self, *, always: bool = False) -> None:
        if self.certificates is not None:
            self.certificates.review(always=always)
            # A signal may come before the port has started.
            if self._configured is not None:
                self.refresh()

    def close(self) -> None:
        self.loop.remove_reader(self.port.fileno())
        self.port.stop()
        self.roster.close()
        self._permits.close()
        for task in self._tasks:
            task.cancel()
        if self.node is not None:
            self.node.close()
        for doorbell in self._doorbells:
            doorbell.close()
        self.figures.close()
        self._channels.close()
        self.guard.close()
        self.route.detach()
