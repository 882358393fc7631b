"""A gateway's calls to the agent of a set's primary."""

import asyncio
from typing import TYPE_CHECKING, Any

import zmq

from ....errors import ShmcacheError, Unavailable
from ....limits import RESP_REPLICAS_KNOWN_S
from ....protocol.connections.security import Security
from ....protocol.wire import control
from ....protocol.wire.membership import SetState
from .. import asking
from .standing import Standing

if TYPE_CHECKING:
    from ..gateway import Gateway


class PrimaryAgent:
    def __init__(self, gateway: "Gateway", set_name: str = "") -> None:
        """Without `set_name`, it calls the primary of the gateway's own set."""
        self._gateway, self._set = gateway, set_name
        self._survey: asyncio.Task[frozenset[str] | None] | None = None
        self._survey_of = (0, 0.0)
        """The version of the set's state, and the loop's time."""

    def _state(self, standing: Standing) -> SetState:
        return standing.memory.states().get(self._set or standing.memory.set, SetState())

    async def call(self, standing: Standing, name: str, timeout_s: float) -> Any:
        """Raises ShmcacheError."""
        if standing.is_primary and self._set in ("", standing.memory.set):
            return await asking.call_process(self._gateway, "agent", name, timeout_s)
        primary = standing.memory.record_of(self._state(standing).primary)
        if primary is None:
            raise Unavailable("the set has no primary")
        settings = await asking.call_process(self._gateway, "agent", "settings", timeout_s)
        prepare = Security(**settings["security"], nodes=lambda: [primary]).client
        try:
            return await asyncio.to_thread(
                control.call, primary.agent, name, {}, timeout_s, prepare=prepare, is_sealed=True
            )
        except zmq.ZMQError as error:
            raise Unavailable(f"cannot connect to node {primary.name}: {error}") from None

    async def close_replicas(self, standing: Standing, timeout_s: float) -> frozenset[str] | None:
        """The ids of the replicas that have the data and keep up; None if the primary does not say."""
        version, now = self._state(standing).version, self._gateway.loop.time()
        is_fresh = version == self._survey_of[0] and now - self._survey_of[1] < RESP_REPLICAS_KNOWN_S
        if self._survey is None or (self._survey.done() and not is_fresh):
            self._survey_of = version, now
            self._survey = self._gateway.loop.create_task(self._ask_replicas(standing, timeout_s))
        return await asyncio.shield(self._survey)

    async def _ask_replicas(self, standing: Standing, timeout_s: float) -> frozenset[str] | None:
        try:
            relay = (await self.call(standing, "state", timeout_s))["relay"]
        except ShmcacheError:
            return None
        return frozenset(relay["close"]) if relay else None
