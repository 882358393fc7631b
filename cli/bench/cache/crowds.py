"""Many forked processes that do one thing at the same moment."""

import contextlib
import gc
import mmap
import os
import signal
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from ..common.launcher import WAIT_S_MAX, wait_for

GetOrCompute = Callable[[str, Callable[[], Any]], Any]
LOAD_S = 0.2


def _numbers(count: int) -> "memoryview[float]":
    """Zeros that forked processes share."""
    return memoryview(mmap.mmap(-1, 8 * count)).cast("d")


@contextlib.contextmanager
def _forked(count: int, work: Callable[[int], object]) -> Iterator[list[int]]:
    """They stay until the block ends: the end of a process takes more time than what is measured."""
    pids: list[int] = []
    gc.freeze()
    try:
        for place in range(count):
            if pid := os.fork():
                pids.append(pid)
                continue
            try:
                work(place)
                time.sleep(WAIT_S_MAX)
            except Exception:
                traceback.print_exc()
            finally:
                os._exit(0)
        yield pids
    finally:
        gc.unfreeze()
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        for pid in pids:
            os.waitpid(pid, 0)


def at_once(count: int, *steps: Callable[[int], float]) -> list[float]:
    """Each step begins in all processes together, when all have done the one before. The last one's results, not 0."""
    results, gates = [_numbers(count) for _ in steps], [os.pipe() for _ in steps]

    def work(place: int) -> None:
        for step, result, (gate, _) in zip(steps, results, gates, strict=True):
            os.read(gate, 1)
            result[place] = step(place)

    try:
        with _forked(count, work):
            for result, (_, gate) in zip(results, gates, strict=True):
                os.write(gate, bytes(count))
                wait_for("its processes", lambda result=result: all(result), 0.05)  # type: ignore[misc]
    finally:
        for fd in (fd for pair in gates for fd in pair):
            os.close(fd)
    return list(results[-1])


def stampede(get_or_compute: GetOrCompute, count: int) -> tuple[int, float]:
    """All miss one key: the loads, and seconds from the end of the first to the last answer.

    A load takes 200 ms, and lasts until all have asked. Two rounds before it connect the processes and warm their code.
    """

    def round_of(key: str, loaded_at: "memoryview[float]") -> Callable[[int], float]:
        asked = _numbers(count)

        def miss(place: int) -> float:
            def load() -> str:
                wait_for("its processes", lambda: all(asked), 0.05)
                time.sleep(LOAD_S)
                loaded_at[place] = time.monotonic()
                return "value"

            asked[place] = 1
            get_or_compute(key, load)
            return time.monotonic()

        return miss

    rounds = [_numbers(count) for _ in range(3)]
    answered_at = at_once(count, *(round_of(f"crowd:{number}", found) for number, found in enumerate(rounds)))
    loads = list(filter(None, rounds[-1]))
    return len(loads), max(answered_at) - min(loads)


def succession(get_or_compute: GetOrCompute, key: str) -> float:
    """Seconds from the kill of a loader until a waiter begins to load."""
    began_at = _numbers(2)

    def work(place: int) -> None:
        def load() -> None:
            began_at[place] = time.monotonic()
            time.sleep(WAIT_S_MAX)

        wait_for("its processes", lambda: place == 0 or began_at[0], 0.005)
        get_or_compute(key, load)

    with _forked(2, work) as (loader, _):
        wait_for("its processes", lambda: began_at[0], 0.005)
        time.sleep(0.3)
        killed_at = time.monotonic()
        os.kill(loader, signal.SIGKILL)
        wait_for("its processes", lambda: began_at[1], 0.05)
    return began_at[1] - killed_at
