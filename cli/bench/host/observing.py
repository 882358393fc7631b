"""`shmcache bench observing`: what `top` with hot keys, an open page, a curve and a scrape every second cost.

Sampling takes seconds to end, and a machine drifts faster. So two equal instances, one of them observed, take short
turns in random order. The observers change sides half way, which cancels any difference between the instances. They run
during both turns of a pair: the ratio is their cost inside the instance and its clients, and their own time comes on top.
"""

import contextlib
import json
import math
import os
import random
import socket
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Annotated, Any

import psutil
import typer

from shmcache.errors import Unavailable

from ...common.options import Json
from ..common import temporary
from ..common.cores import on_cores
from ..common.launcher import Process, free_port, wait_for
from ..common.region import VALUE, key_of

TARGET = 0.99
_KEYS = 10_000
_TURN_S = 0.01
_CONNECTIONS = 8
_PIPELINE = 16
_WAIT_S = 60.0
_ROW = "{work:26}{pairs:6}{ns:8.1f}{added_ns:+9.2f}  {ratio:.4f}  {low:.4f} to {high:.4f}{mean_ratio:16.4f}  {verdict}"
_SCRAPER = """
import http.client, json, subprocess, sys, time
page = json.loads(subprocess.check_output([sys.executable, "-m", "shmcache.cli", "page", sys.argv[1], "--json"]))
while True:
    for port, path, word in ((int(sys.argv[2]), "/metrics", b"shmcache_up"), (page["port"], "/data/now", b"shards")):
        connection = http.client.HTTPConnection("127.0.0.1", port)
        connection.request("GET", path, headers={"Authorization": "Bearer " + page["token"]})
        assert word in connection.getresponse().read()
        connection.close()
    time.sleep(0.7)  # the page answers with its next reading, one a second
"""

Work = Callable[[], int]
"""Returns how many operations it did."""
Pairs = list[tuple[float, float]]
"""Nanoseconds of an operation, observed and not."""


@dataclass(frozen=True, slots=True)
class _Side:
    name: str
    metrics_port: int
    metrics_pid: int
    is_sampling: Callable[[], bool]
    works: dict[str, Work]


def observing(
    seconds: Annotated[int, typer.Option(help="Total measuring time in seconds. Startup adds about 40 s.", min=1, max=3600)] = 60,
    curve: Annotated[bool, typer.Option(help="Also run `stats memory --curve`.")] = True,
    as_json: Json = False,
) -> None:
    """Measure how much `top`, the web page, a miss-ratio curve and metric scrapes reduce throughput."""
    from ..common.machine import hardware

    with _side("a") as one, _side("b") as other:
        halves = [_half(*sides, seconds / 2, curve) for sides in ((one, other), (other, one))]
    rows = [{"work": work} | summary([pairs[work] for pairs, _ in halves]) for work in one.works]
    cores = {name: sum(used[name] for _, used in halves) / 2 for name in halves[0][1]}
    if as_json:
        print(json.dumps({"benchmark": "observing", "target": TARGET, "rows": rows, "observer_cores": cores, "hardware": hardware()}, indent=1))
        return
    print(f"{'work':26} pairs   ns/op  more ns   ratio  95 % interval     ratio of means  at least {TARGET}")
    for row in rows:
        print(_ROW.format_map(row))
    print("CPU time, % of one core: " + ", ".join(f"{name} {used * 100:.2f}" for name, used in cores.items()))
    print(f"Hardware: {hardware()}")


def summary(halves: list[Pairs]) -> dict[str, Any]:
    """The median ratio of throughputs with its bootstrap interval. The ratio of means also has the rare pauses in it."""
    import numpy as np

    times, draw = [np.array(pairs) for pairs in halves], np.random.default_rng(0)
    ratios = [half[:, 1] / half[:, 0] for half in times]

    def joined(parts: Iterator[Any]) -> float:
        return math.sqrt(math.prod(parts))

    ratio = joined(np.median(half) for half in ratios)
    again = [joined(np.median(draw.choice(half, len(half))) for half in ratios) for _ in range(1000)]
    low, high = np.percentile(again, [2.5, 97.5]).tolist()
    ns = joined(np.median(half[:, 1]) for half in times)
    return {
        "pairs": sum(map(len, halves)), "ns": ns, "added_ns": ns / ratio - ns, "ratio": ratio, "low": low, "high": high,
        "mean_ratio": joined(half[:, 1].sum() / half[:, 0].sum() for half in times),
        "verdict": "yes" if low >= TARGET else "no" if high < TARGET else "undecided: raise --seconds",
    }  # fmt: skip


