"""Misses of an instance whose keys all lie in one of four shards, against one shard with all the memory."""

import itertools
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

import shmcache
from shmcache._engine import key_slot
from shmcache.protocol.shm.slot_table import SlotTable

from ..common import temporary
from ..common.results import Row
from .replay import key_of
from .trace import Trace

_SHARDS: Final = 4
_MEMORY_BYTES: Final = 64 << 20
_OVERHEAD_BYTES: Final = 48
_GROUP: Final = "All keys in one of four shards"


def rows(name: str, trace: Trace, percent: float, policy: str) -> Iterator[Row]:
    """Values are as large as makes the memory hold `percent` of the keys. Each instance starts empty."""
    value = bytes(max(1, int(_MEMORY_BYTES / max(1, trace.unique * percent / 100)) - _OVERHEAD_BYTES))
    tags = (b"{%d}" % number for number in itertools.count())
    tag = next(tag for tag in tags if SlotTable(_SHARDS).shard_of(key_slot(tag)) == 0)
    keys = [tag + key_of(number) for number in trace.ids.tolist()]
    options = {"memory": _MEMORY_BYTES, "policy": policy}
    whole, _ = _replay(keys, value, workers=1, **options)
    for work, target, is_fixed in (("memory moves", "<= 1.05", False), ("--fixed-shares", "", True)):
        misses, seconds = _replay(keys, value, workers=_SHARDS, fixed_shares=is_fixed, **options)
        note = f"{misses / len(keys):.4f} against {whole / len(keys):.4f} of one shard, in {seconds:.0f} s"
        yield Row(f"{name}, {percent:g} %: {work}", misses / whole, "ratio", target, note=note, group=_GROUP)


def _replay(keys: Sequence[bytes], value: bytes, **options: Any) -> tuple[int, float]:
    """GET each key, and SET it after a miss. Returns the misses and the seconds."""
    with temporary.instance(**options) as name, shmcache.connect(f"shm://{name}", timeout=30) as client:
        misses, began = 0, time.monotonic()
        for key in keys:
            if client.get(key) is None:
                misses += 1
                client.set(key, value)
        return misses, time.monotonic() - began
