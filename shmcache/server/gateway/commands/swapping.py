"""SWAPDB. All databases lie in one keyspace, so each key of the two gets the name that it has in the other."""

from typing import Any

from ....protocol.commands import SWEEP
from ..databases import number_of
from ..rows import answers


@answers("SWAPDB")
async def swapdb(client: Any, args: list[bytes]) -> Any:
    first, second = number_of(args[1], "invalid first DB index"), number_of(args[2], "invalid second DB index")
    if first != second:
        await client.gateway.ask("FLUSHDB", SWEEP, first, second)
    return "OK"
