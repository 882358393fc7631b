"""Control calls to the other processes of the instance, and requests to its supervisor."""

import asyncio
import time
from pathlib import Path
from typing import Any, Final

from ...client.exchange import Deadline, Patience, Request, Target, exchange
from ...errors import CommandFailed, ConfigError, InstanceNotFound, ShmcacheError
from ...limits import MESSAGE_BYTES_MAX, RESP_TIMEOUT_S
from ...protocol.wire import frames
from ...protocol.wire.clocks import RemoteClock
from ...protocol.wire.codec import decode_results, encode_control
from ..common.paths import ipc_endpoint
from ..common.supervisor_requests import ask_supervisor

_START_S_MAX: Final = 10.0
_START_LOOK_S: Final = 0.01


class _ProcessRoute:
    """One process of this host, at its own socket."""

    epoch = 0
    sees_workers = True
    set_epoch = None
    message_bytes = MESSAGE_BYTES_MAX

    def __init__(self, endpoint: str, where: str) -> None:
        self.where = where
        self.clock = RemoteClock()
        self._target = Target(endpoint, (0, 0))

    def search(self) -> None:
        return None

    def target(self, slot: int, flags: int = 0) -> Target:
        return self._target

    def replaced(self, target: Target, slot: int, flags: int = 0) -> bool:
        return False

    def revive(self, deadline: Deadline) -> tuple[()]:
        return ()

    def arrived(self, slot: int, stamp: int) -> bool:
        return True

    def forget(self) -> None:
        """There is nowhere else to look."""

    def fits(self, plan: int, flags: int) -> bool:
        return True

    def wrote(self, *, forwarded: bool) -> None:
        """Control calls write nothing."""


def _result(request: Request) -> Any:
    if not isinstance(request.outcome, bytes):
        assert request.outcome is not None
        raise request.outcome
    result = decode_results(request.outcome)[0]
    if isinstance(result, ShmcacheError):
        raise result
    return result


def is_there(gateway: Any, part: str) -> bool:
    """Whether the instance has a relay, or a keeper."""
    return _socket_of(gateway, part).exists()


def _socket_of(gateway: Any, part: str) -> Path:
    return Path(ipc_endpoint(Path(gateway.settings.folder), gateway.instance, part).removeprefix("ipc://"))


async def call_process(gateway: Any, part: str, call: str, timeout: float = RESP_TIMEOUT_S, **arguments: Any) -> Any:
    """Result of a control call to the relay or keeper. Raises ShmcacheError."""
    socket = _socket_of(gateway, part)
    if not socket.exists():
        raise CommandFailed("ERR", f"this instance has no {part}")
    request = Request(0, 0, frames.CONTROL, encode_control(call, arguments))
    await gateway.run(exchange(_ProcessRoute(f"ipc://{socket}", f"the {part}"), [request], Deadline.after(timeout)))
    return _result(request)


async def call_workers(gateway: Any, call: str, per_shard: list[dict[str, Any]] | None = None, **arguments: Any) -> list[Any]:
    """Results of a control call to every worker. Raises ShmcacheError."""
    gateway.attachment()
    route = gateway.route
    requests = [
        Request(shard, slot, frames.CONTROL, encode_control(call, per_shard[shard] if per_shard else arguments))
        for shard, slot in enumerate(route.slots.slot_of)
    ]
    await gateway.run(exchange(route, requests, Patience.after(RESP_TIMEOUT_S)))
    return [_result(request) for request in requests]


async def start(gateway: Any, role: str, **settings: Any) -> None:
    """Have a process that the instance may have done without so far; `settings` are what CONFIG SET has changed of its own. Raises CommandFailed."""
    until = time.monotonic() + _START_S_MAX
    while not (await call_supervisor(gateway, "start", role=role, settings=settings))["ready"]:
        if time.monotonic() > until:
            raise CommandFailed("ERR", f"the {role} does not start: see the server's log")
        await asyncio.sleep(_START_LOOK_S)


async def call_supervisor(gateway: Any, call: str, **arguments: Any) -> dict[str, Any]:
    """The supervisor's answer. Raises CommandFailed."""
    folder, instance = gateway.settings.folder, gateway.instance
    try:
        return await asyncio.to_thread(ask_supervisor, folder, instance, call, **arguments)
    except (ConfigError, InstanceNotFound) as error:
        raise CommandFailed("ERR", str(error)) from None
