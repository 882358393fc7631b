"""TIME, HELLO, AUTH, RESET, QUIT: what concerns one connection only."""

import time
from typing import Any

from ....errors import CommandFailed, ResponseError
from ..acl.guard import HELLO_FIRST
from ..arguments import integer
from ..clients import hello_reply
from ..rows import answers
from .libraries import has_detecting_name


@answers("TIME")
def clock(client: Any, args: list[bytes]) -> Any:
    seconds, rest_ns = divmod(time.time_ns(), 1_000_000_000)
    return [b"%d" % seconds, b"%d" % (rest_ns // 1000)]


@answers("AUTH")
def auth(client: Any, args: list[bytes]) -> Any:
    if len(args) > 3:
        raise CommandFailed("ERR", "syntax error")
    client.gateway.guard.login(client, args[1] if len(args) == 3 else None, args[-1], "AUTH")
    return "OK"


@answers("HELLO")
def hello(client: Any, args: list[bytes]) -> Any:
    resp, name = client.resp, None
    if len(args) > 1:
        resp = integer(args[1], "Protocol version is not an integer or out of range")
        if resp not in (2, 3):
            raise ResponseError("NOPROTO", "unsupported protocol version")
    rest, login = args[2:], None
    while rest:
        word = rest[0].upper()
        if word == b"AUTH" and len(rest) > 2:
            login = rest[1:3]
            rest = rest[3:]
        elif word == b"SETNAME" and len(rest) > 1:
            name, rest = check_name(rest[1], "Client names cannot contain spaces, newlines or special characters."), rest[2:]
        else:
            raise CommandFailed("ERR", f"Syntax error in HELLO option '{rest[0].decode('utf-8', 'replace')}'")
    if login is not None:
        client.gateway.guard.login(client, *login, "HELLO")
    elif client.gateway.guard.needs_login(client):
        raise HELLO_FIRST
    if name is not None:
        client.name = name
        client.has_detecting_name |= has_detecting_name(name)
    client.resp = resp
    client.refresh()
    return hello_reply(resp, client.id, client.mode, is_replica=client.gateway.route.replica_age() is not None)


def check_name(name: bytes, complaint: str) -> bytes:
    """Raises CommandFailed for a name with anything but visible ASCII."""
    if any(not 33 <= byte <= 126 for byte in name):
        raise CommandFailed("ERR", complaint)
    return name


@answers("QUIT")
def quit_(client: Any, args: list[bytes]) -> Any:
    client.close_after_reply()
    return "OK"


@answers("RESET")
def reset(client: Any, args: list[bytes]) -> Any:
    gateway = client.gateway
    gateway.port.reset(client.id)
    gateway.monitors.discard(client)
    gateway.refresh()
    client.is_monitor = client.no_evict = client.no_touch = client.reads_stale = False
    client.name, client.resp, client.tracking = b"", 2, None
    gateway.guard.log_out(client)
    client.refresh()
    return "RESET"
