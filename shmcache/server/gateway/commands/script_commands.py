"""SCRIPT KILL, FUNCTION KILL and FUNCTION STATS, which must not wait for the script that they concern; the rest of SCRIPT and FUNCTION goes to the workers."""

import asyncio
from pathlib import Path
from typing import Any

from ...._engine import SCRIPT_NOTICE_S
from ....errors import CommandFailed, ResponseError
from ...common import running_script
from ..arguments import word
from ..connection import Connection
from ..rows import answers


async def _running(client: Connection) -> list[running_script.Running]:
    gateway = client.gateway
    until = gateway.loop.time() + 2 * SCRIPT_NOTICE_S
    while not (found := running_script.find(Path(gateway.settings.folder), gateway.instance)) and gateway.busy.is_on and gateway.loop.time() < until:
        # Clients may have been told of it sooner than it tells of itself.
        await asyncio.sleep(SCRIPT_NOTICE_S / 20)
    return found


async def _kill(client: Connection, *, functions: bool) -> str:
    found = await _running(client)
    if not found:
        raise ResponseError("NOTBUSY", "No scripts in execution right now.")
    concerned = [one for one in found if one.is_function == functions]
    if not concerned:
        raise ResponseError("BUSY", f"Redis is busy running a script. You can only call {'SCRIPT' if functions else 'FUNCTION'} KILL or SHUTDOWN NOSAVE.")
    for one in concerned:
        one.end()
    return "OK"


def _stats(one: running_script.Running) -> dict[bytes, Any]:
    script = {b"name": one.command[1], b"command": one.command, b"duration_ms": running_script.duration_ms(one)}
    return {b"running_script": script, b"engines": one.engines}


async def _carry_out(client: Connection, name: str, args: list[Any]) -> Any:
    part = word(args[1])
    if part == "KILL":
        return await _kill(client, functions=name == "FUNCTION")
    if part == "DEBUG":
        if word(args[2]) == "NO":
            return "OK"
        raise CommandFailed("ERR", "the script debugger is not supported")
    if name == "FUNCTION" and part == "STATS" and (found := [one for one in await _running(client) if one.is_function]):
        return _stats(found[0])
    return await client.gateway.ask(name, *args[1:])


@answers("SCRIPT DEBUG", "SCRIPT EXISTS", "SCRIPT FLUSH", "SCRIPT KILL", "SCRIPT LOAD")
async def script(client: Connection, args: list[Any]) -> Any:
    return await _carry_out(client, "SCRIPT", args)


@answers(
    "FUNCTION DELETE", "FUNCTION DUMP", "FUNCTION FLUSH", "FUNCTION KILL", "FUNCTION LIST", "FUNCTION LOAD", "FUNCTION RESTORE",
    "FUNCTION STATS",
)  # fmt: skip
async def function(client: Connection, args: list[Any]) -> Any:
    return await _carry_out(client, "FUNCTION", args)
