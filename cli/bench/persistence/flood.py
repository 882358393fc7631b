"""`shmcache bench flood`: what `--aof everysec` risks while clients write as fast as they can."""

import contextlib
import os
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from pathlib import Path
from typing import Annotated, Final

import typer

import shmcache
from shmcache.protocol.attach import open_tailer
from shmcache.protocol.shm import persistence

from ...common.folder import keeper_call
from ...common.options import Json
from ..common.launcher import OPERATION_S_MAX
from ..common.results import Row, emit
from ..common.temporary import snapshot_of
from . import stalls

_DATA_BYTES: Final = 100 << 20
_PIPELINE_BYTES: Final = 2 << 20
_WRITERS: Final = 4
_SAMPLE_S: Final = 0.05


def flood(
    seconds: Annotated[
        float, typer.Option("--seconds", help="Length of each flood.", min=0.1, max=86_400)
    ] = 20,
    workers: Annotated[int, typer.Option("--workers", help="Workers of each instance.", min=1, max=256)] = 16,
    replica: Annotated[
        bool, typer.Option("--replica", help="Add a replica with CURVE, and the rows with stopped processes.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Overwrite 100 MB at full speed with --aof everysec, and measure what a power failure would lose."""
    rows = [
        row for kilobytes in (4, 100) for row in _measure(kilobytes, seconds, workers, has_replica=replica)
    ]
    if replica:
        rows += stalls.measure(workers, min(1, seconds / 20))
    emit(
        {"benchmark": "flood", "seconds": seconds, "workers": workers},
        f"floods of {seconds:g} s",
        rows,
        as_json,
    )


def _measure(kilobytes: int, seconds: float, workers: int, *, has_replica: bool) -> list[Row]:
    with stalls.logged_instance(has_replica=has_replica, workers=workers) as (name, replica, directory):
        syncs, until = stalls.shard_syncs(replica), time.monotonic() + seconds
        with ThreadPoolExecutor(_WRITERS) as pool:
            writers = [
                pool.submit(_write, name, number, kilobytes << 10, until) for number in range(_WRITERS)
            ]
            risk_s, disk_bytes = _watch(name, directory, until)
        times = [one for writer in writers for one in writer.result()]
        keeper = keeper_call(name, "status", timeout=OPERATION_S_MAX)
        syncs_note = f"{stalls.shard_syncs(replica) - syncs} shard syncs of the replica" if replica else ""
    work, megabytes = f"{kilobytes} KB values", len(times) * _PIPELINE_BYTES / 2**20
    return [
        Row(f"{work}: written", megabytes / seconds, "MB/s", note=syncs_note),
        Row(f"{work}: slowest pipeline of 2 MB", max(times), "s"),
        Row(
            f"{work}: oldest write that was not synced",
            risk_s,
            "s",
            note=f"{keeper['overtaken']} log overruns",
        ),
        Row(f"{work}: largest data directory", disk_bytes / 2**20, "MB", note=f"{keeper['made']} snapshots"),
    ]


def _write(name: str, writer: int, value_bytes: int, until: float) -> list[float]:
    """The duration of each pipeline. A failed write ends the benchmark."""
    numbers = range(writer, _DATA_BYTES // value_bytes, _WRITERS)
    items = cycle([(f"key:{number}", os.urandom(value_bytes)) for number in numbers])
    times: list[float] = []
    with shmcache.connect(f"shm://{name}", timeout=OPERATION_S_MAX) as client:
        while (began := time.monotonic()) < until or not times:
            pipeline = client.pipeline(transaction=False)
            for key, value in islice(items, _PIPELINE_BYTES // value_bytes):
                pipeline.set(key, value)
            pipeline.execute()
            times.append(time.monotonic() - began)
    return times


def _watch(name: str, directory: Path, until: float) -> tuple[float, int]:
    """The greatest age of a write that the keeper had not reported as durable, and the largest directory."""
    region = persistence.PersistenceRegion.open(name)
    logs = [open_tailer(shard.log_name, "bench", None) for shard in snapshot_of(name).shards]
    unsynced: deque[tuple[float, list[int]]] = deque()
    risk_s, disk_bytes = 0.0, 0
    while (now := time.monotonic()) < until or not disk_bytes:
        unsynced.append((now, [log.position + log.lag_bytes for log in logs]))
        while unsynced and all(
            region.row(n, persistence.Row.DURABLE) >= end for n, end in enumerate(unsynced[0][1])
        ):
            unsynced.popleft()
        risk_s = max(risk_s, now - unsynced[0][0] if unsynced else 0)
        with contextlib.suppress(FileNotFoundError):
            disk_bytes = max(disk_bytes, sum(path.stat().st_size for path in directory.rglob("*")))
        time.sleep(_SAMPLE_S)
    return risk_s, disk_bytes
