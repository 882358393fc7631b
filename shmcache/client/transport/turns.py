"""Lets other tasks run between asyncio calls that need no waiting, such as reads of shared memory.

Without that, `while not await cache.get("done")` would starve the task that sets the key. A call yields after
its work, so that concurrent calls take effect in the order in which they were started.
"""

import sys
from itertools import cycle
from typing import Any, Final

from ...limits import CLIENT_READS_PER_TURN_MAX

is_turn_over: Final = cycle([*[False] * (CLIENT_READS_PER_TURN_MAX - 1), True]).__next__
"""Counts one call of this process. True: the caller has to await `end_turn`. It is native, for speed."""


def running_asyncio() -> Any:
    """The module `asyncio` if its event loop runs in this thread, else None. It is never imported here."""
    asyncio = sys.modules.get("asyncio")
    # Its import may be under way, in another thread or below a signal handler.
    running_loop = getattr(asyncio, "_get_running_loop", None)
    return asyncio if running_loop and running_loop() is not None else None


async def end_turn() -> None:
    """Does nothing under other frameworks than asyncio."""
    if asyncio := running_asyncio():
        await asyncio.sleep(0)
