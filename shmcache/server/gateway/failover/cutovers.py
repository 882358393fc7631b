"""`--resp-cluster`: holds the commands of slots that are changing hands (docs/internals/slot-moves.md)."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ....errors import ShmcacheError, WrongSet
from ....limits import RESP_HELD_POLL_MS, RESP_REDIRECT_HOLD_MS
from .. import asking
from ..replies import Redirect
from .redirecting import Redirector

if TYPE_CHECKING:
    from ..connection import Connection
    from .node import Node


def try_again(slot: int | None) -> Redirect:
    return Redirect("TRYAGAIN", "Slots are being moved" if slot is None else f"Slot {slot} is being moved")


class Cutovers:
    """A `slot` of None stands for a command without keys, which needs all slots of the node's set."""

    def __init__(self, node: "Node", redirector: Redirector) -> None:
        self._node, self._redirector = node, redirector
        self._asking: asyncio.Task[bool] | None = None

    @property
    def is_expected(self) -> bool:
        """Whether workers may refuse a slot at any moment."""
        return bool(self._node.standing.memory.moves.queue or self._redirector.slots.unserved)

    async def hold(self, client: "Connection", slot: int | None) -> Redirect | None:
        """Wait until the slot is served or has moved. Returns None if the command is to run here."""
        node, redirector = self._node, self._redirector
        node.look()
        is_arriving = slot is not None and redirector.slots.is_arriving(slot)
        if redirector.slots.holds(slot) and (not is_arriving or await self._may_be_committed(client)):
            # Otherwise there is another node to send the client to.
            is_last_resort = redirector.redirects.is_primary and not is_arriving
            hold_s = node.standing.hold_us / 1e6 if is_last_resort else RESP_REDIRECT_HOLD_MS / 1000
            await self._wait(client, slot, hold_s)
        if slot is not None and not redirector.slots.is_own(slot):
            return redirector.moved(slot, client.has_tls)
        if not redirector.slots.holds(slot):
            return None
        if redirector.redirects.is_primary:
            return try_again(slot)
        return None if slot is None else redirector.moved(slot, client.has_tls)

    async def _wait(self, client: "Connection", slot: int | None, hold_s: float) -> None:
        """The commands of a pipeline share one time limit."""
        slots = self._redirector.slots
        if client.held_for is not slots:
            client.held_for, client.held_until = slots, client.gateway.loop.time() + hold_s
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(client.held_until):
                await self._node.wait(client, lambda: self._redirector.slots.holds(slot))

    async def _may_be_committed(self, client: "Connection") -> bool:
        """Whether the source may already redirect the arriving slots here. Only the relay knows in time."""

        async def ask() -> bool:
            try:
                report = await asking.call_process(client.gateway, "relay", "move", timeout_s)
            except ShmcacheError:
                return True
            return report["phase"] not in ("", "copying")

        timeout_s = RESP_REDIRECT_HOLD_MS / 1000
        if self._asking is None or self._asking.done():
            self._asking = client.gateway.loop.create_task(ask())
        return await asyncio.shield(self._asking)

    async def serve(
        self, client: "Connection", slot: int | None, attempt: Callable[[], Awaitable[Any]]
    ) -> Any:
        """The result of the first attempt that is not refused with WRONGSET, or a redirect."""
        # Workers may refuse a slot for a moment after the region has it.
        for _ in range(self._node.standing.hold_us // 1000 // RESP_HELD_POLL_MS):
            if (redirect := await self.hold(client, slot)) is not None:
                return redirect
            if not isinstance(result := await attempt(), WrongSet):
                return result
            await asyncio.sleep(RESP_HELD_POLL_MS / 1000)
        return try_again(slot)
