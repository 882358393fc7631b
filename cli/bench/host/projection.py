"""What grows with the data of a node: measured at two sizes with one worker, and projected along a line."""

import itertools
import os
import re
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import numpy as np
import psutil

import shmcache
from shmcache.protocol.wire.codec import encode_commands

from ..common.durable_servers import OurServer
from ..common.region import BATCH, key_of
from ..common.results import Row
from ..common.temporary import replica_of

PROJECTED_GB: Final = 256
_VALUE_BYTES: Final = 200
_RESTARTS: Final = 3
"""The fastest counts, because the projection multiplies any noise."""
_CHECK_BATCHES: Final = 20
_READ_STEP: Final = 16
"""Neighbouring keys share a page, so reading one in so many maps all pages."""
_SPARE_BYTES: Final = 512 << 20
"""What the host must still have available with the replica."""
_UNITS: Final = {
    "page tables of a client": "MB",
    "warm restart": "s",
    "snapshot": "s",
    "restore from disk": "s",
    "full sync": "s",
}


def run(small_gb: float, large_gb: float, folder: Path | None) -> list[Row]:
    measured = {gb: _measure(int(gb * 2**30), folder) for gb in (small_gb, large_gb)}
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


def _measure(data_bytes: int, parent: Path | None) -> tuple[int, dict[str, float]]:
    """Returns the number of keys, and the results."""
    options: dict[str, Any] = {"memory": data_bytes * 9 // 8 + (64 << 20), "log_size": "16MB"}
    with (
        tempfile.TemporaryDirectory(dir=parent) as folder,
        OurServer(Path(folder, "data"), 0, aof="off", relay_listen="tcp://127.0.0.1:0", **options) as server,
    ):
        keys = _fill(server, data_bytes)
        found = {"page tables of a client": _page_table_bytes(server.name, keys) / 2**20}
        if server.region_bytes() + _SPARE_BYTES < psutil.virtual_memory().available:
            began = time.perf_counter()
            with (
                replica_of(server.name, workers=1, **options) as name,
                shmcache.Client(f"shm://{name}") as replica,
            ):
                found["full sync"] = time.perf_counter() - began
                assert replica.dbsize() == keys
        began = time.perf_counter()
        server.save()
        found["snapshot"] = time.perf_counter() - began
        found["warm restart"] = min(_restart_s(server) for _ in range(_RESTARTS))
        server.end()
        server.purge()
        _drop_from_page_cache(Path(folder, "data"))
        found["restore from disk"] = server.start()
        assert server.client.dbsize() == keys
    return keys, found


def _restart_s(server: OurServer) -> float:
    server.end()
    return server.start()


def _fill(server: OurServer, data_bytes: int) -> int:
    """Write random values, which do not compress, until they use that much. Returns the number of keys."""
    batch = bytearray(encode_commands([(b"SET", key_of(n), b"v" * _VALUE_BYTES) for n in range(BATCH)]))
    first = batch.index(key_of(0))
    stride = batch.index(key_of(1)) - first

    def field(at: int, width: int) -> np.ndarray:
        return np.ndarray((BATCH, width), np.uint8, batch, at, (stride, 1))

    # The last three digits of a key are its place in the batch.
    prefixes, values = field(first, len(key_of(0)) - 3), field(batch.index(b"v" * _VALUE_BYTES), _VALUE_BYTES)
    chance = np.random.default_rng(0)
    with closing(server.generator(0)) as generator:
        for keys in itertools.count(0, BATCH):
            if keys % (_CHECK_BATCHES * BATCH) == 0 and server.client.info()["used_memory"] >= data_bytes:
                break
            prefixes[:] = np.frombuffer(key_of(keys)[:-3], np.uint8)
            values[:] = np.frombuffer(chance.bytes(values.size), np.uint8).reshape(values.shape)
            generator.send(bytes(batch))
        generator.settle()
    return keys


def _page_table_bytes(name: str, keys: int) -> int:
    """What this process needs more when a new client has read from every page."""

    def own_bytes() -> int:
        return int(re.findall(r"VmPTE:\s*(\d+)", Path("/proc/self/status").read_text())[0]) << 10

    before = own_bytes()
    with shmcache.Client(f"shm://{name}") as client:
        for number in range(0, keys, _READ_STEP):
            client.get(key_of(number))
        return own_bytes() - before


def _drop_from_page_cache(folder: Path) -> None:
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
