"""The RESP port against Redis, both servers on the same cores in turns: with redis-benchmark, and with one redis-py client that asks and waits."""

import hashlib
import itertools
import os
import statistics
import time
from collections.abc import Callable
from typing import Any

from ..common import temporary
from ..common.cores import on_cores
from ..common.launcher import PeerMissing, free_port, program
from ..common.peers import redis_benchmark, redis_server
from ..common.results import Row, missing
from ..common.timing import percentiles
from ..common.turns import ratio, void

COMMANDS = ("get", "set", "incr", "lpush", "hset", "zadd", "mset", "mget", "evalsha")
CLIENTS = 50
PIPELINES = (1, 16)
ROUNDS = 5
CALLS = 2_000
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
_CUSTOM = {
    "mget": ["MGET", *["key:__rand_int__"] * 10],
    "evalsha": ["EVALSHA", hashlib.sha1(RELEASE.encode()).hexdigest(), "1", "lock:__rand_int__", "me"],
}
"""Commands that redis-benchmark has no test for."""
_TITLES = {"mset": "MSET of 10 keys", "mget": "MGET of 10 keys", "evalsha": "EVALSHA (lock release)"}
_SLOWER = {"mset": 8, "evalsha": 2}
"""These get so many times fewer requests, to bound the time of a run."""
CORES = 2


def run(keys: int) -> list[Row]:
    """`keys` requests of each command and round, eight times as many in pipelines."""
    try:
        program("redis-benchmark")
        program("redis-server")
    except PeerMissing as reason:
        return [missing("redis-benchmark", "Redis", str(reason))]
    # Both servers and the benchmark have the same two cores.
    with on_cores(sorted(os.sched_getaffinity(0))[-CORES:]):
        port = free_port()
        options: dict[str, Any] = {"memory": 512 << 20, "resp": f"127.0.0.1:{port}"}
        with temporary.instance(**options), redis_server("127.0.0.1") as peer:
            ports = (port, peer.port)
            for each in ports:
                _load_script(each)
            rows = []
            for pipeline, command in itertools.product(PIPELINES, COMMANDS):
                requests, target = (keys, ">= 0.7x") if pipeline == 1 else (8 * keys, ">= 1x")
                rows += rate_rows({"shmcache": port, "Redis": peer.port}, command, pipeline, requests // _SLOWER.get(command, 1), target)
            return [*rows, *_one_client(ports)]


def _load_script(port: int) -> None:
    import redis

    with redis.Redis(port=port) as client:
        client.script_load(RELEASE)


def rate_rows(ports: dict[str, int], command: str, pipeline: int, requests: int, target: str) -> list[Row]:
    """redis-benchmark's rate at the first port, in a row for each of the others."""
    words = "-c", CLIENTS, "-P", pipeline, "-n", max(CLIENTS * pipeline, requests), "-r", 100_000, *_CUSTOM.get(command, ["-t", command])
    rates: dict[str, list[float]] = {name: [] for name in ports}
    for turn in range(ROUNDS):
        # The order changes, so that a drift of the machine affects all servers.
        for name in list(ports)[:: 1 if turn % 2 else -1]:
            rates[name].append(redis_benchmark("-p", ports[name], *words))
    ours = rates.pop(next(iter(ports)))
    work = f"{_TITLES.get(command, command.upper())}, -c {CLIENTS}" + (f" -P {pipeline}" if pipeline > 1 else "")
    return [
        Row(work, statistics.median(ours), "per s", target, peer, statistics.median(theirs), ratio(ours, theirs), note=void({peer: theirs}))
        for peer, theirs in rates.items()
    ] or [Row(work, statistics.median(ours), "per s")]


def _steps(port: int) -> dict[str, Callable[[], Any]]:
    """What applications do, by what it is called."""
    import redis

    client: Any = redis.Redis(port=port)
    release = client.register_script(RELEASE)

    def transaction() -> None:
        client.pipeline(transaction=True).set("a", 1).incr("b").get("a").execute()

    def lock() -> None:
        client.set("lock", "me", nx=True, px=10_000)
        release(keys=["lock"], args=["me"])

    return {"GET": lambda: client.get("a"), "SET": lambda: client.set("a", 1), "MULTI, 3 commands, EXEC": transaction, "SET NX, then EVALSHA": lock}


def _one_client(ports: tuple[int, int]) -> list[Row]:
    rows = []
    ours, theirs = (_steps(port) for port in ports)
    for work in ours:
        times: tuple[list[int], list[int]] = ([], [])
        for turn in range(ROUNDS):
            for which in (0, 1) if turn % 2 else (1, 0):
                step = (ours, theirs)[which][work]
                for _ in range(CALLS // ROUNDS):
                    begun = time.perf_counter_ns()
                    step()
                    times[which].append(time.perf_counter_ns() - begun)
        own, peer = map(percentiles, times)
        rows.append(Row(f"{work}, one client", own.p50_us, "us", "", "Redis", peer.p50_us, round(peer.p50_us / own.p50_us, 3), own.p50_us, own.p99_us))
    return rows
