"""`shmcache bench resp`: the Redis port and its peers, with more data than the processor's cache holds."""

import contextlib
import importlib.util
import math
import os
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Any, Final

import numpy as np
import psutil
import typer

from ...common.options import Json
from ..common import contest, dealers, load, temporary
from ..common.contest import EARLIER, MEMCACHED, OURS, PEERS, RunFailed, Sample, Server, alternate, compare
from ..common.cores import on_cores
from ..common.launcher import HOST, PeerMissing
from ..common.plot import Plot
from ..common.results import Row, chosen_rows, emit, missing
from ..common.timing import percentiles
from .command import CORES
from .groups import attempt
from .port_rows import GENERATOR_BUSY_MAX
from .router_rows import packet_of

PACED_PER_S: Final = 4000
STEAL_SHARE_MAX, PACED_TRIES = 0.01, 16
"""A paced round is repeated if the hypervisor took more of its time, because that alone decides the p99."""
TEMPLATES: Final = 100
FILL_PACKETS_MAX: Final = 500
"""In memory at once."""
_ID, _FIRST_ID = "#" * 9, 10**8
"""The placeholder for a key's number, and the first number with as many digits."""
_KEY: Final = f"string:{_ID}"
Command = Callable[[], list[str]]


def _set() -> list[str]:
    return ["SET", _KEY, "v" * random.randint(100, 300)]


def _collection(head: str, element: str, count: int) -> Command:
    return lambda: " ".join([head, *(element.format(n, n + random.random()) for n in range(count))]).split()


_DATA: Final[dict[str, tuple[int, Command]]] = {
    "string": (1, _set),
    "hash": (15, _collection(f"HSET hash:{_ID}", "field{0} value:{0:014}", 10)),
    "zset": (25, _collection(f"ZADD zset:{_ID}", "{1:.3f} member:{0:09}", 20)),
    "board": (2500, _collection(f"ZADD board:{_ID}", "{1:.3f} member:{0:09}", 1000)),
    "list": (2500, _collection(f"RPUSH list:{_ID}", "element:{0:056}", 1000)),
}
"""For each prefix: `--keys` divided by the number of such keys, and the command that writes one."""


@dataclass(frozen=True, slots=True)
class Work:
    title: str
    target: float | None
    read: str = f"GET {_KEY}"
    lines: int = 2
    """In the RESP reply to `read`."""
    pipeline: int = 16
    set_share: float = 0
    clients: int = load.CLIENTS
    by_router: bool = False

    @property
    def prefix(self) -> str:
        return self.read.split()[1].partition(":")[0]


WORKS: Final = {
    "get": Work("GET", 1.3),
    "mget": Work("MGET of 100", 1.4, "MGET" + f" {_KEY}" * 100, 201, 1),
    "router": Work("MGET of 100, ZeroMQ router", None, "MGET" + f" {_KEY}" * 100, 201, 1, by_router=True),
    "mget-mix": Work("90 % MGETs of 10", 1.15, "MGET" + f" {_KEY}" * 10, 21, set_share=0.1),
    "unpipelined": Work("90 % GETs", 1.05, pipeline=1, set_share=0.1),
    "mix": Work("90 % GETs", 0.85, set_share=0.1),
    "set": Work("SET", None, set_share=1),
    "hgetall": Work("HGETALL of 10 fields", 1.8, f"HGETALL hash:{_ID}", 41),
    "zrange": Work("ZRANGE of 20", 1.5, f"ZRANGE zset:{_ID} 0 19 WITHSCORES", 81),
    "zrange-large": Work("ZRANGE of 20 in 1,000", 1.4, f"ZRANGE board:{_ID} 0 19 WITHSCORES", 81),
    "lrange": Work("LRANGE of 10 in 1,000, one client", 1.4, f"LRANGE list:{_ID} 0 9", 21, 100, clients=1),
}
ROWS, _PEERS = (*WORKS, "large", "full", "first", "paced"), (*PEERS, MEMCACHED)


def _template(server: Server, commands: list[list[str]], by_router: bool = False) -> bytes:
    """A packet in the server's protocol, with `%d` for the number of each key."""
    encode = load.encode_for_memcached if server.name == MEMCACHED else load.encode
    packet = packet_of(commands, is_secured=False) if by_router else encode(commands)
    return packet.replace(b"%", b"%%").replace(_ID.encode(), b"%d")


