"""The rows `growth`: the slowest calls while an instance fills and gets its huge pages."""

import random
import time
from array import array
from typing import Final

import shmcache

from ..common.results import Row
from ..common.temporary import instance
from .projection import own_page_table_bytes

_VALUE: Final = bytes(1000)


def _slowest(work: str, times_ns: "array[int]") -> Row:
    ordered = sorted(times_ns)
    p50, p99, p999 = (ordered[int(len(ordered) * share)] / 1000 for share in (0.5, 0.99, 0.999))
    return Row(work, ordered[-1] / 1000, "us", p50_us=p50, p99_us=p99, p999_us=p999)


def run(gb: float) -> list[Row]:
    """One client alternates between SET of a new key and GET of a random one."""
    count, now = int(gb * 2**20), time.perf_counter_ns
    sets, gets = array("Q", [0]) * count, array("Q", [0]) * count
    with (
        instance(workers=2, memory=int(gb * 1.25 * 2**30) + 2**25) as name,
        shmcache.connect(f"shm://{name}") as client,
    ):
        before = own_page_table_bytes()
        for number in range(count):
            key, other = str(number), str(random.randint(0, number))
            began = now()
            client.set(key, _VALUE)
            between = now()
            client.get(other)
            sets[number], gets[number] = between - began, now() - between
        tables = (own_page_table_bytes() - before) / 2**20
    rows = [
        _slowest(f"slowest {work} while filling {gb:g} GB", times)
        for work, times in (("SET", sets), ("GET", gets))
    ]
    return [*rows, Row("that client's page tables", tables, "MB")]
