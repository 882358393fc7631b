"""SWAPDB. All databases lie in one keyspace, so each key of the two gets the name that it has in the other."""

from functools import partial
from typing import Any

from ....client.requests.legacy import swap_steps
from ....client.routing.exchange import Patience
from ....limits import RESP_TIMEOUT_S
from ..databases import number_of, sweep
from ..rows import answers


@answers("SWAPDB")
async def swapdb(client: Any, args: list[bytes]) -> Any:
    gateway = client.gateway
    first, second = number_of(args[1], "invalid first DB index"), number_of(args[2], "invalid second DB index")
    if first != second and not await sweep(gateway, first, second):
        await gateway.run(swap_steps(gateway.route, first, second, partial(Patience.after, RESP_TIMEOUT_S)))
    return "OK"
