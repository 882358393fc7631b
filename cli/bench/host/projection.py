"""What grows with the data of a node: measured at two sizes with one worker, and projected along a line."""

import contextlib
import re
import signal
from functools import partial
from pathlib import Path
from typing import Final

import shmcache

from ..bulk.operations import Run
from ..bulk.servers import Ours
from ..common.dataset import Dataset, NoMemory
from ..common.region import key_of
from ..common.results import Row

PROJECTED_GB: Final = 256
_VALUE: Final = "?" * 200
"""Random bytes, which do not compress."""
_RESTARTS: Final = 3
"""The fastest counts, because the projection multiplies any noise."""
_READ_STEP: Final = 16
"""Neighbouring keys share a page, so reading one in so many maps all pages."""
_UNITS: Final = {
    "page tables of a client": "MB",
    "warm restart": "s",
    "snapshot": "s",
    "restore from disk": "s",
    "full sync": "s",
}


def run(small_gb: float, large_gb: float, folder: Path | None) -> list[Row]:
    measured = {gb: _measure(Dataset.of_size(_VALUE, gb), folder) for gb in (small_gb, large_gb)}
    rows = []
    for work, unit in _UNITS.items():
        for gb, (keys, found) in measured.items():
            note = f"{keys:,} keys" if work in found else "the host has no memory for a replica"
            rows.append(Row(f"{work}, {gb:g} GB", found.get(work), unit, note=note))
        points = [(gb, found[work]) for gb, (_, found) in measured.items() if work in found]
        if len(points) == len(measured):
            rows.append(Row(f"{work}, {PROJECTED_GB} GB", project(*points), unit, note="projected"))
    return rows


def project(small: tuple[float, float], large: tuple[float, float]) -> float:
    """From two points (GB, result). A result that falls with the size is noise, and counts as constant."""
    slope = max(0.0, (large[1] - small[1]) / (large[0] - small[0]))
    return large[1] + slope * (PROJECTED_GB - large[0])


def _measure(data: Dataset, parent: Path | None) -> tuple[int, dict[str, float]]:
    """Returns the number of keys, and the results."""
    with Run("shmcache", partial(Ours, workers=1), data, parent) as steps:
        steps.replay()
        # Clients of one process share their mapping, and this one has read from it.
        steps.server.client.close()
        found = {"page tables of a client": _page_table_bytes(steps.server.name, data.keys) / 2**20}
        with contextlib.suppress(NoMemory):
            found["full sync"] = steps.sync().seconds
        found["snapshot"] = steps.snapshot().seconds
        restore = steps.restore()
        found["restore from disk"] = restore.seconds + restore.start_s
        found["warm restart"] = min(_restart_s(steps.server) for _ in range(_RESTARTS))
    return data.keys, found


def _restart_s(server: Ours) -> float:
    server.end(signal.SIGTERM)
    return server.start()


def own_page_table_bytes() -> int:
    return int(re.findall(r"VmPTE:\s*(\d+)", Path("/proc/self/status").read_text())[0]) << 10


def _page_table_bytes(name: str, keys: int) -> int:
    """What this process needs more when a new client has read from every page."""
    before = own_page_table_bytes()
    with shmcache.Client(f"shm://{name}") as client:
        for number in range(0, keys, _READ_STEP):
            client.get(key_of(number))
        return own_page_table_bytes() - before
