"""The times of single calls. `bench against` loads this module under other releases too."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any, Final

IDLE_S: Final = 0.001
"""A pause before each call, as between the requests of an application: the server falls asleep in it."""
AFTER_IDLE: Final = ", after 1 ms idle"

Call = Callable[[], Any]
Clock = Callable[[], int]


def samples_ns(call: Call, seconds: float, idle_s: float, clock: Clock = time.perf_counter_ns) -> list[int]:
    """Repeats the call for `seconds`. A coroutine function is awaited in a running event loop."""
    if inspect.iscoroutinefunction(call):
        return asyncio.run(_awaited_ns(call, seconds, idle_s, clock))
    samples, until = [], clock() + seconds * 1e9
    while True:
        if idle_s:
            time.sleep(idle_s)
        begun = clock()
        call()
        ended = clock()
        samples.append(ended - begun)
        if ended >= until:
            return samples


async def _awaited_ns(call: Call, seconds: float, idle_s: float, clock: Clock) -> list[int]:
    # The first call in an event loop may have to connect.
    await call()
    samples, until = list[int](), clock() + seconds * 1e9
    while not samples or clock() < until:
        if idle_s:
            # The event loop's timer would round the pause up, to as much as 2 ms.
            time.sleep(idle_s)
        begun = clock()
        await call()
        samples.append(clock() - begun)
    return samples
