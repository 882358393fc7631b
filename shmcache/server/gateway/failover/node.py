"""Holds, refuses and disconnects Redis clients as the node's role and lease change."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from ...._engine import Pages
from ....cluster.timing import Timing
from ....errors import ReadOnly, ResponseError, ShmcacheError
from ....limits import RESP_DRAIN_MS, RESP_FAILOVER_HOLD_MS, RESP_HELD_POLL_MS, RESP_ROLE_POLL_MS
from ....protocol.scripts import RUN_SCRIPTS
from ....protocol.shm.cluster import ClusterRegion, Word, boot_us
from ....protocol.wire.membership import name_of
from ....protocol.wire.slot_owners import Served
from .. import pausing
from ..replies import NotPrimary
from ..rows import Row
from .cutovers import Cutovers
from .redirecting import Redirector
from .route import NodeRoute
from .sentinel import Sentinel
from .standing import UNSHARDED, Phase, Standing

if TYPE_CHECKING:
    from ..connection import Connection
    from ..gateway import Gateway

_READ_KEYS: Final = frozenset({"EXEC", "WATCH"})
"""The gateway answers them itself, but from the data."""
_NO_LEASE: Final = "this node has no primary lease and follows no primary"
_STALE: Final = f"{_NO_LEASE}, so its data may be stale. Send READONLY to read them anyway"
_NO_REDIRECTS: Final = (
    "the keys are divided among several replica sets, so Redis clients must be redirected: restart this "
    "node with --resp-cluster, and use a Redis Cluster client"
)


def _uses_keys(row: Row) -> bool:
    return row.is_of_workers or row.local or row.name in _READ_KEYS


def _is_write(row: Row, args: list[Any]) -> bool:
    return "write" in row.flags and pausing.may_write(row, args, set())


def _writes(client: "Connection", row: Row, args: list[Any]) -> bool:
    return any(_is_write(*one) for one in pausing.commands_of(client, row, args))


def _runs_now(client: "Connection", row: Row, args: list[Any]) -> bool:
    """False if the command is only queued, or is rejected anyway."""
    is_queued = client.queued is not None and row.name != "EXEC"
    return not is_queued and row.takes(args) and not client.gateway.guard.needs_login(client)


class Node:
    """One gateway's view of its node. It looks when the port finds a change, and by a timer."""

    def __init__(self, gateway: "Gateway") -> None:
        """Raises InstanceNotFound, LayoutMismatch."""
        self._gateway, self._forwards = gateway, gateway.settings.forward_writes
        self._region = ClusterRegion.open(gateway.instance)
        self._body, self._served = -1, UNSHARDED
        self.route = NodeRoute(gateway.instance, self._write_error, forwards=self._forwards)
        self.sentinel = Sentinel(gateway)
        self.standing = self._read()
        self.redirector = Redirector(gateway, self.standing) if gateway.settings.resp_cluster else None
        """With it, clients are redirected instead of disconnected, and no write is forwarded."""
        self.cutovers = None if self.redirector is None else Cutovers(self, self.redirector)
        self._phase = self.standing.phase
        self._since_us = self.standing.now_us
        """When the phase began."""
        self._began_s = gateway.loop.time()
        """The same by the loop's clock, at the latest SUCCEEDING."""
        self._is_overdue = False
        """The phase has lasted longer than commands are held."""
        self._led_us = 0
        """When the node was last seen as the primary; 0 once it has begun to drain."""
        self._has_handed_over = False
        """Its latest demotion was a planned failover."""
        self._drain_until_us = 0
        self._drain_since_s = 0.0
        """Clients that connected earlier chose a replica, and stay."""
        self._held: dict[int, asyncio.Event] = {}
        """By client id."""
        self._leaving: set[Connection] = set()
        self._update_redirects()

    def start(self) -> None:
        """Once the gateway has its port."""
        self._timer = self._gateway.loop.call_later(0, self._poll)

    def close(self) -> None:
        self._timer.cancel()

    @property
    def is_changing(self) -> bool:
        return self._phase not in (Phase.LEADING, Phase.FOLLOWING)

    @property
    def _lacks_redirects(self) -> bool:
        """Whether the node has become sharded while it runs without `--resp-cluster`."""
        return self.redirector is None and self.standing.memory.is_sharded

    @property
    def checks_all(self) -> bool:
        """Whether `holds` and `admit` must see every command."""
        return self.is_changing or self._lacks_redirects

    @property
    def _is_undecided(self) -> bool:
        return self.is_changing and self._phase is not Phase.DRAINING and not self._is_overdue

    @property
    def is_read_only(self) -> bool:
        return self._phase in (Phase.FOLLOWING, Phase.DRAINING) and not self.route.may_forward

    @property
    def is_down(self) -> bool:
        """Whether commands get CLUSTERDOWN because the node has had no lease or role for too long."""
        return self.redirector is not None and self._phase is Phase.FENCED and self._is_overdue

    def terms(self) -> tuple[list[tuple[Pages, int, int]], Pages | None, bool]:
        """For the port: guards, the region if its lease counts, and `is_read_only`."""
        region = self._region
        guards = [region.guard(Word.BODY, self._body), region.guard(Word.SERVED_SERIAL, self._served.serial)]
        return guards, guards[0][0] if self.standing.is_primary else None, self.is_read_only

    # --- the region ---
    def look(self) -> Standing:
        """Read the region, and act on what has changed."""
        before, standing = self.standing, self._read()
        self.standing, phase, now_us = standing, standing.phase, standing.now_us
        if standing.memory.state.epoch != before.memory.state.epoch:
            self._invalidate()
        if standing.is_primary:
            self._led_us, self._drain_until_us = now_us, 0
        elif phase is not Phase.FENCED:
            phase = self._follow(before, phase)
        is_passing_on = self._has_handed_over and phase in (Phase.FENCED, Phase.DRAINING)
        self._has_handed_over = is_passing_on and standing.memory.orders.role == "replica"
        # Before the workers become replicas, so that no blocked client is ended for it.
        may_forward = self._forwards or self._has_handed_over or standing.memory.orders.is_paused
        self.route.may_forward = may_forward and self.redirector is None
        if phase is not self._phase:
            self._enter(phase)
        elif phase in (Phase.PAUSED, Phase.FENCED) and now_us - self._since_us >= standing.hold_us:
            self._end_hold()
        if self.redirector is None:
            self.sentinel.announce(standing)
            if standing.memory.is_sharded and not before.memory.is_sharded:
                self._invalidate()
                self._gateway.refresh()
        elif self._update_redirects():
            self._gateway.refresh()
            self._wake_held()
        return standing

    def _update_redirects(self) -> bool:
        """Returns whether they have changed."""
        is_primary = self.standing.is_primary or self.is_changing
        return self.redirector is not None and self.redirector.update(self.standing, is_primary=is_primary)

    def _follow(self, before: Standing, phase: Phase) -> Phase:
        """The phase of a replica, whose clients may take it for the primary."""
        standing, now_us = self.standing, self.standing.now_us
        if self.redirector is not None and standing.memory.state.primary == standing.memory.node.id:
            # It has taken over, and its role is about to follow.
            return Phase.FENCED
        if before.is_primary and self.redirector is None:
            state = standing.memory.state
            self._has_handed_over = state.is_planned and state.epoch == before.memory.state.epoch + 1
        if self._led_us:
            # Clients leave once the new primary has called all nodes, so that none sends them back here.
            is_ready = standing.contact_us >= self._led_us
            if self._has_handed_over:
                # Forwarded writes are split by the new primary's shards, which its handshake tells.
                is_ready = is_ready and self.route.attachment is not None and self.route.write_slots.forwarded
            if not is_ready and now_us - self._led_us < RESP_FAILOVER_HOLD_MS * 1000:
                return Phase.FENCED
            self._led_us = 0
            self._drain(0.0)
        elif self._phase is Phase.SUCCEEDING and phase is Phase.FOLLOWING:
            self._drain(self._began_s)
        elif not before.memory.orders.role and not self._forwards and self.redirector is None:
            # This may be a primary that has restarted empty.
            self._disconnect()
        if self._drain_until_us and now_us >= self._drain_until_us:
            for client in self._leaving:
                client.close_after_reply()
            # Writes that were forwarded get their replies first.
            if not self._leaving:
                self._drain_until_us = 0
        return Phase.DRAINING if self._drain_until_us and phase is Phase.FOLLOWING else phase

    def _drain(self, since_s: float) -> None:
        if not self._forwards and self.redirector is None:
            self._drain_until_us, self._drain_since_s = self.standing.now_us + RESP_DRAIN_MS * 1000, since_s
            self._disconnect(since_s, is_gentle=self._has_handed_over)

    def _read(self) -> Standing:
        region, now_us = self._region, boot_us()
        if (body := region.word(Word.BODY)) != self._body:
            self._body, self._memory = body, region.memory()
            self._timing = Timing.of(self._memory.state.failover_ms)
        if (serial := region.word(Word.SERVED_SERIAL)) != self._served.serial:
            # `region.served` has no slots during a change, which would invalidate all tracked keys.
            self._served = Served(serial, region.served_bits())
        lease, contact, promise = map(
            region.word, (Word.LEASE_UNTIL_US, Word.PRIMARY_CONTACT_US, Word.PROMISE_UNTIL_US)
        )
        return Standing(self._memory, self._timing, now_us, lease, contact, promise, self._served)

    def _poll(self) -> None:
        is_urgent = self._held or (self._is_undecided and self._gateway.clients)
        wait_ms = RESP_HELD_POLL_MS if is_urgent else RESP_ROLE_POLL_MS
        self._timer = self._gateway.loop.call_later(wait_ms / 1000, self._poll)
        self.look()
        self._close_leaving()

    def _enter(self, phase: Phase) -> None:
        self._phase, self._since_us, self._is_overdue = phase, self.standing.now_us, False
        if phase is Phase.SUCCEEDING:
            # A new client has connected before its first packet makes the gateway notice the phase.
            self._began_s = self._gateway.loop.time() - self.standing.succeeding_us / 1e6
        elif phase is Phase.FENCED:
            self._invalidate()
        self._update_redirects()
        self._gateway.refresh()
        self._wake_held()

    def _end_hold(self) -> None:
        if not self._is_overdue:
            self._is_overdue = True
            if self.is_down:
                for client in self._gateway.clients:
                    self._gateway.port.unpark(client, None)
            elif self._phase is Phase.FENCED:
                self._disconnect()
            self._wake_held()

    def _invalidate(self) -> None:
        """Another node may write, or has lost writes: any key may have changed."""
        self._gateway.port.invalidate_all()

    # --- commands ---
    def _reads(self, client: "Connection", row: Row) -> bool:
        # Redis Cluster clients also send READONLY to a primary, which may have restarted empty.
        may_be_empty = self.redirector is not None and not self.standing.memory.orders.role
        is_stale = client.reads_stale and not may_be_empty
        return not is_stale and _uses_keys(row)

    def holds(self, client: "Connection", row: Row, args: list[Any]) -> bool:
        """Whether a command has to wait for the outcome of a failover."""
        if not self._is_undecided or not _runs_now(client, row, args):
            return False
        if _writes(client, row, args):
            return True
        if self._phase is Phase.SUCCEEDING:
            # Earlier clients chose a replica. Some Sentinel clients verify the address with ROLE.
            is_sent_here = self.redirector is not None or client.created >= self._began_s
            return is_sent_here and (self._reads(client, row) or row.name == "ROLE")
        is_demoted = self.standing.memory.orders.role == "replica"
        return self._phase is Phase.FENCED and (
            self._reads(client, row) or (is_demoted and row.name == "ROLE")
        )

    def is_holding(self, client: "Connection") -> bool:
        return client.id in self._held

    async def hold(self, client: "Connection", row: Row, args: list[Any]) -> ShmcacheError | None:
        """Wait until the command may be tried again. Returns its error if the connection closes instead."""
        if client.has_hung_up:
            # Its client has timed out, and may send the write again on another connection.
            client.abort()
        await self.wait(client, lambda: self.holds(client, row, args))
        return self.not_primary() if client.is_closing and _writes(client, row, args) else None

    async def redirect(
        self, client: "Connection", error: ShmcacheError, commands: Iterable[tuple[Row, Sequence[Any]]]
    ) -> ShmcacheError:
        """With `--resp-cluster`: MOVED or CLUSTERDOWN in place of READONLY, once the failover is decided."""
        assert self.redirector is not None
        self.look()
        if self._phase is Phase.LEADING and type(error) is ReadOnly:
            # A script has returned it, perhaps after a write, so the client must not repeat it.
            return error
        await self.wait(client, lambda: self._is_undecided)
        return self.redirector.redirect(error, commands, client.has_tls)

    async def wait(self, client: "Connection", is_held: Callable[[], bool]) -> None:
        """Hold a client. `is_held` is asked again whenever the phase or the redirects change."""
        if not self._held:
            self._timer.cancel()
            self._timer = self._gateway.loop.call_later(RESP_HELD_POLL_MS / 1000, self._poll)
        changed = self._held[client.id] = asyncio.Event()
        try:
            while not client.is_closing and is_held():
                changed.clear()
                await changed.wait()
        finally:
            self._held.pop(client.id, None)

    def _wake_held(self) -> None:
        for changed in self._held.values():
            changed.set()

    @property
    def held_clients(self) -> int:
        return len(self._held)

    def admit(self, client: "Connection", row: Row, args: list[Any]) -> ShmcacheError | None:
        """For a command that is not held: None, or its error, which ends the transaction of an EXEC."""
        if self._lacks_redirects and (_uses_keys(row) or _is_write(row, args)):
            return ResponseError("ERR", _NO_REDIRECTS)
        if (
            client.queued is not None
            and row.name != "EXEC"
            and self.is_read_only
            and row.name not in RUN_SCRIPTS
        ):
            # A replica refuses a write when it is queued: clients miss READONLY in EXEC's reply.
            return self.not_primary() if _is_write(row, args) else None
        if not (self._is_overdue or self._phase is Phase.DRAINING) or not _runs_now(client, row, args):
            return None
        error: ShmcacheError
        writes = _writes(client, row, args)
        is_draining = self._phase is Phase.DRAINING and self.standing.now_us < self._drain_until_us
        if (
            is_draining
            and (writes or self._reads(client, row))
            and self._must_move(client, self._drain_since_s)
        ):
            client.close_when_idle()
            self._leaving.add(client)
            return None
        if (writes and not self.is_read_only) or (self.is_down and self._reads(client, row)):
            error = self.not_primary()
        elif self._phase is Phase.FENCED and self._reads(client, row):
            error = ResponseError("MASTERDOWN", _STALE)
            # Sentinel clients ask for the primary only when they connect.
            client.close_after_reply()
        else:
            return None
        return error

    def not_primary(self) -> NotPrimary:
        memory = self.standing.memory
        if memory.orders.role == "replica":
            primary = name_of(memory.state.primary)
            return NotPrimary(f"You can't write against a read only replica. The primary is node {primary}.")
        reason = "this node is handing its role over" if self._phase is Phase.PAUSED else _NO_LEASE
        return NotPrimary(f"{reason}; not executed")

    def _write_error(self) -> ShmcacheError | None:
        self.look()
        return self.not_primary() if self._is_overdue or self.is_read_only else None

    # --- connections ---
    def _must_move(self, client: "Connection", since_s: float) -> bool:
        return client.created >= since_s and not client.reads_stale and not self.sentinel.serves(client)

    def _disconnect(self, since_s: float = 0.0, *, is_gentle: bool = False) -> None:
        """Have clients ask for the primary again. Commands that were begun are answered first.

        `is_gentle`: held and blocked commands go on, too.
        """
        for client in self._gateway.clients.values():
            if self._must_move(client, since_s):
                (client.close_when_idle if is_gentle else client.close_after_reply)()
                self._leaving.add(client)
        self._wake_held()
        self._close_leaving()

    def _close_leaving(self) -> None:
        """Repeated, because a command that was begun may block later."""
        for client in self._leaving:
            if client.is_closing and not self._gateway.port.unpark(client.id, None):
                self._gateway.unblock(client, with_error=True)

    def forget(self, client: "Connection") -> None:
        self._leaving.discard(client)
        self.sentinel.forget(client)
