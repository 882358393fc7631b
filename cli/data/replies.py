"""Executes a command for `exec`, and gives its reply the form that Redis sends in RESP2.

It uses the steps below the client's methods, because the methods turn replies into Python values.
"""

import sys
from functools import partial
from itertools import chain
from typing import Any, Final

from shmcache._engine import encode_reply, without_prefixes
from shmcache.client.pubsub.hub import PUBLISHING
from shmcache.client.requests import administration
from shmcache.client.requests.blocking_commands.parking import park_steps
from shmcache.client.requests.blocking_commands.waiting import WAITING, waiting_steps
from shmcache.client.requests.cursors import CURSOR_AT
from shmcache.client.requests.execution import execute_command
from shmcache.errors import CommandFailed
from shmcache.protocol.commands import TABLE, Args

from .redis_cli import AT_REDIS_PORT, COMMANDS

_STARTED: Final = {
    "BGSAVE": "Background saving started",
    "BGREWRITEAOF": "Background append only file rewriting started",
}
_ALL_SECTIONS: Final = frozenset({b"all", b"default", b"everything"})


def is_command(name: str) -> bool:
    return name in {*TABLE, *administration.COMMANDS, *PUBLISHING, "PUBSUB", "WAIT", "WAITAOF"}


def redis_reply(client: Any, args: Args) -> Any:
    """None, an int, bytes, a status as str, or a list of these and of errors. Raises ShmcacheError."""
    name = args[0]
    if name in COMMANDS:
        raise CommandFailed("ERR", f"exec cannot run {name}: {COMMANDS[name]}")
    if name in PUBLISHING:
        return client.execute_command(*args)
    if name == "PUBSUB":
        return _pubsub(client, *args[1:])
    result = _wait(client, args) if name in WAITING and len(args) > 2 else _execute(client, args)
    if name in CURSOR_AT:
        return [b"%d" % int(result[0]), result[1]]
    if name == "CONFIG" and isinstance(result, dict):
        return [str(part).encode() for part in chain(*result.items())]
    if name == "SLOWLOG" and isinstance(result, list):
        # Workers know neither the client's address nor its name.
        return [[*entry, b"", b""] for entry in result]
    if name == "INFO":
        return _sections(result, {word.lower() for word in args[1:]})
    return _STARTED.get(name) or _as_resp2(result)


def _unprefixed(client: Any, args: Args, result: Any) -> Any:
    return without_prefixes(args, result) if client._database else result


def _execute(client: Any, args: Args) -> Any:
    steps = execute_command(client._session, client._session.entered(args), client._deadline(None))
    return _unprefixed(client, args, client._drive(steps))


def _wait(client: Any, args: Args) -> Any:
    park = partial(park_steps, timeout=client.timeout, finish=partial(_unprefixed, client))
    steps, result = waiting_steps(args, client._session, park), None
    while True:
        try:
            step = steps.send(result)
        except StopIteration as end:
            return end.value
        result = _execute(client, step) if isinstance(step, tuple) else client._drive(step)


def _pubsub(client: Any, subcommand: bytes = b"", *names: bytes) -> Any:
    match subcommand.decode("latin-1").lower():
        case "channels" | "shardchannels" as query if len(names) < 2:
            return getattr(client, f"pubsub_{query}")(*names)
        case "numsub" | "shardnumsub" as query:
            return list(chain(*getattr(client, f"pubsub_{query}")(*names)))
        case "numpat" if not names:
            return client.pubsub_numpat()
    raise CommandFailed("ERR", "unknown subcommand or wrong number of arguments for 'pubsub' command")


def _sections(info: bytes, wanted: set[bytes]) -> bytes:
    """Workers always send all of their sections. All are kept if a wanted one is not among them."""
    if not wanted or wanted & _ALL_SECTIONS:
        return info
    sections = {part.split()[1].lower(): part for part in info.strip().split(b"\r\n\r\n")}
    if wanted - sections.keys():
        print(f"shmcache: exec has only these sections; for others, {AT_REDIS_PORT}", file=sys.stderr)
        return info
    return b"\r\n".join(part + b"\r\n" for name, part in sections.items() if name in wanted)


def _as_resp2(value: Any) -> Any:
    """FUNCTION and scripts can return the types of RESP3."""
    match value:
        case dict():
            return _as_resp2(list(chain(*value.items())))
        case list() | tuple():
            return list(map(_as_resp2, value))
        case bool():
            return int(value)
        case float():
            return encode_reply((), value, False, lambda number: (",", number)).split()[1]
    return value
