"""The gateway process."""

import asyncio
import os
import signal
import socket
import ssl
from typing import Any

import uvloop

from ...errors import InstanceNotFound, ShmcacheError, Unavailable
from ...limits import LISTEN_BACKLOG_CONNECTIONS, RESP_BIND_S_MAX, RESP_HANDSHAKE_S_MAX
from ..common import exit_codes
from ..common.logs import configure_logs, logger, say_unaccepted
from ..common.role import StopFlag, report
from ..common.settings import GatewaySettings, TlsSettings
from . import catalogue
from .connection import Connection
from .gateway import Gateway
from .tracking import Table

_RETRY_S = 0.02


async def _attached(gateway: Gateway, stop: asyncio.Event) -> None:
    """Wait until the instance serves."""
    while not stop.is_set():
        try:
            gateway.route.attach()
            return
        except (InstanceNotFound, Unavailable):
            await asyncio.sleep(_RETRY_S)


async def _listen(gateway: Gateway, settings: GatewaySettings | TlsSettings, context: ssl.SSLContext | None) -> asyncio.Server:
    """Raises OSError if the port stays taken."""
    patience = RESP_HANDSHAKE_S_MAX if context is not None else None
    host, port = settings.host, settings.port
    until = gateway.loop.time() + RESP_BIND_S_MAX
    while True:
        try:
            own = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
            own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            own.bind((host, port))
            return await gateway.loop.create_server(
                lambda: Connection(gateway), sock=own, ssl=context, backlog=LISTEN_BACKLOG_CONNECTIONS, ssl_handshake_timeout=patience
            )
        except OSError:
            own.close()
            if gateway.loop.time() >= until:
                raise
            await asyncio.sleep(0.1)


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
    catalogue.complete()
    gateway = Gateway(settings, loop, log)
    certificates, servers = gateway.certificates, []
    if certificates is not None:
        loop.add_signal_handler(signal.SIGHUP, lambda: certificates.review(always=True))
    gateway.tracking = Table(gateway)
    await _attached(gateway, stop)
    for at, context in ((settings, None), (settings.tls, certificates.context if certificates is not None else None)):
        if not at or not at.listen:
            continue
        try:
            servers.append(await _listen(gateway, at, context))
        except OSError as error:
            report(settings, error=f"resp: cannot listen at {at.listen}: {error.strerror or error}", kind="Listen")
            return exit_codes.START_FAILED
    for fd in settings.kept_fds:
        own = socket.socket(fileno=fd)
        own.setblocking(False)
        servers.append(await loop.create_unix_server(lambda: Connection(gateway), sock=own))
    await gateway.figures.listen()
    housekeeping = loop.create_task(gateway.housekeeping())
    report(settings, ready=True, port=settings.port)
    await stop.wait()
    for server in servers:
        server.close()
    housekeeping.cancel()
    gateway.close()
    return exit_codes.STOPPED


def main(found: dict[str, Any], stop: StopFlag) -> int:
    """Serve until SIGTERM, which the event loop takes over; returns the exit code."""
    settings = GatewaySettings.from_json(found)
    configure_logs(settings.log_level, settings.log_format)
    log = logger(process="gateway", instance=settings.instance, pid=os.getpid())
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(_serve(settings, log, stop))
    except ShmcacheError as error:
        report(settings, error=f"resp: {error}", kind="Start")
        return exit_codes.START_FAILED