def _half(observed: _Side, plain: _Side, seconds: float, curve: bool) -> tuple[dict[str, Pairs], dict[str, float]]:
    """The pairs of each work, and the share of a core that each observer took."""
    commands = {
        "top": ["-m", "shmcache.cli", "top", observed.name],
        "scraper": ["-c", _SCRAPER, observed.name, str(observed.metrics_port)],
    }
    if curve:
        commands["curve"] = ["-m", "shmcache.cli", "stats", "memory", observed.name, "--curve", "2h"]
    with contextlib.ExitStack() as stack:
        children = {name: stack.enter_context(Process(sys.executable, *words, kill=True)) for name, words in commands.items()}
        pids = {name: child.pid for name, child in children.items()} | {"metrics process": observed.metrics_pid}

        def used_s() -> dict[str, float]:
            return {name: sum(psutil.Process(pid).cpu_times()[:2]) for name, pid in pids.items()}

        wait_for("`top` to switch sampling on", lambda: observed.is_sampling() and not plain.is_sampling(), 0.05, _WAIT_S)
        # The servers have the last core. Where the scheduler puts client and server changes a turn more than any observer.
        stack.enter_context(on_cores({min(os.sched_getaffinity(0))}))
        for work in reversed(plain.works):
            _pairs(observed.works[work], plain.works[work], min(0.5, seconds / 10))
        if curve:  # it began without load, and narrows its range of keys in steps
            _pairs(observed.works[work], plain.works[work], min(4, seconds))
        before, began = used_s(), time.monotonic()
        pairs = {work: _pairs(observed.works[work], plain.works[work], seconds / len(plain.works)) for work in plain.works}
        if any(child.has_exited() for child in children.values()):
            raise Unavailable("a monitoring process exited during the benchmark")
        return pairs, {name: (used - before[name]) / (time.monotonic() - began) for name, used in used_s().items()}


def _pairs(observed: Work, plain: Work, seconds: float) -> Pairs:
    pairs: Pairs = []
    until = time.monotonic() + seconds
    while not pairs or time.monotonic() < until:
        times = {work: _turn(work) for work in random.sample([observed, plain], 2)}
        pairs.append((times[observed], times[plain]))
    return pairs


def _turn(work: Work) -> float:
    work()  # wakes the server and warms the processor's caches
    began = time.perf_counter()
    operations = work()
    while (elapsed := time.perf_counter() - began) < _TURN_S:
        operations += work()
    return elapsed * 1e9 / operations


@contextlib.contextmanager
def _side(letter: str) -> Iterator[_Side]:
    import shmcache
    from shmcache.observation.samples import open_samplers
    from shmcache.protocol.shm.directory import Directory

    from ..common.generator import OurGenerator

    name, resp, metrics = f"bench-{os.getpid()}{letter}", free_port(), free_port()
    ports: dict[str, Any] = {"resp": f"127.0.0.1:{resp}", "metrics": f"127.0.0.1:{metrics}", "page": "0"}
    with contextlib.ExitStack() as stack:
        stack.enter_context(temporary.instance(name=name, memory=64 << 20, workers=1, pin="false", **ports))
        client = stack.enter_context(shmcache.connect(f"shm://{name}"))
        directory = Directory.open(name)
        snapshot, (sampler,) = directory.snapshot(), open_samplers(directory)
        generator = OurGenerator(snapshot.shards[0].endpoints[-1], _KEYS)
        generator.fill()
        keys = [key_of(number) for number in range(_KEYS)]
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", resp), _WAIT_S)) for _ in range(_CONNECTIONS)]
        replies = [stack.enter_context(each.makefile("rb")) for each in sockets]
        requests = [b"*2\r\n$3\r\nGET\r\n$%d\r\n%s\r\n" % (len(key), key) for key in keys]
        packets = deque(b"".join(requests[at : at + _PIPELINE]) for at in range(0, _KEYS, _PIPELINE))
        expected = b"$%d\r\n%s\r\n" % (len(VALUE), VALUE) * _PIPELINE

        def get() -> int:
            deque(map(client.get, keys), 0)
            return _KEYS

        def set_batches() -> int:
            generator.fill()
            return _KEYS

        def get_pipelines() -> int:
            for each in sockets:
                each.sendall(packets[0])
                packets.rotate()
            if any(reply.read(len(expected)) != expected for reply in replies):
                raise Unavailable("the Redis port returned unexpected replies")
            return _CONNECTIONS * _PIPELINE

        children = psutil.Process(snapshot.supervisor_pid).children()
        metrics_pid = next(child.pid for child in children if ": metrics" in " ".join(child.cmdline()))
        get_pipelines()  # starts the gateway's threads
        for thread in (thread for child in children if child.pid != metrics_pid for thread in child.threads()):
            os.sched_setaffinity(thread.id, {max(os.sched_getaffinity(0))})
        works = {"local GET": get, "SET, batches of 100": set_batches, "RESP GET, pipelines of 16": get_pipelines}
        yield _Side(name, metrics, metrics_pid, lambda: sampler.info()["sampling"], works)
