"""The rows `stages`: which processes spend the CPU time of a request when there are many workers."""

import contextlib
import os
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import psutil

import shmcache
from shmcache.server.common.ack_waiters import port_threads

from ..commands import queue_rows
from ..commands.worker_rows import cross_counts, per_transaction
from ..common.contest import OURS, RunFailed, Server
from ..common.launcher import HOST, PeerMissing, free_port
from ..common.results import Row, missing
from ..common.temporary import instance, snapshot_of, tcp_endpoint
from .idle import role_of

SECONDS = 3.0
_PAIR: Final = ("key:__rand_int__", "v" * 64)
_WORKS: Final = {
    "SET": ("SET", *_PAIR),
    "SET in pipelines of 16": ("-P", "16", "SET", *_PAIR),
    "GET": ("GET", _PAIR[0]),
    "MSET of 10": ("MSET", *_PAIR * 10),
}
_GATEWAY_PYTHON: Final = "gateway's Python"
_JOBS_PER_S: Final = 200
_INFOS_PER_S: Final = 100


@contextlib.contextmanager
def server(workers: int, **options: Any) -> Iterator[tuple[str, Server]]:
    """It has as many I/O threads as it would with a core for each worker."""
    port = free_port()
    options |= {"resp": f"{HOST}:{port}", "resp_threads": port_threads(0, workers, 1)}
    with instance(label="-host", workers=workers, **options) as name:
        yield name, Server(OURS, port, f"shm://{name}", psutil.Process(snapshot_of(name).supervisor_pid))


def cpu_us(ours: Server) -> Counter[str]:
    """The CPU time so far, by role."""
    found = Counter[str]()
    for process in ours.process.children():
        role = role_of(process)
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            stage = _GATEWAY_PYTHON if (role, thread.name) == ("gateway", str(process.pid)) else role
            with contextlib.suppress(OSError):
                found[stage] += int((thread / "schedstat").read_text().split()[0]) // 1000
    return found


def _load(ours: Server, words: tuple[str, ...]) -> tuple[float, dict[str, float]]:
    """Requests a second, and each role's microseconds for one."""
    if not (program := shutil.which("redis-benchmark")):
        raise PeerMissing("redis-benchmark is not installed")
    threads, requests = len(os.sched_getaffinity(0)) // 4, 800
    options = f"-h {HOST} -p {ours.port} -r 100000 -c {50 * max(1, threads)}" + f" --threads {threads}" * (
        threads > 1
    )
    while True:
        before, began = cpu_us(ours), time.monotonic()
        command = [program, *options.split(), "-n", str(requests), *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        took_s = time.monotonic() - began
        if done.returncode:
            raise RunFailed(done.stderr.strip()[-200:])
        # The first run opens the channels.
        if took_s >= SECONDS / 2 and requests > 800:
            return requests / took_s, {role: us / requests for role, us in (cpu_us(ours) - before).items()}
        requests = int(requests * max(2, SECONDS / took_s))


def _work(name: str, ours: Server, work: str) -> Row:
    before = cross_counts(name)
    rate, us = _load(ours, _WORKS[work])
    stages = ", ".join(f"{role} {us.get(role, 0):.2f}" for role in ("gateway", _GATEWAY_PYTHON, "worker"))
    notes = f"{rate:,.0f} a second", stages, per_transaction(cross_counts(name) - before)
    return Row(f"CPU time of {work}", sum(us.values()), "us", note="; ".join(filter(None, notes)))


def _locks(name: str, ours: Server, queue: str, libraries: Path | None) -> Row:
    before, jobs = cross_counts(name), int(_JOBS_PER_S * SECONDS) + 1
    queue_rows.run_jobs(ours, queue, jobs, libraries)
    return Row(
        f"locks of a job, {queue_rows.QUEUES[queue]}",
        (cross_counts(name) - before)["cross_locks"] / jobs,
        "shards",
    )


def _info_us(ours: Server) -> float:
    with ours.client() as client:
        client.info()
        before, calls = cpu_us(ours), int(_INFOS_PER_S * SECONDS) + 1
        for _ in range(calls):
            client.info()
        return (cpu_us(ours) - before).total() / calls


def _hub(workers: int, work: str, **options: str) -> Row:
    with (
        server(workers, listen=f"tcp://{HOST}:0", channels="true", **options) as (name, ours),
        contextlib.ExitStack() as held,
    ):
        if not options:
            cache = held.enter_context(shmcache.Cache(tcp_endpoint(name), near=100))
            cache.set("watched", 1)
            for _ in range(50):
                cache.get("watched")
                time.sleep(0.02)
            if not cache.stats()["near_hits"]:
                raise RunFailed("the near cache has no copy")
        us = _load(ours, _WORKS["SET in pipelines of 16"])[1]
    return Row(work, 100 * us.get("hub", 0) / us["worker"], "% of the workers'", "<= 20")


def run(workers: int, libraries: Path | None) -> list[Row]:
    rows = []

    @contextlib.contextmanager
    def optional(work: str) -> Iterator[None]:
        try:
            yield
        except PeerMissing as reason:
            rows.append(missing(work, "", str(reason)))
        except RunFailed as reason:
            rows.append(Row(work, None, "", note=f"failed: {reason}"))

    with server(2) as (_, ours):
        few_us = _info_us(ours)
    with server(workers) as (name, ours):
        many_us = _info_us(ours)
        rows.append(Row("CPU time of INFO", many_us, "us", ">= 0.33x", "2 workers", few_us, few_us / many_us))
        for work in _WORKS:
            with optional(work):
                rows.append(_work(name, ours, work))
        for queue in ("bullmq", "dramatiq"):
            with optional(queue):
                rows.append(_locks(name, ours, queue, libraries))
    for cause, options in {"--notify KEA": {"notify": "KEA"}, "a near cache": {}}.items():
        with optional(work := f"the hub's CPU time for SETs, with {cause}"):
            rows.append(_hub(workers, work, **options))
    return rows
