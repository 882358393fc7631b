"""Numbers and doorbells of the workers and gateway threads that wait for acknowledgements."""

from typing import Final

from ..._engine import ACKS_LAYOUT
from ...limits import RESP_THREADS_MAX

_FIRST_THREAD: Final = ACKS_LAYOUT["FIRST_PORT_WAITER"]


def first_waiter(gateway: int) -> int:
    """The number of a gateway's first I/O thread. A worker's number is its shard."""
    return _FIRST_THREAD + gateway * RESP_THREADS_MAX


def doorbell_name(waiter: int) -> str:
    """A thread's log tailers have the same name."""
    if waiter < _FIRST_THREAD:
        return f"w{waiter}"
    gateway, thread = divmod(waiter - _FIRST_THREAD, RESP_THREADS_MAX)
    return f"gateway{gateway}t{thread}" if thread else f"gateway{gateway}"
