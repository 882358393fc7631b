"""CONFIG notify-keyspace-events: which changes of keys the hub tells its subscribers. It holds for the instance, not for one gateway."""

from typing import Any

from ....client.hub import calling
from ....errors import ShmcacheError
from ...common import live_options
from .. import asking


async def current(gateway: Any) -> str:
    """The letters in force; none if there is no hub."""
    try:
        found: dict[str, str] = (await gateway.ask_hub(calling("notify")))[0]
    except ShmcacheError:
        return ""
    return found["letters"]


async def change(gateway: Any, letters: str) -> None:
    """Have the hub, and its successors, tell these. Raises ShmcacheError."""
    wanted = live_options.for_hub(await current(gateway), letters)
    await asking.call_supervisor(gateway, "start", role="hub", settings={"notify": wanted})
    await gateway.ask_hub(calling("notify", letters=wanted))
