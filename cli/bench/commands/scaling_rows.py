"""The measurements of `shmcache bench scaling`."""

import itertools
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import shmcache

from ..common import temporary
from ..common.results import Row
from ..common.timing import cpu_time_ns, without_garbage_collection
from .scaling_cases import CASES, Case, Command

GROWTH: Final = 10
RATIO_MAX: Final = 15
_REPEATS_MAX: Final = 3
"""A ratio above the target is measured again, because a busy host can only add CPU time."""
_TIMEOUT_S: Final = 600.0
_SETTLE_S: Final = 0.005
"""The CPU clock of another process lags while that process runs, so the workers must be asleep."""
_BYTES_PER_ELEMENT: Final = 2_000
_FILLER: Final = bytes(1_000)
_LARGE_FORM: Final[dict[str, Any]] = {f"{kind}_compact_bytes": 63 for kind in ("hash", "set", "zset")}
"""With the defaults, the smaller collection of a short run would be compact by size, and far cheaper."""
_FILLERS_MIN: Final = 5_000
"""A full cache has a filler for each element, and at least so many: each worker needs a megabyte."""


def run(
    elements: int, worker_counts: Sequence[int], policies: Sequence[str], names: Sequence[str]
) -> list[Row]:
    """A row has its worst ratio of all worker counts and policies, alone and in a transaction."""
    worst: dict[str, tuple[float, str]] = {}
    for workers in worker_counts:
        memory = max(64 << 20, elements * _BYTES_PER_ELEMENT) * workers
        with (
            temporary.instance(workers=workers, memory=memory, **_LARGE_FORM) as instance,
            shmcache.connect(f"shm://{instance}", timeout=_TIMEOUT_S) as client,
        ):
            clock = _cpu_clock(instance)
            for policy, name, is_transaction in itertools.product(policies, names, (False, True)):
                if CASES[name].is_full and policy == "noeviction":
                    continue
                client.execute_command("CONFIG", "SET", "maxmemory-policy", policy)
                measure = partial(_cpu_ns, client, clock, memory, CASES[name], is_transaction)
                small_ns, large_ns = _best(measure, elements)
                note = f"{small_ns / 1e6:.1f} and {large_ns / 1e6:.1f} ms with {policy}, {workers} worker(s)"
                found = large_ns / small_ns, note + ", in a transaction" * is_transaction
                worst[name] = max(worst.get(name, found), found)
    return [Row(name, ratio, "ratio", f"<= {RATIO_MAX}", note=note) for name, (ratio, note) in worst.items()]


def _best(measure: Callable[[int], int], elements: int) -> tuple[int, int]:
    small_ns, large_ns = measure(elements // GROWTH), measure(elements)
    for _ in range(_REPEATS_MAX - 1):
        if large_ns > RATIO_MAX * small_ns:
            large_ns = min(large_ns, measure(elements))
    return small_ns, large_ns


def _cpu_clock(instance: str) -> Callable[[], int]:
    """The CPU time of all workers and of this client, which executes some reads itself, in nanoseconds."""
    pids = [shard.owner_pid for shard in temporary.snapshot_of(instance).shards]

    def read() -> int:
        time.sleep(_SETTLE_S)
        return time.thread_time_ns() + sum(map(cpu_time_ns, pids))

    return read


def _cpu_ns(
    client: shmcache.Client,
    clock: Callable[[], int],
    memory: int,
    case: Case,
    is_transaction: bool,
    elements: int,
) -> int:
    def send(commands: list[Command], *, transaction: bool = False) -> None:
        pipeline = client.pipeline(transaction=transaction)
        for command in commands:
            pipeline.execute_command(*command)
        pipeline.execute()

    client.flushall()
    client.execute_command("CONFIG", "SET", "maxmemory", memory)
    send([command for fill in case.fills for command in fill(elements)])
    if case.is_full:
        keys = max(_FILLERS_MIN, elements)
        send([("SET", f"filler:{number}", _FILLER, "EX", 3600) for number in range(keys)])
        client.execute_command("CONFIG", "SET", "maxmemory", client.info("memory")["used_memory"])
    commands = case.commands(elements)
    # Python's garbage collections would make large replies look superlinear.
    with without_garbage_collection():
        before_ns = clock()
        send(commands, transaction=is_transaction)
        return clock() - before_ns
