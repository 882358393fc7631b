"""SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE. The keeper executes them, and is started on demand."""

from typing import Any

from ..arguments import syntax, word
from ..connection import Connection
from ..rows import answers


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
    return administration.last_save_s(await administration.disk_status())
