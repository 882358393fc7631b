"""Lets other tasks run between asyncio calls that need no waiting, such as reads of shared memory.

Without that, `while not await cache.get("done")` would starve the task that sets the key. A call yields after
its work, so that concurrent calls take effect in the order in which they were started.
"""

import sys
from itertools import cycle
from typing import Final

from ...limits import CLIENT_READS_PER_TURN_MAX

is_turn_over: Final = cycle([*[False] * (CLIENT_READS_PER_TURN_MAX - 1), True]).__next__
"""Counts one call of this process. True: the caller has to await `end_turn`. It is native, for speed."""


async def end_turn() -> None:
    """Does nothing under other frameworks than asyncio."""
    if (asyncio := sys.modules.get("asyncio")) and asyncio._get_running_loop() is not None:
        await asyncio.sleep(0)
