"""The RESP port against Redis, both servers on the same cores in turns: with redis-benchmark, and with one redis-py client that asks and waits."""

import hashlib
import os
import statistics
import subprocess
import time
from collections.abc import Callable
from typing import Any

from .cores import on_cores
from .peers import PeerMissing, free_port, program, redis_server
from .suite import Row, missing
from .timing import percentiles
from .turns import void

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
_SECONDS_MAX = 300


def run(keys: int) -> list[Row]:
    """`keys` requests of each command and round, eight times as many in pipelines."""
    from . import temporary

    try:
        benchmark = program("redis-benchmark")
        program("redis-server")
    except PeerMissing as reason:
        return [missing("redis-benchmark", "Redis", str(reason))]
    # Both servers and the benchmark have the same two cores.
    with on_cores(sorted(os.sched_getaffinity(0))[-CORES:]):
        port = free_port("127.0.0.1")
        options: dict[str, Any] = {"memory": 512 << 20, "resp": f"127.0.0.1:{port}"}
        with temporary.instance(**options), redis_server("127.0.0.1") as (peer, _):
            ports = (port, int(peer.config_get("port")["port"]))
            for each in ports:
                _load_script(each)
            rows = [row for pipeline in PIPELINES for row in _compare(benchmark, ports, pipeline, keys if pipeline == 1 else 8 * keys)]
            return [*rows, *_one_client(ports)]


def _load_script(port: int) -> None:
    import redis

    with redis.Redis(port=port) as client:
        client.script_load(RELEASE)


def _compare(benchmark: str, ports: tuple[int, int], pipeline: int, requests: int) -> list[Row]:
    rates: dict[str, tuple[list[float], list[float]]] = {}
    for command in COMMANDS:
        rates[command] = ([], [])
        for turn in range(ROUNDS):
            # Who comes first changes, so that whatever drifts on the machine meets both.
            for which in (0, 1) if turn % 2 else (1, 0):
                rates[command][which].append(rate(benchmark, ports[which], command, pipeline, max(CLIENTS * pipeline, requests // _SLOWER.get(command, 1))))
    target = ">= 0.7x" if pipeline == 1 else ">= 1x"
    rows = []
    for command, (ours, theirs) in rates.items():
        ratio = statistics.median(own / other for own, other in zip(ours, theirs, strict=True))
        work = f"{_TITLES.get(command, command.upper())}, -c {CLIENTS}" + (f" -P {pipeline}" if pipeline > 1 else "")
        rows.append(Row(work, statistics.median(ours), "per s", target, "Redis", statistics.median(theirs), round(ratio, 3), note=void({"Redis": theirs})))
    return rows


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


def rate(benchmark: str, port: int, command: str, pipeline: int, requests: int) -> float:
    """Commands a second that redis-benchmark finds."""
    words = [benchmark, "-p", str(port), "-c", str(CLIENTS), "-P", str(pipeline), "-n", str(requests), "-r", "100000", "--csv"]
    words += _CUSTOM.get(command, ["-t", command])
    text = subprocess.run(words, capture_output=True, text=True, timeout=_SECONDS_MAX, check=True).stdout
    return float(text.strip().splitlines()[-1].split(",")[1].strip('"'))
