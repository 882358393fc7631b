"""PUBSUB, which the hub answers. PUBLISH and subscriptions are the port's."""

from typing import Any

from ....client.pubsub.hub import asking
from ....errors import CommandFailed, ShmcacheError
from ..arguments import word
from ..connection import Connection
from ..rows import answers, wrong_form


@answers("PUBSUB CHANNELS", "PUBSUB NUMPAT", "PUBSUB NUMSUB", "PUBSUB SHARDCHANNELS", "PUBSUB SHARDNUMSUB")
async def pubsub(client: Connection, args: list[bytes]) -> Any:
    name = word(args[1])
    words = (*args[2:],)
    if name in ("CHANNELS", "SHARDCHANNELS"):
        if len(words) > 1:
            raise wrong_form(args)
        words = words or (b"*",)
    try:
        return (await client.gateway.ask_hub(asking(("PUBSUB", name, *words))))[0]
    except ShmcacheError as error:
        raise CommandFailed("ERR", str(error)) from None