def _fill(server: Server, write: Command, first: int, end: int) -> None:
    """The last batch may go beyond `end`."""
    batch = math.ceil(600 / len(write()))
    template = _template(server, [write() for _ in range(batch)])
    starts = range(_FIRST_ID + first, _FIRST_ID + end, batch)
    with load.connections(server.port, 8, greeting=()) as sockets:
        for at in range(0, len(starts), FILL_PACKETS_MAX):
            packets = [template % tuple(range(n, n + batch)) for n in starts[at : at + FILL_PACKETS_MAX]]
            load.drive(sockets, packets, batch, len(packets))
        if server.name in PEERS:
            # Each lookup advances the rehashing that a fill leaves unfinished, which would slow the first rows.
            load.drive(sockets, [load.encode([["EXISTS", *["absent"] * 1000]])], 1, 1 + (end - first) // 500)


def _rates(among: list[Server], work: Work, keys: int, seconds: float, rounds: int) -> list[Row]:
    read, size, busy = work.read.split(), TEMPLATES * work.pipeline, {}
    commands = [_set() if n < size * work.set_share else read for n in range(size)]
    random.Random(0).shuffle(commands)
    pipelines = [commands[at::TEMPLATES] for at in range(TEMPLATES)]
    widths = [sum(_ID in word for words in one for word in words) for one in pipelines]

    def run(server: Server, requests: float, per_s: float = 0) -> Sample:
        count = max(work.clients, int(requests / work.pipeline))
        by_router = work.by_router and server.name in (OURS, EARLIER)
        templates = [_template(server, one, by_router) for one in pipelines[:count]]
        # Memcached's last line of an MGET stands for RESP's first.
        read_lines = 1 if by_router else work.lines
        lines = [sum(read_lines if words is read else 1 for words in one) for one in pipelines]
        # Each packet has new keys: a repeated one would find its data in the processor's cache.
        ids = enumerate(np.random.default_rng().integers(keys, size=(count, max(widths))) + _FIRST_ID)
        packets = [templates[n % TEMPLATES] % tuple(row[: widths[n % TEMPLATES]].tolist()) for n, row in ids]
        greeting = () if server.name == MEMCACHED else ("PING",)
        opened: Any = load.connections(server.port, work.clients, greeting=greeting)
        if by_router:
            endpoint = temporary.tcp_endpoint(server.url.removeprefix("shm://"))
            opened = dealers.plain_connections(endpoint, work.clients)
        with opened as sockets:
            cpu_us, requests = server.cpu_meter(), count * work.pipeline
            result = load.drive(sockets, packets, lines, count, per_s / work.pipeline)
            busy[server.name] = result.busy
            return Sample(requests / result.seconds, max(1, cpu_us()) / requests, result.p99_us)

    # Two short runs warm each server up, and find the size of its rounds.
    rates = {one.name: run(one, run(one, seconds * 1000).value * seconds / 2).value for one in among}
    samples = alternate(among, rounds, lambda server: run(server, rates[server.name] * seconds))
    limited = ["the generator limits the rate"] * (busy[OURS] > GENERATOR_BUSY_MAX)
    per_s = min(contest.median(each) or 0 for each in samples.values()) / 2
    paced = {server.name: run(server, per_s * seconds, per_s).p99_us for server in among}
    title = work.title + f", -P {work.pipeline}" * (work.pipeline > 1)
    return [
        replace(
            row, half_p99_us=paced[OURS], peer_half_p99_us=paced.get(row.peer),
            target=f">= {work.target}x" if work.target and row.peer in PEERS else "",
            note="; ".join(filter(None, [*limited, row.note])),
        )
        for row in compare(title, "per s", "", samples, by_cpu=True)
    ]  # fmt: skip


def _large(among: list[Server], size: int, rounds: int) -> list[Row]:
    packet = load.encode([["SET", "large", "v" * size]])

    def measure(server: Server) -> Sample:
        with server.client() as client, load.connections(server.port, 1) as one, ThreadPoolExecutor() as pool:
            client.set("{large}:neighbour", "v")
            one[0].setblocking(True)  # a single call sends the packet, without the GIL
            writing, slowest_s = pool.submit(load.drive, one, [packet], 1, 1), 0.0
            while not slowest_s or not writing.done():
                time.sleep(1 / PACED_PER_S)
                began = time.perf_counter()
                client.get("{large}:neighbour")
                slowest_s = max(slowest_s, time.perf_counter() - began)
            writing.result()
            client.delete("large")
        return Sample(slowest_s * 1000, 0)

    title = f"slowest GET during a SET of {size / 1e6:g} MB"
    rows = compare(title, "ms", "<= 30", alternate(among, rounds, measure))
    return [replace(row, cpu_us=None, peer_cpu_us=None) for row in rows]


def _full(names: list[str], earlier: str, memory: int, seconds: float, rounds: int) -> list[Row]:
    """The keys are drawn from so many that nearly all are new."""
    with contextlib.ExitStack() as running:
        among = [running.enter_context(contest.server(name, earlier, memory=memory)) for name in names]
        for server in among:
            _fill(server, _set, 0, memory // 150)
            _check_full(server)
        work = Work(f"SET of new keys, full cache of {memory / 1e9:.2g} GB", 1.1, set_share=1)
        return _rates(among, work, 9 * _FIRST_ID, seconds, rounds)


def _first(names: list[str], earlier: str, workers: int, count: int) -> list[Row]:
    """Workers open their channels to each other for the first cross-shard commands."""
    mset, samples = ["MSET", *[_KEY, "v" * 64] * 10], {}
    for name in names:
        with contest.server(name, earlier, workers=workers) as server, load.connections(server.port, 1) as one:
            template, ids, costs = _template(server, [mset]), range(_FIRST_ID, _FIRST_ID + 100_000), []
            for _ in range(3):
                packets = [template % tuple(random.choices(ids, k=10)) for _ in range(count)]
                cpu_us = server.cpu_meter()
                load.drive(one, packets, 1, count)
                costs.append(max(1, cpu_us()) / count)
        samples[name] = [Sample(costs[0] / costs[-1], costs[0])]
    return compare(f"first {count:,} MSETs against later ones, {workers} workers", "ratio", "<= 2", samples)


def _check_full(server: Server) -> None:
    with server.client() as client:
        if not client.info("stats")["evicted_keys"]:
            raise RunFailed(f"{server.name} did not become full")


class _PacedLoad:
    """GETs and SETs of new keys. A GET chooses among all keys so far, so it can miss in a full cache."""

    def __init__(self, server: Server, seconds: float) -> None:
        self._server, self._seconds, self._key_count = server, seconds, 0
        self._write = ["SET", _KEY, "v" * 1000, "EX", "3600"]
        self._get, self._sets = _template(server, [["GET", _KEY]]), _template(server, [self._write] * 4)

    def fill_to(self, key_count: int) -> None:
        first, self._key_count = self._key_count, max(self._key_count, key_count)
        _fill(self._server, self._write.copy, first, self._key_count)

    def run(self) -> tuple[float, Sample]:
        """Runs one round. Returns the share of its time that the hypervisor took, and its result."""
        packets: list[bytes] = []
        while len(packets) < self._seconds * PACED_PER_S:
            self._key_count += 4
            ids = range(_FIRST_ID, _FIRST_ID + self._key_count)
            packets += [*(self._get % n for n in random.choices(ids[:-4], k=3)), self._sets % tuple(ids[-4:])]
        with load.connections(self._server.port, 1) as one:
            cpu_us, count, steal_s = self._server.cpu_meter(), len(packets), psutil.cpu_times().steal
            result = load.drive(one, packets, (2, 2, 2, 4), count, PACED_PER_S, may_miss=True)
        steal_s = round(psutil.cpu_times().steal - steal_s, 2)
        of_sets = percentiles(result.own_ns[3::4]).p99_us
        return steal_s / self._seconds, Sample(result.p99_us, cpu_us() / count, of_sets)


def _quietest(run: Callable[[], tuple[float, Sample]]) -> tuple[float, Sample]:
    """Repeats until a round is quiet. Returns the least share of steal time, and that round's result."""
    tries = [run()]
    while tries[-1][0] > STEAL_SHARE_MAX and len(tries) < PACED_TRIES:
        tries.append(run())
    return min(tries, key=lambda one: one[0])


def _paced(names: list[str], earlier: str, memory: int, seconds: float, rounds: int) -> list[Row]:
    """One server runs at a time. They alternate, and each round has a new one."""
    states: dict[str, contest.Samples] = {state: {name: [] for name in names} for state in ("growing", "full")}
    notes = dict.fromkeys(states, "")
    for name in names * rounds:
        with contest.server(name, earlier, memory=memory) as server:
            paced = _PacedLoad(server, seconds)
            for state, share in zip(states, (0.4, 1.1), strict=True):
                paced.fill_to(int(share * memory / 1000))
                steal_share, sample = _quietest(paced.run)
                states[state][name].append(sample)
                if steal_share > STEAL_SHARE_MAX:
                    notes[state] = f"invalid: {name} had {steal_share:.0%} steal time; "
            _check_full(server)
    title, target = f"paced p99, cache of {memory / 1e9:.2g} GB", "<= 1000, or >= 0.67x"
    return [
        replace(row, note=notes[state] + _ranges(found, row.peer))
        for state, found in states.items()
        for row in compare(f"{title}, {state}", "us", target, found)
    ]


def _ranges(samples: contest.Samples, peer: str) -> str:
    values = ([one.value for one in samples[name]] for name in (OURS, peer) if name)
    spans = (f"{min(side):,.0f} to {max(side):,.0f} us" for side in values)
    return f"{len(samples[OURS])} runs: " + "; the peer ".join(spans)


def resp(
    keys: Annotated[
        int,
        typer.Option("--keys", "-n", help="Number of strings. It scales all data.", min=100, max=_FIRST_ID),
    ] = 5_000_000,
    rows: Annotated[str, typer.Option(help="Rows to measure, comma-separated.")] = ",".join(ROWS),
    seconds: Annotated[
        float,
        typer.Option(help="Seconds per round and server; paced takes four times as long.", min=0.001, max=60),
    ] = 0.5,
    rounds: Annotated[int, typer.Option(help="Rounds per row.", min=1, max=100)] = 3,
    peers: Annotated[str, typer.Option(help="Peers, comma-separated. May be empty.")] = ",".join(_PEERS),
    against: Annotated[str, typer.Option(help="The Python of an earlier shmcache, as one more peer.")] = "",
    as_json: Json = False,
    plot: Plot = None,
) -> None:
    """Compare the Redis port with Redis, Valkey and Memcached on many keys: rate, CPU time and p99."""
    chosen, found, among = chosen_rows(rows, ROWS), [], []
    names = [OURS, *[EARLIER] * bool(against), *dict.fromkeys(chosen_rows(peers, _PEERS) if peers else ())]
    if importlib.util.find_spec("redis") is None:
        raise typer.BadParameter("redis-py is not installed (pip install 'redis[hiredis]>=8')")
    options = {"listen": f"tcp://{HOST}:0"} if "router" in chosen else {}
    with on_cores(sorted(os.sched_getaffinity(0))[-CORES:]), contextlib.ExitStack() as running:
        for name in names:
            try:
                starting = contest.server(name, against, memory=max(1 << 30, 800 * keys), **options)
                among.append(running.enter_context(starting))
            except PeerMissing as reason:
                found.append(missing("all", name, str(reason)))
        with_resp = [server for server in among if server.name != MEMCACHED]
        for prefix, (divisor, write) in _DATA.items():
            able, count = among if prefix == "string" else with_resp, math.ceil(keys / divisor)
            works = [work for name, work in WORKS.items() if name in chosen and work.prefix == prefix]
            for server in able if works else ():
                random.seed(0)  # all get the same data
                _fill(server, write, 0, count)
            for work in works:
                found += attempt(work.title, "keyspace", partial(_rates, able, work, count, seconds, rounds))
        if "large" in chosen:
            found += attempt("large", "stalls", partial(_large, with_resp, min(10**8, 20 * keys), rounds))
        running.close()
        names, memory = [server.name for server in with_resp], max(8 << 20, 800 * keys)
        if "full" in chosen:
            quarter = max(8 << 20, memory // 4)
            found += attempt("full", "keyspace", partial(_full, names, against, quarter, seconds, rounds))
        if "first" in chosen:
            size = min(64, 2 + keys // 10_000), min(1500, keys // 10)
            found += attempt("first", "stalls", partial(_first, names, against, *size))
        if "paced" in chosen:
            found += attempt("paced", "stalls", partial(_paced, names, against, memory, 4 * seconds, rounds))
    emit({"benchmark": "resp", "keys": keys}, f"resp, {keys:,} keys", found, as_json, plot)
