"""How many shard streams (`_engine.ShardStream`) a process reads at a time."""

import os

from ...limits import STREAM_THREADS_MAX, STREAM_THREADS_MIN


def stream_threads(shards: int) -> int:
    """Half of the cores, so that the workers keep the other half."""
    return min(shards, STREAM_THREADS_MAX, max(STREAM_THREADS_MIN, len(os.sched_getaffinity(0)) // 2))
