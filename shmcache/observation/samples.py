"""The samplers of an instance's shards (engine/shm/src/samples.rs)."""

import time
from collections.abc import Callable

from .. import _engine
from ..errors import LayoutMismatch, Unavailable
from ..limits import SAMPLES_POLL_S
from ..protocol.shm.directory import Directory
from ..protocol.shm.regions import opened


def open_samplers(directory: Directory) -> list[_engine.Sampler]:
    """One for each shard. Raises InstanceNotFound, LayoutMismatch."""
    absent = f"instance {directory.instance!r} is starting or stopping"
    samplers = []
    for record in directory.snapshot().shards:
        with opened(record.data_name, absent) as data, opened(record.hints_name, absent, writable=True) as hints:
            try:
                samplers.append(_engine.Sampler(data, hints))
            except _engine.EngineError as error:
                raise LayoutMismatch(f"shard {record.shard} of instance {directory.instance!r}: {error}") from None
    return samplers


def await_sampling(instance: str, poll: Callable[[], list[int]], timeout: float) -> None:
    """Call `poll`, which returns the shards that do not sample, until there are none. Raises Unavailable."""
    until = time.monotonic() + timeout
    while silent := poll():
        if time.monotonic() > until:
            raise Unavailable(
                f"shard {silent[0]} of instance {instance!r} does not sample accesses: its worker is "
                "stopped or hangs, or /dev/shm is full"
            )
        time.sleep(SAMPLES_POLL_S)
