"""CONFIG: Redis' names for what can be set here, and for what is fixed."""

from typing import Any, Final

from ....errors import CommandFailed, ConfigError
from ....limits import (
    ACL_LOG_ENTRIES_MAX,
    RESP_QUERY_LIMIT_BYTES_MIN,
    RESP_TRACKED_KEYS_MAX,
)
from ....protocol.databases import COUNT
from ....protocol.numbers import real
from ...common import live_options
from ...common.administration import matching, parse_options, set_failed
from ...common.live_options import number, up_to, yes_or_no
from .. import busy, unsent
from ..acl.users import DEFAULT
from ..arguments import syntax, word
from ..commands.acl_commands import set_user
from ..connection import Connection
from ..diagnostics.info_commands import shown_percentile
from ..rows import answers
from . import needed_replicas, stale_data
from .redis_options import ACCEPTED, FIXED, HIDDEN

_PERCENTILES: Final = "latency-tracking-info-percentiles"
_TLS_CLIENTS: Final = {"required": "yes", "optional": "optional"}
_HIDDEN: Final = "(hidden)"
"""For a password that is set: only its hash is known."""


def _fixed(client: Connection) -> dict[str, str]:
    """What cannot be changed while the server runs."""
    settings = client.gateway.settings
    return FIXED | {
        "databases": str(COUNT),
        "bind": settings.host,
        "port": str(settings.port),
        "dir": settings.data_dir,
        "cluster-enabled": "yes" if settings.resp_cluster else "no",
        **({"cluster-require-full-coverage": "no"} if settings.resp_cluster else {}),
        "io-threads": str(settings.processes),
        "unixsocket": "",
        "masterauth": "",
        "logfile": "",
        "daemonize": "no",
        "tls-port": str(settings.tls.port if settings.tls else 0),
        "tls-auth-clients": _TLS_CLIENTS.get(settings.tls.clients if settings.tls else "", "no"),
        "tls-cert-file": settings.tls.cert if settings.tls else "",
        "tls-key-file": settings.tls.key if settings.tls else "",
        "tls-ca-cert-file": settings.tls.ca if settings.tls else "",
        "aclfile": settings.acl_file,
        "protected-mode": "yes" if settings.protected else "no",
        "dbfilename": "dump.rdb",
        "appendfilename": "appendonly.aof",
    }


async def _live(client: Connection) -> dict[str, str]:
    """The options of the other processes, and the gateway's own."""
    gateway, administration = client.gateway, client.gateway.administration
    shared = await administration.options(await administration.disk_status(is_patient=True))
    # A client that has set it to 0 reads 0, until the limit is changed again.
    if gateway.is_unlimited and int(shared["maxmemory"]) == administration.start_bytes(gateway.route.slots.shards):
        shared["maxmemory"] = "0"
    return {
        **shared,
        "maxclients": str(gateway.clients_max),
        "requirepass": "" if gateway.guard.default.is_open else _HIDDEN,
        "acllog-max-len": str(gateway.guard.journal.length_max),
        "timeout": str(gateway.timeout_s),
        "tcp-keepalive": str(gateway.keepalive_s),
        "client-query-buffer-limit": str(gateway.unread_bytes_max),
        unsent.OPTION: unsent.shown(gateway.unsent_limits),
        **dict.fromkeys(busy.OPTIONS, str(gateway.busy.threshold_ms)),
        "latency-tracking": "yes" if gateway.calls.is_shown else "no",
        _PERCENTILES: " ".join(map(shown_percentile, gateway.calls.percentiles)),
        "tracking-table-max-keys": str(gateway.tracked_keys_max),
        **needed_replicas.current(gateway),
        **stale_data.current(gateway),
    }


def _tracked_keys(text: str) -> int:
    """0, no limit in Redis, is the most."""
    return up_to(RESP_TRACKED_KEYS_MAX)(text) or RESP_TRACKED_KEYS_MAX


def _query_limit(text: str) -> int:
    if (found := live_options.memory(text)) < RESP_QUERY_LIMIT_BYTES_MIN:
        raise ConfigError(f"argument must be between {RESP_QUERY_LIMIT_BYTES_MIN} and {2**63 - 1} inclusive")
    return found


def _percentiles(text: str) -> tuple[float, ...]:
    found = [number for part in text.split() if (number := real(part)) is not None]
    if len(found) < len(text.split()):
        raise ConfigError(f"Invalid {_PERCENTILES} parameters")
    if not all(0 <= percent <= 100 for percent in found):
        raise ConfigError(f"{_PERCENTILES} parameters should sit between [0.0,100.0]")
    return (*found,)


