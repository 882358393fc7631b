"""SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE and WAITAOF. The keeper executes them, and is started on demand."""

import asyncio
import math
import time
from typing import Any, Final

from ....errors import CommandFailed, InstanceNotFound
from ....protocol.attach import open_tailer
from ....protocol.shm.persistence import PersistenceRegion, Row, Word
from .. import blocking
from ..arguments import integer, syntax, word
from ..connection import Connection
from ..rows import answers

_LOOK_S: Final = 0.01
_NO_NUMBER: Final = "value is out of range, must be positive"


@answers("SAVE")
async def save(client: Connection, args: list[bytes]) -> Any:
    await client.gateway.administration.save(wait=True)
    return "OK"


@answers("BGSAVE")
async def bgsave(client: Connection, args: list[bytes]) -> Any:
    if len(args) > 2 or (len(args) == 2 and word(args[1]) != "SCHEDULE"):
        raise syntax()
    await client.gateway.administration.save(wait=False)
    return "Background saving started"


@answers("BGREWRITEAOF")
async def bgrewriteaof(client: Connection, args: list[bytes]) -> Any:
    await client.gateway.administration.save(wait=False)
    return "Background append only file rewriting started"


@answers("LASTSAVE")
async def lastsave(client: Connection, args: list[bytes]) -> Any:
    administration = client.gateway.administration
    return administration.last_save_s(await administration.keeper_status_or_empty())


@answers("WAITAOF")
async def waitaof(client: Connection, args: list[bytes]) -> Any:
    local = integer(args[1])
    if local not in (0, 1):
        raise CommandFailed("ERR", "value is out of range, value must between 0 and 1")
    if (replicas := integer(args[2], _NO_NUMBER)) < 0:
        raise CommandFailed("ERR", _NO_NUMBER)
    timeout_ms = integer(args[3], "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandFailed("ERR", "timeout is negative")
    if timeout_ms + time.time() * 1000 >= 1 << 63:
        raise CommandFailed("ERR", "timeout is out of range")
    if replicas:
        raise CommandFailed("ERR", "replicas do not report their fsyncs: numreplicas must be 0. Use WAIT for acknowledgements of replicas")
    gateway = client.gateway
    region = _region_of(gateway.instance)
    if region is None or not region.word(Word.STATE):
        if local:
            raise CommandFailed("ERR", "WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
        return [0, 0]
    wanted = _positions(gateway.attachment())

    def is_durable() -> bool:
        return bool(wanted) and all(region.row(shard, Row.DURABLE) >= position for shard, position in wanted.items())

    async def until_durable() -> None:
        until = time.monotonic() + (timeout_ms / 1000 if timeout_ms else math.inf)
        while not is_durable() and time.monotonic() < until:
            await asyncio.sleep(_LOOK_S)

    try:
        if local and not is_durable():
            await blocking.block(client, until_durable())
        return [int(is_durable()), 0]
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
