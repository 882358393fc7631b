"""What the supervisor does for the RESP port before its gateways start: users, certificates, and the ports themselves."""

import errno
import os
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

from ...config import Config
from ...errors import ConfigError
from ...limits import LISTEN_BACKLOG_CONNECTIONS, RESP_SECRET_BYTES_MAX
from ...protocol.connections.curve import is_loopback
from ...protocol.connections.password_files import password_in
from ...protocol.connections.secret_files import read_secret
from ...protocol.connections.socket_files import private_socket
from ...protocol.files import decode_text
from ..common.paths import remove_socket
from ..common.settings import GatewaySettings
from .early_stop import uninterrupted
from .plan import Plan
from .ports import reserve_port


def begin_port(config: Config, plan: Plan, ported: Sequence[GatewaySettings], held: ExitStack, log: Any) -> list[GatewaySettings]:
    """Check all that the gateways need and take the ports, until `held` is closed. Returns the settings with the ports in force.

    Raises ConfigError, also if anybody in the network could use the port.
    """
    # Only with a RESP port: all its commands are loaded to check the rules.
    with uninterrupted():
        from ..gateway import catalogue  # noqa: F401 (registers the commands)
        from ..gateway.acl import sentinel_user
        from ..gateway.acl.shared import begin, new_turn, users_path
        from ..gateway.tls import make_context

    options = config.resp
    first = ported[0]
    default = begin(plan.folder, plan.instance, options.resp_acl_file, _password(config, "resp_password"), log)
    held.callback(users_path(plan.folder, plan.instance).unlink, missing_ok=True)
    # The supervisor keeps the object open, so all gateways share it even after its name is unlinked.
    turn = held.enter_context(new_turn(plan.instance, plan.gid))
    for listen, encrypted in ((first.listen, False), (first.tls and first.tls.listen, True)):
        if not listen or is_loopback(f"tcp://{listen}"):
            continue
        if default.is_open and options.resp_protected:
            raise ConfigError(
                f"resp: {listen} can be reached from other hosts, and the default user has no password: "
                "set one (resp_password, resp_password_file, or resp_acl_file), listen on loopback only, "
                "or specify --resp-protected no"
            )
        if default.is_open:
            log.warning("any client that reaches the RESP port can use it: the default user has no password", listen=listen)
        if not encrypted:
            log.warning("passwords and data cross the network unencrypted: this RESP address has no TLS", listen=listen)
    if first.sentinel or first.sentinel_tls:
        password = _password(config, "resp_sentinel_password")
        held.callback(sentinel_user.store(plan.folder, plan.instance, password).unlink, missing_ok=True)
    kept: tuple[int, ...] = ()
    if first.tls:
        make_context(first.tls)
    taken: dict[str, Any] = {}
    if first.listen:
        taken["port"] = _hold(held, reserve_port(first.host, first.port)).getsockname()[1]
    for name in ("tls", "sentinel", "sentinel_tls"):
        if at := getattr(first, name):
            taken[name] = replace(at, port=_hold(held, reserve_port(at.host, at.port)).getsockname()[1])
    if first.path:
        # It is listened at here: nobody is refused while a gateway is replaced.
        kept = (_hold(held, listen_at(first.path, plan.gid)).fileno(),)
    return [replace(each, **taken, kept_fds=kept, users_turn=f"/proc/{os.getpid()}/fd/{turn}") for each in ported]


def _hold(held: ExitStack, found: socket.socket) -> socket.socket:
    held.callback(found.close)
    if found.family == socket.AF_UNIX:
        held.callback(remove_socket, found.getsockname())
    return found


def addresses(ported: Sequence[GatewaySettings]) -> list[tuple[str, str]]:
    """Each protocol and its address, with the ports in force."""
    if not ported:
        return []
    first = ported[0]
    data = (first, "RESP"), (first.tls, "RESP with TLS")
    sentinel = (first.sentinel, "Sentinel"), (first.sentinel_tls, "Sentinel with TLS")
    found = [(what, f"{one.listen.rpartition(':')[0]}:{one.port}") for one, what in (*data, *sentinel) if one and one.listen]
    return found + ([("RESP", f"unix://{first.path}")] if first.path else [])


def _password(config: Config, option: str) -> str:
    """From the option or its `_file`; empty if neither is set. Raises ConfigError."""
    password: str = getattr(config.resp, option)
    path = getattr(config.resp, f"{option}_file")
    if not path:
        return password
    if password:
        raise ConfigError(f"{option}_file: {option} is set too: use only one of them")
    text = read_secret(f"{option}_file:", path, RESP_SECRET_BYTES_MAX)
    if len(text) > RESP_SECRET_BYTES_MAX or not (found := password_in(decode_text(text, path))):
        raise ConfigError(f"{option}_file: {path} must hold one line of at most {RESP_SECRET_BYTES_MAX} bytes")
    return found


def listen_at(path: str, gid: int) -> socket.socket:
    """A Unix socket that listens, for this user, and the group if there is one. What a killed instance has left at its path is replaced.

    Raises ConfigError.
    """
    found = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as other:
            other.settimeout(1)
            if other.connect_ex(path) in (0, errno.EAGAIN):
                raise OSError(errno.EADDRINUSE, "another process listens there")
        remove_socket(path)
        with private_socket(path, gid):
            found.bind(path)
        found.listen(LISTEN_BACKLOG_CONNECTIONS)
    except OSError as error:
        found.close()
        raise ConfigError(f"resp: cannot listen at unix://{path}: {error.strerror or error}") from None
    return found
