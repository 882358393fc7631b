"""Linux may queue a request's thread behind the supervisor, so periodic work is done in pieces."""

import os
import time
from typing import Final

_PIECE_NS: Final = 100_000
"""On a saturated host each yield costs a time slice, so they are not more frequent than this."""
_yielded_at_ns = 0


def give_way() -> None:
    """Let a waiting thread run, if this one has worked for a while."""
    global _yielded_at_ns
    if time.thread_time_ns() - _yielded_at_ns > _PIECE_NS:
        os.sched_yield()
        _yielded_at_ns = time.thread_time_ns()
