"""SLOWLOG, LATENCY, MEMORY, DEBUG, MONITOR: looking into the server."""

import asyncio
from typing import Any, Final

from ....client.requests.local import read
from ....errors import CommandFailed, ResponseError, ShmcacheError
from ....limits import RESP_DEBUG_SLEEP_S_MAX
from ....protocol.commands import REDIS_VERSION
from ....protocol.subcommands import help_text
from ...common.administration import slowlog_count
from .. import asking
from ..arguments import real, word
from ..connection import Connection
from ..replies import NIL_ARRAY, Attributed, BigNumber, Members, Push, Verbatim
from ..rows import ROWS, answers, unknown_subcommand, wrong_form
from .latency_commands import note_spike
from .memory_figures import MemoryFigures


@answers("SLOWLOG GET", "SLOWLOG LEN", "SLOWLOG RESET")
async def slowlog(client: Connection, args: list[bytes]) -> Any:
    try:
        return await _slowlog(client, args)
    finally:
        # Afterwards, so that RESET is in the log that it leaves.
        client.gateway.slowlog.note(0.0, args, client.peer, client.name)


async def _slowlog(client: Connection, args: list[bytes]) -> Any:
    log, told = client.gateway.slowlog, client.gateway.administration.slow_entries
    client.gateway.hear()
    match word(args[1]):
        case "LEN":
            return len(log.newest(await told()))
        case "RESET":
            await told(clear=True)
            log.clear()
            return "OK"
    if len(args) > 3:
        raise wrong_form(args)
    count = slowlog_count(args[2:])
    return log.newest(await told(), count)


@answers("MEMORY DOCTOR", "MEMORY MALLOC-STATS", "MEMORY PURGE", "MEMORY STATS", "MEMORY USAGE")
async def memory(client: Connection, args: list[bytes]) -> Any:
    gateway = client.gateway
    match word(args[1]):
        case "USAGE":
            return await gateway.ask("MEMORY", *args[1:])
        case "DOCTOR":
            return Verbatim("No memory problems detected. `shmcache doctor` checks the host.")
        case "PURGE":
            return "OK"
        case "MALLOC-STATS":
            return Verbatim("The data are in shared memory pages: see MEMORY STATS.")
    return MemoryFigures(await gateway.shard_stats(), gateway.client_totals()).stats()


_NOTHING_TO_DO: Final = (
    "CHANGE-REPL-ID", "CLIENT-EVICTION", "DICT-RESIZING", "JMAP", "LISTPACK", "LISTPACK-ENTRIES", "LOADAOF", "PAUSE-CRON", "QUICKLIST-PACKED-THRESHOLD",
    "RELOAD", "REPLYBUFFER", "SET-ACTIVE-EXPIRE", "SET-DISABLE-DENY-SCRIPTS", "STRINGMATCH-LEN",
)  # fmt: skip
"""Test suites give them. The data are in shared memory, not in this process: nothing can be lost by not reading them again."""
_HELP: Final = (
    ("DIGEST", "Return a number that changes with every write."),
    ("ERROR <text>", "Return an error reply with this text."),
    ("OBJECT <key>", "Show the encoding and size of a value."),
    ("PROTOCOL <type>", "Return a reply of this type: string, integer, double, null, array, set, map, attrib, push, verbatim, true, false, bignum."),
    ("SLEEP <seconds>", "Block this connection for that many seconds."),
    *((name, "Do nothing and return OK.") for name in _NOTHING_TO_DO),
    ("HELP", "This text."),
)


@answers("DEBUG")
async def debug(client: Connection, args: list[bytes]) -> Any:
    match word(args[1]):
        case "SLEEP" if len(args) == 3:
            seconds = min(max(0.0, real(args[2])), RESP_DEBUG_SLEEP_S_MAX)
            # This connection only: there is no reason why others should wait.
            await asyncio.sleep(seconds)
            client.gateway.slowlog.note(seconds, args, client.peer, client.name)
            await note_spike(client.gateway, seconds)
            return "OK"
        case "ERROR" if len(args) == 3:
            # For tests of clients: any error that a server could give.
            code, _, text = args[2].decode("utf-8", "replace").partition(" ")
            raise ResponseError(code, text)
        case "OBJECT" if len(args) >= 3:
            return await _object(client, args[2])
        case name if name in _NOTHING_TO_DO:
            return "OK"
        case "PROTOCOL" if len(args) == 3:
            return _protocol(client, word(args[2]))
        case "DIGEST":
            stats = await asking.call_workers(client.gateway, "stats")
            return f"{sum(shard.get('last_stamp', 0) for shard in stats) & ((1 << 160) - 1):040x}"
        case "HELP":
            return help_text("DEBUG", _HELP)
    raise unknown_subcommand(args)


async def _object(client: Connection, key: bytes) -> Any:
    attachment = client.gateway.attachment()
    if attachment is None or not read(attachment, ("EXISTS", key)):
        raise CommandFailed("ERR", "no such key")
    encoding = "raw"
    if "OBJECT" in ROWS:
        try:
            found = await client.gateway.ask("OBJECT", "ENCODING", key)
            encoding = found.decode() if isinstance(found, bytes) else str(found)
        except ShmcacheError:
            encoding = "raw"
    size = await client.gateway.ask("MEMORY", "USAGE", key)
    return f"Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{size} lru:0 lru_seconds_idle:0"


def _protocol(client: Connection, kind: str) -> Any:
    values: dict[str, Any] = {
        "STRING": b"Hello World",
        "INTEGER": 12345,
        "DOUBLE": 3.141,
        "NULL": None,
        "ARRAY": [0, 1, 2],
        "SET": Members((0, 1, 2)),
        "MAP": {0: False, 1: True, 2: False},
        "TRUE": True,
        "FALSE": False,
        "VERBATIM": Verbatim("This is a verbatim\nstring"),
        "PUSH": Push([b"server-cpu-usage", 42]),
        "NULLARRAY": NIL_ARRAY,
        "BIGNUM": BigNumber(1234567999999999999999999999999999999),
        "ATTRIB": Attributed(({b"key-popularity": [b"key:123", 90]}, b"Some real reply following the attribute")),
    }
    if kind not in values:
        raise CommandFailed("ERR", "Wrong protocol type name. Please use one of the following: " + "|".join(values).lower())
    return values[kind]


@answers("MONITOR")
def monitor(client: Connection, args: list[bytes]) -> Any:
    client.is_monitor = True
    client.refresh()
    client.gateway.monitors.add(client)
    client.gateway.refresh()
    return "OK"


@answers("LOLWUT")
def lolwut(client: Connection, args: list[bytes]) -> Any:
    return Verbatim(f"Redis ver. {REDIS_VERSION} (shmcache)\n")
