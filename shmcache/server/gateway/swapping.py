"""SWAPDB. All databases lie in one keyspace, so each key of the two gets the name that it has in the other.

The workers do that in one sweep. For workers of an earlier release, here or at the primary, the gateway renames some keys at a time.
"""

from collections.abc import Iterator
from itertools import count
from typing import Any, Final

from ..._engine import DATABASE_PREFIXES
from ...client.transactions import divide
from ...errors import ShmcacheError
from ...protocol.commands import SlotMap, slot_of_key
from ...protocol.databases import bare
from .databases import keys_of, number_of, sweep
from .rows import answers
from .transactions import run_divided

_STEP_KEYS: Final = 100
_GONE: Final = "no such key"


@answers("SWAPDB")
async def swapdb(client: Any, args: list[bytes]) -> Any:
    gateway = client.gateway
    first, second = number_of(args[1], "invalid first DB index"), number_of(args[2], "invalid second DB index")
    if first == second or await sweep(gateway, first, second):
        return "OK"
    places: dict[bytes, set[int]] = {}
    for database in (first, second):
        async for keys in keys_of(gateway, database):
            for key in keys:
                places.setdefault(bare(key), set()).add(database)
    found = list(places.items())
    for at in range(0, len(found), _STEP_KEYS):
        commands = [one for key, where in found[at : at + _STEP_KEYS] for one in _exchange(key, where, first, second, gateway.slots)]
        for result in await run_divided(gateway, commands, divide(commands, gateway.slots, by_shard=True)):
            # Others may have deleted it meanwhile.
            if isinstance(result, ShmcacheError) and _GONE not in str(result):
                raise result
    return "OK"


def _exchange(key: bytes, where: set[int], first: int, second: int, slots: SlotMap) -> Iterator[list[Any]]:
    """What changes the places of a key that is in one of the databases, or in both."""
    one, other = DATABASE_PREFIXES[first] + key, DATABASE_PREFIXES[second] + key
    if len(where) == 1:
        yield ["MOVE", one, second] if first in where else ["MOVE", other, first]
        return
    shard = slots.shard_of[slot_of_key(key)]
    names = (b"%bSWAPDB %d %b" % (DATABASE_PREFIXES[first], number, key) for number in count())
    spare = next(name for name in names if slots.shard_of[slot_of_key(name)] == shard)
    yield ["RENAME", one, spare]
    yield ["RENAME", other, one]
    yield ["RENAME", spare, other]
