"""What the control call `stats` returns; described in docs/reference/metrics.md."""

import os
import resource
import time
from typing import Any

from ... import _engine

_started_ms = 0


def _note_start() -> None:
    global _started_ms
    _started_ms = time.time_ns() // 1_000_000


_note_start()
# Most processes are forked from the supervisor, which has imported this module.
os.register_at_fork(after_in_child=_note_start)


def process_stats() -> dict[str, Any]:
    """This process' own use of the host. Not by psutil, which takes a worker half a millisecond."""
    usage, statm = resource.getrusage(resource.RUSAGE_SELF), os.open("/proc/self/statm", os.O_RDONLY)
    try:
        pages = int(os.read(statm, 256).split()[1])
    finally:
        os.close(statm)
    return {
        "pid": os.getpid(),
        "started_ms": _started_ms,
        "cpu_user_ms": int(usage.ru_utime * 1000),
        "cpu_system_ms": int(usage.ru_stime * 1000),
        "rss_bytes": pages * resource.getpagesize(),
        # Newer kernels tell the number as the folder's size, older ones 0.
        "descriptors": os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd")),
    }


def worker_stats(owner: _engine.Owner, shard: int, clients: int, *, counts_clients: bool = True) -> dict[str, Any]:
    """The shard's own figures at the top level, beside `latencies` by command family and `worker`."""
    figures = owner.stats(counts_clients)
    counters = {"messages": figures.pop("messages"), "refused": figures.pop("refused"), "clients": clients}
    figures["share_bytes"], figures["memory_bytes"] = figures["memory_bytes"], figures.pop("limit_bytes")
    return {
        **figures,
        "shard": shard,
        "latencies": owner.latencies(),
        "worker": counters | process_stats(),
    }


def router_stats(counters: dict[str, Any]) -> dict[str, Any]:
    """The router's figures."""
    return {"router": counters | process_stats()}
