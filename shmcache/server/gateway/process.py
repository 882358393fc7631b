"""The gateway process."""

import asyncio
import contextlib
import signal
import socket
from typing import Any

import uvloop

from ..._engine import EngineError
from ...errors import ShmcacheError
from ...limits import LISTEN_BACKLOG_CONNECTIONS, RESP_BIND_S_MAX
from ..common import exit_codes
from ..common.logs import say_unaccepted
from ..common.network.tcp import bound_socket
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import GatewaySettings, PortSettings
from . import catalogue  # noqa: F401 (registers the commands)
from .gateway import Gateway
from .tls import Certificates

_RETRY_S = 0.02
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


async def _accept(
    gateway: Gateway, listener: socket.socket, certificates: Certificates | None, is_sentinel: bool
) -> None:
    with listener:
        while True:
            try:
                own, _ = await gateway.loop.sock_accept(listener)
            except OSError as error:
                say_unaccepted(str(error))
                await asyncio.sleep(_RETRY_S)
                continue
            # A client may be gone already.
            with own, contextlib.suppress(OSError, EngineError):
                gateway.admit(own, certificates.context if certificates else None, is_sentinel=is_sentinel)


def _say(found: dict[str, Any], log: Any) -> None:
    """What the event loop could not hand to anybody: connections that cannot be accepted, and our bugs."""
    error = found.get("exception")
    if isinstance(error, OSError):
        say_unaccepted(str(error))
    else:
        log.error("unhandled error in the event loop", reason=found.get("message"), exc_info=error)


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
    certificates = gateway.certificates
    if certificates is not None:
        loop.add_signal_handler(signal.SIGHUP, lambda: certificates.review(always=True))
    if not await _start_port(gateway, stop):
        return exit_codes.STOPPED
    listeners: list[tuple[socket.socket, Certificates | None, bool]] = []
    for at, tls, is_sentinel in (
        (settings, None, False),
        (settings.tls, certificates, False),
        (settings.sentinel, None, True),
        (settings.sentinel_tls, certificates, True),
    ):
        if not at or not at.listen:
            continue
        try:
            listeners.append((await _bind(gateway, at), tls, is_sentinel))
        except OSError as error:
            return start_failed(settings, f"resp: cannot listen at {at.listen}: {error.strerror or error}")
    listeners += [(socket.socket(fileno=fd), None, False) for fd in settings.kept_fds]
    for listener, tls, is_sentinel in listeners:
        listener.setblocking(False)
        listener.listen(LISTEN_BACKLOG_CONNECTIONS)
        gateway.start(_accept(gateway, listener, tls, is_sentinel))
    await gateway.figures.listen()
    gateway.start(gateway.housekeeping())
    report(settings, ready=True, port=settings.port)
    await stop.wait()
    gateway.close()
    return exit_codes.STOPPED


@process_main("gateway", GatewaySettings)
def main(settings: GatewaySettings, stop: StopFlag, log: Any) -> int:
    """Serve until SIGTERM, which the event loop takes over; returns the exit code."""
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(_serve(settings, log, stop))
    except ShmcacheError as error:
        return start_failed(settings, f"resp: {error}")
