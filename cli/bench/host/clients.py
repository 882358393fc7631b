"""The rows `clients`: costs that grow with the number of local client processes."""

import contextlib
import itertools
import multiprocessing
import os
import statistics
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

import psutil

import shmcache
from shmcache._engine import LINE_BYTES
from shmcache.protocol.commands import slot_of_key
from shmcache.server.common.gather import Gatherer
from shmcache.server.common.role import raise_descriptor_limit

from ..common.results import Row
from ..common.temporary import instance, snapshot_of

CLIENTS = 500
WRITERS = 200
_SAMPLES: Final = 15
_BURSTS: Final = 300
_VALUE: Final = bytes(2000)


def _client(name: str, keys: list[str], pipe: Connection) -> None:
    began = time.perf_counter()
    client = shmcache.connect(f"shm://{name}", timeout=60)
    client.get("key")
    pipe.send(time.perf_counter() - began)
    parent = os.getppid()
    while not pipe.poll(1) and os.getppid() == parent:
        pass
    # Enough to go once around both rings of each channel.
    for key, _ in itertools.product(keys, range(LINE_BYTES // len(_VALUE) // 2 + 1)):
        client.getset(key, _VALUE)
    pipe.send(None)
    while os.getppid() == parent:
        time.sleep(1)


@contextlib.contextmanager
def _started(name: str, keys: list[str]) -> Iterator[tuple[Connection, float]]:
    """A client process, and the seconds in which it has attached."""
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()
    with ours:
        with theirs:
            process = context.Process(target=_client, args=(name, keys, theirs))
            process.start()
        try:
            yield ours, ours.recv()
        finally:
            process.kill()
            process.join()
            process.close()


def _scrape_us(name: str) -> float:
    """The CPU time of one worker's serving thread."""
    paths = [Path(f"/proc/{shard.owner_pid}/schedstat") for shard in snapshot_of(name).shards]
    readings = []
    with contextlib.closing(Gatherer(name, "", None)) as gatherer:
        for _ in range(_SAMPLES):
            gatherer.figures(age_s_max=0)
            time.sleep(0.005)
            readings.append(sum(int(path.read_text().split()[0]) for path in paths) / 1000 / len(paths))
    return statistics.median(after - before for before, after in itertools.pairwise(readings))


def _after_burst() -> Row:
    """The worker spins for one client's next request while the other's channel sleeps."""
    with (
        instance(workers=1) as name,
        shmcache.connect(f"shm://{name}") as one,
        shmcache.connect(f"shm://{name}") as other,
    ):
        times = []
        for _ in range(_BURSTS):
            time.sleep(0.002)
            for _ in range(200):
                one.set("one", "value")
            began = time.perf_counter()
            other.set("other", "value")
            times.append(time.perf_counter() - began)
    return Row("SET after another client's burst, 1 worker", statistics.median(times) * 1e6, "us", "<= 25")


def run(workers: int) -> list[Row]:
    raise_descriptor_limit()
    with instance(workers=workers, log_size="1MB") as name, contextlib.ExitStack() as running:
        table = snapshot_of(name).table
        keys = list(
            {table.shard_of(slot_of_key(key)): key for key in map(str, range(100 * workers))}.values()
        )
        # The children then find all modules imported.
        with shmcache.connect(f"shm://{name}") as client:
            client.mset(dict.fromkeys(keys, _VALUE))
        del client
        alone_us = _scrape_us(name)
        pipes, times = zip(
            *(running.enter_context(_started(name, keys)) for _ in range(CLIENTS)), strict=True
        )
        scrape_us, before = _scrape_us(name), psutil.virtual_memory().shared
        for pipe in pipes[:WRITERS]:
            pipe.send(None)
            pipe.recv()
        taken, formula = (
            (psutil.virtual_memory().shared - before) / 2**20,
            WRITERS * workers * LINE_BYTES / 2**20,
        )
    first, last = (statistics.median(some) * 1000 for some in (times[:_SAMPLES], times[-_SAMPLES:]))
    return [
        Row(f"attaching as client {CLIENTS}", last, "ms", ">= 0.5x", "the first", first, first / last),
        Row(
            f"a worker's CPU time for a scrape, {CLIENTS} clients",
            scrape_us,
            "us",
            "<= 200",
            "no client",
            alone_us,
            alone_us / scrape_us,
        ),
        Row(f"channels of {WRITERS} clients", taken, "MB", peer="the formula", peer_value=formula),
        _after_burst(),
    ]
