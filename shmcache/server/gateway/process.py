"""The gateway process."""

import asyncio
import signal
import socket
from typing import Any

from ..._engine import limit_replies
from ...errors import ShmcacheError
from ...limits import RESP_BIND_S_MAX, RESP_DRAIN_S_MAX
from ..common import exit_codes
from ..common.network.tcp import bound_socket
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import GatewaySettings, PortSettings
from . import catalogue  # noqa: F401 (registers the commands)
from .gateway import Gateway

_RETRY_S = 0.02
_DRAIN_POLL_S = 0.005
_CHANNELS_S_MAX = 0.5


async def _start_port(gateway: Gateway, stop: asyncio.Event) -> bool:
    """Wait until the instance serves; False if the process is stopped before."""
    while (attachment := gateway.attachment()) is None:
        if stop.is_set():
            return False
        await asyncio.sleep(_RETRY_S)
    gateway.start_port(attachment.slots.shards)
    until = gateway.loop.time() + _CHANNELS_S_MAX
    while gateway.topology.openings and gateway.loop.time() < until:
        await asyncio.sleep(0.001)
    return True


async def _bind(gateway: Gateway, settings: GatewaySettings | PortSettings) -> socket.socket:
    """Raises OSError if the port stays taken."""
    until = gateway.loop.time() + RESP_BIND_S_MAX
    while True:
        try:
            return bound_socket(settings.host, settings.port, shared=True)
        except OSError:
            if gateway.loop.time() >= until:
                raise
            await asyncio.sleep(0.1)


def _say(found: dict[str, Any], log: Any) -> None:
    """What the event loop could not hand to anybody."""
    log.error("unhandled error in the event loop", reason=found.get("message"), exc_info=found.get("exception"))


async def _serve(settings: GatewaySettings, log: Any, flag: StopFlag) -> int:
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()

    def on_signal() -> None:
        flag.look()
        if flag.set:
            stop.set()

    loop.add_signal_handler(signal.SIGTERM, on_signal)
    if flag.set:
        # It came before.
        stop.set()
    loop.set_exception_handler(lambda _, found: _say(found, log))
    gateway = Gateway(settings, loop, log)
    if gateway.certificates is not None:
        loop.add_signal_handler(signal.SIGHUP, lambda: gateway.review_certificates(always=True))
    if not await _start_port(gateway, stop):
        return exit_codes.STOPPED
    listeners: list[tuple[socket.socket, bool, bool]] = []
    for at, has_tls, is_sentinel in (
        (settings, False, False),
        (settings.tls, True, False),
        (settings.sentinel, False, True),
        (settings.sentinel_tls, True, True),
    ):
        if not at or not at.listen:
            continue
        try:
            listeners.append((await _bind(gateway, at), has_tls, is_sentinel))
        except OSError as error:
            return start_failed(settings, f"resp: cannot listen at {at.listen}: {error.strerror or error}")
    listeners += [(socket.socket(fileno=fd), False, False) for fd in settings.kept_fds]
    for listener, has_tls, is_sentinel in listeners:
        gateway.roster.listen(listener, has_tls=has_tls, is_sentinel=is_sentinel)
    await gateway.figures.listen()
    gateway.start(gateway.housekeeping())
    if settings.processes > 1:
        gateway.start(gateway.guard.watch())
    report(settings, ready=True, port=settings.port)
    await stop.wait()
    # A pop would lose its element if its connection ended before the reply.
    gateway.stopping.set_result(None)
    until = loop.time() + RESP_DRAIN_S_MAX
    while gateway.port.drain() and loop.time() < until:
        await asyncio.sleep(_DRAIN_POLL_S)
    gateway.close()
    return exit_codes.STOPPED


@process_main("gateway", GatewaySettings)
def main(settings: GatewaySettings, stop: StopFlag, log: Any) -> int:
    """Serve until SIGTERM, which the event loop takes over; returns the exit code."""
    limit_replies(settings.reply_bytes)
    try:
        return asyncio.run(_serve(settings, log, stop))
    except ShmcacheError as error:
        return start_failed(settings, f"resp: {error}")
