"""Numbers and doorbells of the workers and gateway threads that wait for acknowledgements."""

from typing import Final

from ..._engine import ACKS_LAYOUT
from ...limits import RESP_THREADS_MAX, RESP_WORKERS_PER_THREAD

_FIRST_THREAD: Final = ACKS_LAYOUT["FIRST_PORT_WAITER"]
_BLOCK: Final = 16
"""Threads are numbered in blocks of this size, from which relays of all releases derive the same names."""
_BLOCKS: Final = (ACKS_LAYOUT["WAITERS"] - _FIRST_THREAD) // _BLOCK


def port_threads(wanted: int, shards: int, processes: int) -> int:
    """The I/O threads of each gateway. `wanted`: `--resp-threads`."""
    threads = wanted or min(RESP_THREADS_MAX, shards // RESP_WORKERS_PER_THREAD) // processes
    return max(1, min(threads, _BLOCKS // processes * _BLOCK))


def first_waiter(gateway: int, threads: int) -> int:
    """The number of a gateway's first I/O thread. A worker's number is its shard."""
    return _FIRST_THREAD + gateway * -(-threads // _BLOCK) * _BLOCK


def doorbell_name(waiter: int) -> str:
    """A thread's log tailers have the same name."""
    if waiter < _FIRST_THREAD:
        return f"w{waiter}"
    gateway, thread = divmod(waiter - _FIRST_THREAD, _BLOCK)
    return f"gateway{gateway}t{thread}" if thread else f"gateway{gateway}"
