"""A batch that was split by this node's shards, and then forwarded to a primary with other shards."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from ....errors import Moved, ShmcacheError, Unavailable
from ....protocol.commands import TABLE, has_arity, keys_in
from ....protocol.databases import bare
from ....protocol.scripts import split_caller


def _keys(command: Sequence[Any]) -> set[bytes]:
    """Of any database. A script names its keys without the prefix."""
    args = split_caller(list(command))[0]
    spec = TABLE.get(args[0])
    return set(map(bare, keys_in(spec, args))) if spec is not None and has_arity(spec, args) else set()


async def reroute(
    send: Callable[[Any], Awaitable[Any]], commands: Sequence[Any], results: list[Any]
) -> list[Any]:
    """Send the commands that met the wrong shard again, unless a later one has used their keys since."""
    found, used = list(results), set[bytes]()
    for place in reversed(range(len(commands))):
        if type(found[place]) is not Moved:
            used |= _keys(commands[place])
        elif not used.isdisjoint(_keys(commands[place])):
            found[place] = Unavailable("a failover has moved the keys to another shard; not executed")
    for place, command in enumerate(commands):
        if type(found[place]) is Moved:
            try:
                found[place] = await send(command)
            except ShmcacheError as error:
                found[place] = error
    return found
