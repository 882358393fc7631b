"""Control calls to the other processes of the instance, and requests to its supervisor."""

import asyncio
import contextlib
from pathlib import Path
from typing import Any, Protocol

from ...client.routing.exchange import Deadline, Patience, Request, Target, calling, exchange
from ...errors import CommandFailed, ConfigError, InstanceNotFound, ShmcacheError
from ...limits import KEEPER_STATUS_S_MAX, KEEPER_STATUS_S_MIN, MESSAGE_BYTES_MAX, RESP_TIMEOUT_S
from ...protocol.shm.persistence import PersistenceRegion, State, Word
from ...protocol.wire import frames
from ...protocol.wire.codec import decode_results, encode_control
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common.administration import Administration
from ..common.paths import socket_path
from ..common.settings import GatewaySettings
from .topology import GatewayRoute


class Asker(Protocol):
    """What these calls need of the gateway."""

    settings: GatewaySettings
    route: GatewayRoute

    def attachment(self) -> object: ...
    async def run(self, steps: Any) -> Any: ...
    async def ask_hub(self, request: Request) -> list[Any]: ...


class _ProcessRoute:
    """One process of this host, at its own socket."""

    epoch = ahead_us = 0
    sees_workers = True
    set_epoch = None
    message_bytes = MESSAGE_BYTES_MAX

    def __init__(self, endpoint: str, where: str) -> None:
        self.where = where
        self._target = Target(endpoint, (0, 0))

    def search(self) -> None:
        return None

    def target(self, slot: int, flags: int = 0) -> Target:
        return self._target

    def revive(self, deadline: Deadline) -> tuple[()]:
        return ()

    def forget(self) -> None:
        """There is nowhere else to look."""

    def fits(self, plan: int, flags: int) -> bool:
        return True

    def wrote(self, request: Request, *, forwarded: bool, is_late: bool) -> None:
        """Control calls write nothing."""


def _result(request: Request) -> Any:
    if not isinstance(request.outcome, bytes):
        assert request.outcome is not None
        raise request.outcome
    result = decode_results(request.outcome)[0]
    if isinstance(result, ShmcacheError):
        raise result
    return result


def is_there(gateway: Asker, part: str) -> bool:
    """Whether the instance has a relay, or a keeper."""
    return _socket_of(gateway, part).exists()


def _socket_of(gateway: Asker, part: str) -> Path:
    return socket_path(gateway.settings.folder, gateway.settings.instance, part)


async def call_process(gateway: Asker, part: str, call: str, timeout: float = RESP_TIMEOUT_S, **arguments: Any) -> Any:
    """Result of a control call to the relay or keeper. Raises ShmcacheError."""
    socket = _socket_of(gateway, part)
    if not socket.exists():
        raise CommandFailed("ERR", f"this instance has no {part}")
    request = Request(0, 0, frames.CONTROL, encode_control(call, arguments))
    await gateway.run(exchange(_ProcessRoute(f"ipc://{socket}", f"the {part}"), [request], Deadline.after(timeout)))
    return _result(request)


async def call_workers(gateway: Asker, call: str, per_shard: list[dict[str, Any]] | None = None, **arguments: Any) -> list[Any]:
    """Results of a control call to every worker. Raises ShmcacheError."""
    gateway.attachment()
    route = gateway.route
    requests = [
        Request(shard, slot, frames.CONTROL, encode_control(call, per_shard[shard] if per_shard else arguments))
        for shard, slot in enumerate(route.slots.slot_of)
    ]
    await gateway.run(exchange(route, requests, Patience.after(RESP_TIMEOUT_S)))
    return [_result(request) for request in requests]


class GatewayAdministration(Administration):
    """Reaches the other processes from the gateway's event loop."""

    def __init__(self, gateway: Asker) -> None:
        super().__init__(gateway.settings.instance, gateway.settings.memory_bytes, RESP_TIMEOUT_S)
        self._gateway = gateway
        self._status: dict[str, Any] = {}

    async def call_workers(self, call: str, per_shard: list[dict[str, Any]] | None, /, **same: Any) -> list[Any]:
        return await call_workers(self._gateway, call, per_shard, **same)

    async def call_hub(self, call: str, **arguments: Any) -> Any:
        return (await self._gateway.ask_hub(calling(call, **arguments)))[0]

    async def call_keeper(self, call: str, timeout_s: float, **arguments: Any) -> Any:
        return await call_process(self._gateway, "keeper", call, timeout_s, **arguments)

    async def call_supervisor(self, call: str, **arguments: Any) -> dict[str, Any]:
        settings = self._gateway.settings
        try:
            return await asyncio.to_thread(ask_supervisor, settings.folder, settings.instance, call, **arguments)
        except (ConfigError, InstanceNotFound) as error:
            raise CommandFailed("ERR", str(error)) from None

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def has_keeper(self) -> bool:
        return is_there(self._gateway, "keeper")

    async def disk_status(self, *, is_patient: bool = False) -> dict[str, Any]:
        """The keeper's status. If it does not answer, its last one, corrected from shared memory, with `silent_s`."""
        try:
            region = PersistenceRegion.open(self._instance)
        except (ShmcacheError, OSError):
            return {}
        wait_s = (RESP_TIMEOUT_S if is_patient else KEEPER_STATUS_S_MAX) - region.turn_age_s()
        with contextlib.suppress(ShmcacheError):
            self._status = dict(await self.call_keeper("status", max(wait_s, KEEPER_STATUS_S_MIN)))
            return self._status
        status: dict[str, Any] = self._status | {"silent_s": region.turn_age_s(), "aof": None, "making": None}
        if region.state != State.OFF:
            known = self._status.get("aof") or {"policy": "always" if region.word(Word.ALWAYS) else "everysec"}
            status["aof"] = known | {"state": region.state.name.lower(), "syncing_s": 0}
        if number := region.word(Word.SNAPSHOTTING):
            status["making"] = self._status.get("making") or {"number": number}
        if (ended_ms := region.word(Word.LAST_SNAPSHOT_MS)) > (status.get("last_snapshot") or {}).get("ended_ms", 0):
            status["last_snapshot"] = {"ended_ms": ended_ms}
        # It would miss the writes since then.
        status.pop("records_since_snapshot", None)
        return status
