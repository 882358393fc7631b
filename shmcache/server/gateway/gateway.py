"""What the connections of one gateway process share: the map of the instance, the lanes to its shards, clients, figures."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ..._engine import Packer
from ...client.exchange import Patience
from ...client.hub import HubRoute, hub_steps
from ...client.routes import Attachment, LocalRoute
from ...client.session import command_steps
from ...errors import InstanceNotFound, ShmcacheError, Unavailable
from ...limits import (
    RESP_DESCRIPTORS_KEPT,
    RESP_KEEPALIVE_S,
    RESP_TIMEOUT_S,
    RESP_TURN_S,
    RESP_UNREAD_BYTES_MAX,
)
from ...protocol.commands import SlotMap
from ...protocol.scripts import RUN_SCRIPTS
from ...protocol.subcommands import full_name
from ..common.logs import say_unaccepted
from ..common.role import raise_descriptor_limit
from ..common.settings import GatewaySettings
from . import busy, monitoring, pausing, unsent, watching
from .acl.guard import Guard
from .blocking import Waiters
from .call_stats import CallStats
from .changes import Changes
from .demotion import Demotion
from .fast_path import FastPaths
from .feed import Feed
from .figures import Figures
from .lanes import Lanes
from .packed import packer_for
from .replies import ERRORS
from .rows import Row
from .slowlog import SlowLog
from .tls import Certificates

if TYPE_CHECKING:
    from .connection import Connection
    from .failover.node import Node

_HOUSEKEEPING_S: Final = 1.0


class Gateway:
    """One process of the RESP port."""

    def __init__(self, settings: GatewaySettings, loop: asyncio.AbstractEventLoop, log: Any) -> None:
        self.settings, self.loop, self.log = settings, loop, log
        self.instance: str = settings.instance
        self.node: Node | None = None
        """None outside a cluster."""
        if settings.in_cluster:
            from .failover import node

            self.node = node.Node(self)
        self.route = LocalRoute(self.instance, False) if self.node is None else self.node.route
        self.hub = HubRoute(self.route)
        self.lanes = Lanes(self.route, loop, self._delivered, self._abandon_waiting, log)
        self.publishing = Lanes(self.hub, loop, self._delivered, self._abandon_waiting, log)
        """Messages of many clients go to the hub together, too."""
        self.feed = Feed(self)
        self.clients: dict[int, Connection] = {}
        self.guard = Guard(settings, self.clients, log)
        self.certificates = Certificates(settings.tls, log) if settings.tls else None
        self.touched: set[Connection] = set()
        self.monitors: set[Connection] = set()
        self.is_careful = False
        self._paused_until = 0.0
        self.clients_possible = max(1, raise_descriptor_limit() - RESP_DESCRIPTORS_KEPT)
        """With the descriptors that this process may have."""
        self.clients_max: int = min(settings.clients_max, self.clients_possible)
        if self.clients_max < settings.clients_max:
            log.warning(
                "the file descriptor limit (ulimit -n) allows fewer clients than --resp-clients", clients=self.clients_max, wanted=settings.clients_max
            )
        self.fast_paths = FastPaths(self)
        self.timeout_s: int = settings.timeout_s
        self.output_bytes_max: int = settings.output_bytes
        self.limit_unsent(unsent.AT_START)
        self.keepalive_s = RESP_KEEPALIVE_S
        self.unread_bytes_max = RESP_UNREAD_BYTES_MAX
        self.slots = SlotMap((), ())
        self._lately: Attachment | None = None
        self._looked_at = -1.0
        self.packer: Packer | None = None
        """Packs requests by `slots`."""
        self.options: dict[str, str] = {}
        """Redis' options that mean nothing here but were set, to be read back."""
        self.started = time.time()
        self.commands = self.connections = self.rejected = self.bytes_in = self.bytes_out = 0
        self.unread = 0
        """Clients that were closed because they did not read."""
        self.errors = ERRORS
        self.calls = CallStats()
        self.figures = Figures(self)
        self.slowlog = SlowLog()
        self.lanes.slow = self.slowlog.note_message
        self.lanes.busy_s, self.lanes.busy_changed = busy.THRESHOLD_MS / 1000, self.refresh
        self.lanes.others_wait_since = self.fast_paths.waits_since
        self.lanes.has_script_since = partial(busy.has_script_since, self)
        self.note_slower_than(self.slowlog.threshold_us)
        self.figures.look()
        self._turn_ends = 0.0
        self._later: deque[Callable[[], None]] = deque()
        self._next_id = (settings.number << 48) + 1
        self._paused_all = False
        self.held_clients = 0
        """Clients with a command that waits for the end of a pause."""
        self.readers: set[tuple[str, bytes]] = set()
        """What a pause of writes lets pass (`pausing.may_write`)."""
        self._released: asyncio.Future[None] | None = None
        self.is_unlimited = False
        """`maxmemory` was set to 0: there is a limit all the same, that of the start."""
        self.base: dict[str, int] = {}
        """Counters of the workers at the last CONFIG RESETSTAT."""
        self.blocked: dict[int, Any] = {}
        """Clients that wait for a key, by their ids, and how to wake them."""
        self.changes = Changes(self)
        self.waiters = Waiters(self)
        self.demotion = Demotion(self)
        self.lanes.settle = self.settle
        self.lanes.reroute = None if self.node is None else self.node.reroute
        self.tracking: Any = None
        """Who is told of keys that are changed (`tracking.Table`)."""

    # --- the map ------------------------------------------------------------------------------------
    def attachment(self, *, regions_gone: bool = False) -> Attachment | None:
        """The mapping as it is now; None while the instance is not there."""
        route = self.route
        attachment = route.attachment
        if regions_gone or attachment is None or attachment.directory.version != attachment.version:
            try:
                attachment = route.attach(regions_gone=regions_gone)
            except (InstanceNotFound, Unavailable):
                return None
        slots = route.write_slots
        if slots is not self.slots:
            self.slots, self.packer = slots, packer_for(slots)
            self.refresh()
        return attachment

    def attachment_lately(self, now: float) -> Attachment | None:
        """The mapping as it was in this millisecond of the loop's clock: a worker tells if it is not the one that is meant, and so does a reader."""
        if now != self._looked_at:
            self._looked_at = now
            self._lately = self.attachment()
        return self._lately

    @property
    def is_late(self) -> bool:
        """Whether those who have much to do have had their time in this turn of the loop: each may finish its step, then it is the others' turn."""
        now = time.monotonic()
        if not self._turn_ends:
            self._turn_ends = now + RESP_TURN_S
            self.loop.call_soon(self._end_turn)
        return now >= self._turn_ends

    def _end_turn(self) -> None:
        self._turn_ends = 0.0

    def in_turn(self, step: Callable[[], None]) -> None:
        """Take a step that costs some time: now, or behind others in a later turn of the loop, if thousands of clients want the same at once."""
        if self._later or self.is_late:
            if not self._later:
                self.loop.call_soon(self._go_on)
            self._later.append(step)
        else:
            step()

    def _go_on(self) -> None:
        while self._later:
            self._later.popleft()()
            if self._later and self.is_late:
                self.loop.call_soon(self._go_on)
                return

    def command_steps(self, args: Any) -> Coroutine[Any, Any, Any]:
        """One command as a client of its own would ask it, also while the instance is not there."""
        steps = command_steps(self.route, args, Patience.after(RESP_TIMEOUT_S), by_shard=True)
        return self.lanes.run_script(steps) if args[0] in RUN_SCRIPTS else self.lanes.run(steps)

    def has_databases(self) -> bool:
        """Whether others than 0 may have keys."""
        attachment = self.attachment()
        return attachment is None or attachment.reader.has_databases

    async def ask(self, *args: Any) -> Any:
        """The result of one command to the shards. Raises ShmcacheError."""
        found = await self.command_steps(args)
        await self.settled()
        return found

    async def settled(self) -> None:
        """Return when `settle` is done."""
        if (served := self.settle()) is not None:
            await asyncio.shield(served)

    def settle(self) -> asyncio.Future[None] | None:
        """Something may have been written, and nobody was told so far. Those who track it hear of it now; the future is done when those who waited for it have it."""
        if not self.changes.is_needed:
            return None
        self.changes.drain()
        return self.waiters.served()

    def is_full(self) -> bool:
        """Whether all shards are over their memory limits, and have nothing to evict."""
        attachment = self.attachment_lately(self.loop.time())
        return attachment is not None and attachment.reader.is_full

    async def ask_hub(self, request: Any) -> list[Any]:
        """Results of one request to the hub. Raises ShmcacheError."""
        found: list[Any] = await self.lanes.run(hub_steps(self.hub, request, Patience.after(RESP_TIMEOUT_S)))
        return found

    def _delivered(self) -> None:
        while self.touched:
            self.touched.pop().deliver()
        self.tracking.tell_answered()

    def _abandon_waiting(self) -> None:
        """Some replies will not come: which, is not known. Those who wait for any find their connection closed, and may begin anew."""
        for client in list(self.clients.values()):
            if client.pending:
                client.transport.abort()

    # --- clients ------------------------------------------------------------------------------------
    def admit(self, connection: "Connection") -> bool:
        """Take a new client, if there is a place for it."""
        if len(self.clients) >= self.clients_max:
            self.rejected += 1
            say_unaccepted(f"{self.clients_max} clients are connected to this gateway (--resp-clients, CONFIG SET maxclients)")
            return False
        self.connections += 1
        connection.id, connection.side = self._next_id, self._next_id & 1
        self._next_id += 1
        self.clients[connection.id] = connection
        return True

    def limit_unsent(self, limits: unsent.Limits) -> None:
        """Replies and messages that may wait for a client; `--resp-output` holds in any case."""
        self.unsent_limits = limits
        numbers = (number for limit in limits.values() for number in limit[:2] if number)
        self.unsent_bytes_low = min(self.output_bytes_max, *numbers)

    def forget(self, connection: "Connection") -> None:
        self.clients.pop(connection.id, None)
        self.fast_paths.forget(connection)
        self.tracking.leave(connection)
        watching.forget(connection)
        if self.node is not None:
            self.node.forget(connection)
        if connection in self.monitors:
            self.monitors.discard(connection)
            self.refresh()

    def refresh(self) -> None:
        """After any change of what concerns all connections."""
        self.is_careful = bool(self.monitors) or self.is_paused or self.slowlog.threshold_us == 0 or self.is_busy
        self.is_careful |= self.node is not None and self.node.is_changing
        if self.is_careful:
            self.fast_paths.clear()

    @property
    def is_busy(self) -> bool:
        """Whether clients are told that a script runs."""
        return self.lanes.is_busy

    def note_slower_than(self, threshold_us: int) -> None:
        """Microseconds from which on the slow log has a command; negative: none."""
        self.slowlog.threshold_us = threshold_us
        self.lanes.slow_s = threshold_us / 1e6 if threshold_us >= 0 else float("inf")
        self.refresh()

    def note(self, connection: "Connection", row: Row, args: list[Any]) -> None:
        """A command is about to be carried out while somebody wants to know of all of them."""
        if self.monitors and "nomonitor" not in row.flags:
            monitoring.show(self, connection.database, connection.peer, args, connection)
        if not self.slowlog.threshold_us and (row.local or row.handler is not None) and row.name != "SLOWLOG":
            self.slowlog.note(0.0, args, connection.peer, connection.name)

    def refuses(self, row: Row, args: list[Any], error: ShmcacheError) -> ShmcacheError:
        """Count a command that is answered by an error without being carried out; the error."""
        self.calls.reject(full_name(row.name, args))
        return error

    # --- CLIENT PAUSE -------------------------------------------------------------------------------
    def pause(self, seconds: float, everything: bool) -> None:
        """Hold back all commands, or those that write."""
        self._paused_until = max(self._paused_until, self.loop.time() + seconds)
        self._paused_all = everything or (self._paused_all and self.is_careful)
        if self._released is None or self._released.done():
            self._released = self.loop.create_future()
        self.refresh()
        self.loop.call_later(seconds, self._maybe_release)

    def _maybe_release(self) -> None:
        left = self._paused_until - self.loop.time()
        if left <= 0:
            self.unpause()
        else:
            # The loop's clock goes in milliseconds: it may wake a moment early. Or the pause was made longer.
            self.loop.call_later(left + 0.001, self._maybe_release)

    def unpause(self) -> None:
        self._paused_until = 0.0
        self._paused_all = False
        self.readers.clear()
        if self._released is not None and not self._released.done():
            self._released.set_result(None)
        self.refresh()

    def holds(self, connection: "Connection", row: Row, args: list[bytes]) -> bool:
        """Whether this command has to wait for the end of a pause. One that is refused anyway is refused at once."""
        if not self._paused_until or self.loop.time() >= self._paused_until or not row.takes(args):
            return False
        if row.name in ("CLIENT", "SHUTDOWN", "QUIT"):
            return False
        if self._paused_all:
            return True
        if row.name == "EXEC" and connection.transaction is not None:
            return any(pausing.may_write(one.row, one.args, self.readers) for one in connection.transaction.commands)
        return pausing.may_write(row, args, self.readers)

    @property
    def is_paused(self) -> bool:
        return self._paused_until > self.loop.time()

    async def writes_allowed(self) -> None:
        """Wait for the end of a pause, if there is one."""
        while self.is_paused:
            await self.wait_released()

    async def wait_as_blocked(self, row: Row, args: list[Any]) -> None:
        """As `wait_released`, for a client whose command is held back; no longer than until it turns out that this is not to be."""
        if not self._paused_all and await pausing.finds_reader(self, row, args):
            return
        self.held_clients += 1
        try:
            await self.wait_released()
        finally:
            self.held_clients -= 1

    async def wait_released(self) -> None:
        assert self._released is not None
        await asyncio.shield(self._released)

    def unblock(self, connection: "Connection", with_error: bool) -> int:
        """End the waiting of a client that is in a blocking command; how many there were."""
        wake = self.blocked.pop(connection.id, None)
        if wake is None:
            return 0
        wake(with_error)
        return 1

    async def totals(self) -> dict[str, int]:
        """Counters of all workers, added up."""
        from .asking import call_workers

        shards = await call_workers(self, "stats")
        return {name: sum(shard.get(name, 0) for shard in shards) for name in ("hits", "misses", "expired", "evicted")}

    # --- housekeeping -------------------------------------------------------------------------------
    async def housekeeping(self) -> None:
        """Once a second: users, idle connections, figures, certificates."""
        while True:
            await asyncio.sleep(_HOUSEKEEPING_S)
            now = self.loop.time()
            self.figures.look()
            # Clients that only listen or wait bring no packet to notice it by.
            self.guard.keep_up()
            if self.certificates is not None:
                self.certificates.review()
            if not self.timeout_s:
                continue
            self.fast_paths.look()
            for connection in list(self.clients.values()):
                exempt = (connection.subscriber is not None and connection.subscriber.count) or connection.is_monitor or connection.busy or connection.pending
                if now - connection.heard <= self.timeout_s or exempt:
                    continue
                if connection.path is not None:
                    # It may wait for a reply there. If not, it is back at the next look.
                    connection.path.remove(connection.id)
                else:
                    connection.transport.close()

    def close(self) -> None:
        for connection in list(self.clients.values()):
            connection.transport.abort()
        if self.node is not None:
            self.node.close()
        self.fast_paths.close()
        self.figures.close()
        self.waiters.close()
        self.changes.close()
        self.lanes.close()
        self.publishing.close()
        self.feed.close()
        self.guard.close()
        self.route.detach()
