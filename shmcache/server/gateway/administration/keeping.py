"""Data on disk, which are the keeper's: SAVE and its kin, and what CONFIG and INFO say of snapshots and the append-only file.

An instance that keeps nothing on disk has no keeper; it is started when somebody asks for what only it can do.
"""

import asyncio
import math
import time
from typing import Any, Final

from ....errors import CommandFailed, InstanceNotFound, ShmcacheError
from ....protocol.attach import open_tailer
from ....protocol.shm.persistence import PersistenceRegion, Row, Word
from ...common import live_options
from .. import asking
from ..arguments import integer, syntax, word
from ..connection import Connection
from ..rows import answers

_SAVE_S_MAX: Final = 3_600.0
_LOOK_S: Final = 0.01
_NO_NUMBER: Final = "value is out of range, must be positive"


@answers("SAVE")
async def save(client: Connection, args: list[bytes]) -> Any:
    await make_snapshot(client.gateway)
    return "OK"


@answers("BGSAVE")
async def bgsave(client: Connection, args: list[bytes]) -> Any:
    if len(args) > 2 or (len(args) == 2 and word(args[1]) != "SCHEDULE"):
        raise syntax()
    await _ask(client.gateway, "save", wait=False)
    return "Background saving started"


@answers("BGREWRITEAOF")
async def bgrewriteaof(client: Connection, args: list[bytes]) -> Any:
    await _ask(client.gateway, "save", wait=False)
    return "Background append only file rewriting started"


@answers("LASTSAVE")
async def lastsave(client: Connection, args: list[bytes]) -> Any:
    last = (await status(client.gateway)).get("last_snapshot")
    return int(last["ended_ms"] // 1000 if last else client.gateway.started)


@answers("WAITAOF")
async def waitaof(client: Connection, args: list[bytes]) -> Any:
    local, replicas = integer(args[1], _NO_NUMBER), integer(args[2], _NO_NUMBER)
    timeout_ms = integer(args[3], "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandFailed("ERR", "timeout is negative")
    if local not in (0, 1) or replicas < 0:
        raise CommandFailed("ERR", _NO_NUMBER)
    if replicas:
        raise CommandFailed("ERR", "replicas do not report their fsyncs: numreplicas must be 0. Use WAIT for acknowledgements of replicas")
    gateway = client.gateway
    region = _region_of(gateway.instance)
    if region is None or not region.word(Word.STATE):
        if local:
            raise CommandFailed("ERR", "WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
        return [0, 0]
    try:
        wanted = _positions(gateway.attachment())
        until = time.monotonic() + (timeout_ms / 1000 if timeout_ms else math.inf)
        while not (is_there := all(region.row(shard, Row.DURABLE) >= position for shard, position in wanted.items())):
            if not local or time.monotonic() >= until:
                break
            await asyncio.sleep(_LOOK_S)
        return [int(is_there), 0]
    finally:
        region.close()


def _region_of(instance: str) -> PersistenceRegion | None:
    try:
        return PersistenceRegion.open(instance)
    except InstanceNotFound:
        return None


def _positions(attachment: Any) -> dict[int, int]:
    """Where each shard's log ends now."""
    found = {}
    for record in attachment.snapshot.shards if attachment is not None else ():
        tailer = open_tailer(record.log_name, "waitaof", None)
        found[record.shard] = tailer.position
        tailer.close()
    return found


async def make_snapshot(gateway: Any) -> None:
    """Return when it is on the disk. Raises ShmcacheError."""
    await _ask(gateway, "save", _SAVE_S_MAX, wait=True)


async def _ask(gateway: Any, call: str, timeout: float = 10.0, **arguments: Any) -> Any:
    await asking.start(gateway, "keeper")
    return await asking.call_process(gateway, "keeper", call, timeout, **arguments)


async def _told(gateway: Any) -> dict[str, Any]:
    """What the keeper says of itself; nothing if there is none. Raises ShmcacheError if it does not answer."""
    if not asking.is_there(gateway, "keeper"):
        return {}
    found: dict[str, Any] = await asking.call_process(gateway, "keeper", "status")
    return found


async def status(gateway: Any) -> dict[str, Any]:
    """The same, for those who can do without: nothing if it does not answer."""
    try:
        return await _told(gateway)
    except ShmcacheError:
        return {}


def _options(gateway: Any, found: dict[str, Any]) -> dict[str, str]:
    return live_options.shown_by_keeper(found, gateway.options.get(live_options.SYNC, "everysec"))


async def options(gateway: Any) -> dict[str, str]:
    """As CONFIG GET shows them."""
    return _options(gateway, await status(gateway))


async def change(gateway: Any, wanted: dict[str, Any]) -> None:
    """Carry out CONFIG SET of some of these options. Raises ShmcacheError."""
    before = _options(gateway, await _told(gateway))
    # It is remembered while there is no file.
    gateway.options[live_options.SYNC] = (before | wanted)[live_options.SYNC]
    for settings, call, arguments in live_options.for_keeper(before, wanted):
        await asking.start(gateway, "keeper", **settings)
        await asking.call_process(gateway, "keeper", call, **arguments)