_SETTABLE: Final[dict[str, live_options.Check]] = {
    **dict.fromkeys(ACCEPTED | HIDDEN, str),
    **live_options.CHECKS,
    "maxclients": number(1, 2**32 - 1),
    "requirepass": str,
    "acllog-max-len": up_to(ACL_LOG_ENTRIES_MAX),
    "timeout": number(0, 2**31 - 1),
    "tcp-keepalive": number(0, 2**31 - 1),
    "client-query-buffer-limit": _query_limit,
    unsent.OPTION: unsent.checked,
    **dict.fromkeys(busy.OPTIONS, number(0, 2**63 - 1)),
    "latency-tracking": yes_or_no,
    _PERCENTILES: _percentiles,
    "tracking-table-max-keys": _tracked_keys,
    **dict.fromkeys(needed_replicas.OPTIONS, number(0, 2**31 - 1)),
    **dict.fromkeys(stale_data.OPTIONS, yes_or_no),
}


@answers("CONFIG GET", "CONFIG RESETSTAT", "CONFIG REWRITE", "CONFIG SET")
async def config(client: Connection, args: list[bytes]) -> Any:
    name = word(args[1])
    if name == "GET":
        return await _get(client, args[2:])
    if name == "SET":
        if len(args) % 2:
            raise syntax()
        return await _set(client, args[2:])
    if name == "RESETSTAT":
        gateway = client.gateway
        gateway.figures.reset()
        gateway.base = await gateway.totals()
        await gateway.calls.reset(gateway)
        return "OK"
    raise CommandFailed("ERR", "The server is running without a config file")


async def _get(client: Connection, patterns: list[bytes]) -> dict[bytes, bytes]:
    known = ACCEPTED | HIDDEN | client.gateway.options | _fixed(client) | await _live(client)
    found = matching(known, patterns, HIDDEN)
    return {name.encode(): value.encode("utf-8", "surrogateescape") for name, value in found.items()}


async def _set(client: Connection, words: list[bytes]) -> Any:
    fixed = _fixed(client)

    def other(name: str, value: str) -> None:
        if name.lower() not in fixed:
            raise CommandFailed("ERR", f"Unknown option or number of arguments for CONFIG SET - '{name}'")
        if value != fixed[name.lower()]:
            raise set_failed(name, "can't set immutable config")

    texts = [part.decode("utf-8", "surrogateescape") for part in words]
    await _apply(client, parse_options(texts, _SETTABLE, other))
    return "OK"


async def _apply(client: Connection, wanted: dict[str, Any]) -> None:
    gateway = client.gateway
    if wanted.get("maxclients", 0) > gateway.clients_possible:
        text = f"The operating system is not able to handle the specified number of clients, try with {gateway.clients_possible}"
        raise set_failed("maxclients", text)
    if "maxmemory" in wanted:
        gateway.is_unlimited = not wanted["maxmemory"]
    await gateway.administration.set_options(wanted)
    if of_relay := {name: value for name, value in wanted.items() if name in needed_replicas.OPTIONS}:
        await needed_replicas.change(gateway, of_relay)
    for name, value in wanted.items():
        match name:
            case "maxclients":
                gateway.clients_max = value
            case "requirepass":
                set_user(gateway.guard, DEFAULT, ["resetpass", ">" + value if value else "nopass"])
            case "acllog-max-len":
                gateway.guard.journal.length_max = value
            case "timeout":
                gateway.timeout_s = value
            case "tcp-keepalive":
                gateway.keepalive_s = value
            case "client-query-buffer-limit":
                gateway.unread_bytes_max = value
            case unsent.OPTION:
                gateway.unsent_limits = gateway.unsent_limits | value
            case _ if name in busy.OPTIONS:
                gateway.busy.threshold_ms = value
            case _ if name in stale_data.OPTIONS:
                await stale_data.change(gateway, value)
            case "latency-tracking":
                gateway.calls.is_shown = value == "yes"
            case _ if name == _PERCENTILES:
                gateway.calls.percentiles = value
            case live_options.SLOWER_THAN:
                gateway.slowlog.threshold_us = value
            case live_options.SLOWEST:
                gateway.slowlog.length_max = value
            case "tracking-table-max-keys":
                gateway.tracked_keys_max = value
            case _ if name in live_options.CHECKS or name in of_relay:
                pass
            case _:
                gateway.options[name] = value
    gateway.refresh()
