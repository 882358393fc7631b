"""A primary and its replica against a Redis pair, in the same run: what a replica follows, how far behind it is, what an acknowledgement
costs, how long a full copy takes and what it costs others. Between two network namespaces where that is possible (as root).
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import shmcache

from ...replication import relay_call
from ..common import temporary
from ..common.generator import BATCH, Generator, OurGenerator, RedisGenerator
from ..common.launcher import PeerMissing
from ..common.peers import redis_programs, redis_server
from ..common.region import VALUE, key_of, memory_for
from ..common.results import Row, missing
from ..common.timing import Percentiles, percentiles
from . import acknowledged, relay_load, slow_link
from .two_hosts import Host, limit_link, two_hosts

SECONDS = 5.0
KEYS_FOR_FIGURES = 100_000
"""With fewer keys it is a try, and each part takes a tenth of the time."""
PACED_PER_S = 100_000
ACK_CALLS = 2_000
AHEAD_BATCHES = 1_000
"""So far may the writer be ahead of the replica: a rate that is followed for ever is one at which the replica does not fall back."""
MARK_EVERY = 50
COPY_S_MAX = 600.0


@dataclass
class Pair:
    """One system: a client of the primary, one of the replica, a generator, and how to write acknowledged and to begin to replicate."""

    primary: Any
    replica: Any
    generator: Generator
    write_acknowledged: Callable[[bytes], Any]
    begin: Callable[[], Any]
    keys: int
    here: Host
    """The primary's."""

    @property
    def seconds(self) -> float:
        return SECONDS if self.keys >= KEYS_FOR_FIGURES else SECONDS / 10


@dataclass
class Measured:
    alone: float = 0.0
    followed: float = 0.0
    paced: float = 0.0
    copy_s: float = 0.0
    lag: Percentiles = field(init=False)
    ack: Percentiles = field(init=False)
    get: list[Percentiles] = field(default_factory=list)
    """Before and during a full copy."""
    set: list[Percentiles] = field(default_factory=list)


def run(keys: int) -> list[Row]:
    """`keys` different keys of 16 bytes with values of 64; each measurement takes some seconds."""
    calls = ACK_CALLS // (2 if keys >= KEYS_FOR_FIGURES else 100)
    return [*_between_hosts(keys), *over_slow_link(keys), *relay_load.run(30 * calls), *acknowledged.run(calls)]


def _between_hosts(keys: int) -> list[Row]:
    with two_hosts() as (here, there, joined):
        with _our_pair(keys, here, there) as pair:
            ours = _measure(pair)
        rows = []
        for peer, program in redis_programs().items():
            try:
                with _redis_pair(program, keys, here, there) as pair:
                    rows += _rows(ours, peer, _measure(pair), joined, keys)
            except PeerMissing as reason:
                rows += [*_rows(ours, peer, None, joined, keys), missing("replication", f"{peer} pair", str(reason))]
        return rows


def over_slow_link(keys: int) -> list[Row]:
    work = f"full sync while writes use {slow_link.WRITE_SHARE:.0%} of the link"
    values = 2_400 if keys >= KEYS_FOR_FIGURES else 50
    with two_hosts() as (here, there, _):
        if not limit_link(here, slow_link.LINK_BYTES_PER_S):
            return [Row(work, None, "s", note="needs root and tc")]
        try:
            with _redis_pair("redis-server", 1, here, there) as pair:
                theirs = slow_link.sync_seconds(pair.primary, pair.replica, pair.begin, values)
        except PeerMissing as reason:
            return [missing(work, "Redis pair", str(reason))]
        with _our_pair(2 * KEYS_FOR_FIGURES, here, there) as pair:
            ours = slow_link.sync_seconds(pair.primary, pair.replica, pair.begin, values)
    note = f"{values * slow_link.VALUE_BYTES / 1e6:g} MB at {slow_link.LINK_BYTES_PER_S / 1e6:g} MB/s"
    return [Row(work, round(ours, 3), "s", "<= 2x Redis", "Redis", theirs, theirs / ours, note=note)]


@contextlib.contextmanager
def _our_pair(keys: int, here: Host, there: Host) -> Iterator[Pair]:
    options: dict[str, Any] = {"memory": memory_for(keys), "workers": 1, "log_size": "64MB", "curve": "off"}

    def listening(host: Host) -> dict[str, Any]:
        return {"listen": f"tcp://{host.address}:0", "relay_listen": f"tcp://{host.address}:0", "prefix": host.prefix}

    with (
        temporary.instance(**options, **listening(here)) as name,
        temporary.instance(name=f"{name}-replica", **options, **listening(there)) as second,
        shmcache.connect(f"shm://{name}", timeout=30) as primary,
        shmcache.connect(f"shm://{second}", timeout=30) as replica,
    ):
        router = temporary.tcp_endpoint(name)
        acked = primary.with_options(ack=1, ack_timeout=5)
        with contextlib.closing(OurGenerator(temporary.snapshot_of(name).shards[0].endpoints[-1], keys)) as generator:
            yield Pair(
                primary,
                replica,
                generator,
                lambda key: acked.set(key, VALUE),
                lambda: relay_call(second, "replicate", {"primary": router}, 30, start=True),
                keys,
                here,
            )


@contextlib.contextmanager
def _redis_pair(program: str, keys: int, here: Host, there: Host) -> Iterator[Pair]:
    with redis_server(here.address, here.prefix, program) as first, redis_server(there.address, there.prefix, program) as second:
        primary, replica = first.client, second.client

        def write(key: bytes) -> None:
            primary.set(key, VALUE)
            primary.wait(1, 5000)

        def begin() -> None:
            replica.replicaof(here.address, first.port)

        with contextlib.closing(RedisGenerator(first.path, keys)) as generator:
            yield Pair(primary, replica, generator, write, begin, keys, here)


def _measure(pair: Pair) -> Measured:
    found = Measured()
    pair.generator.fill()
    with pair.here.runs_caller():
        # Not on the other host's cores, which are idle now.
        found.alone = _rate(pair, pair.primary)
    for copying in (False, True):
        found.copy_s, get, set_ = _use(pair, copying=copying)
        found.get.append(get)
        found.set.append(set_)
    with pair.here.runs_caller():
        found.followed = _rate(pair, pair.replica)
    found.lag, found.paced = _lag(pair)
    acks = []
    for n in range(ACK_CALLS):
        start = time.perf_counter_ns()
        pair.write_acknowledged(key_of(n))
        acks.append(time.perf_counter_ns() - start)
    found.ack = percentiles(acks)
    return found


def _rate(pair: Pair, reader: Any) -> float:
    """SETs per second that can be read at `reader`, with a writer that never gets far ahead of it."""
    number, seen, begun = 0, 0, time.perf_counter()
    while time.perf_counter() - begun < pair.seconds:
        pair.generator.write(number)
        number += 1
        if number % MARK_EVERY == 0:
            pair.generator.settle()
            pair.primary.set("mark", number)
            while (seen := int(reader.get("mark") or 0)) < number - AHEAD_BATCHES:
                time.sleep(0.0005)
    pair.generator.settle()
    pair.primary.set("mark", number)
    while seen < number:
        seen = int(reader.get("mark") or 0)
        time.sleep(0.0002)
    rate = number * BATCH / (time.perf_counter() - begun)
    pair.primary.set("mark", 0)
    while int(reader.get("mark") or 0):
        time.sleep(0.0005)
    return rate


def _use(pair: Pair, *, copying: bool) -> tuple[float, Percentiles, Percentiles]:
    """GETs and SETs at the primary, one after another, for some seconds or while the replica gets its full copy: seconds, times."""
    gets, sets = [], []
    clock = time.perf_counter_ns
    started = time.perf_counter()
    if copying:
        pair.begin()
    number = 0
    while True:
        key = key_of(number % pair.keys)
        start = clock()
        pair.primary.get(key)
        between = clock()
        pair.primary.set(key, VALUE)
        sets.append(clock() - between)
        gets.append(between - start)
        number += 1
        if number % 50 == 0:
            elapsed = time.perf_counter() - started
            if elapsed > COPY_S_MAX:
                raise TimeoutError(f"the full sync did not finish within {COPY_S_MAX} s")
            if _has_all(pair) if copying else elapsed > pair.seconds:
                return elapsed, percentiles(gets), percentiles(sets)


def _has_all(pair: Pair) -> bool:
    try:
        return bool(pair.replica.dbsize() >= pair.keys)
    except Exception as error:
        # By name: redis-py is not a dependency of the package. A replica of Redis that has its copy, and reads it, says so.
        if type(error).__name__ != "BusyLoadingError":
            raise
        return False


def _lag(pair: Pair) -> tuple[Percentiles, float]:
    """From the answer to a write until it can be read at the replica, while writes come at PACED_PER_S; and the rate reached."""
    lags = []
    done, begun = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - begun) < pair.seconds:
        while done * BATCH < elapsed * PACED_PER_S and time.perf_counter() - begun < pair.seconds:
            pair.generator.write(done)
            done += 1
        pair.generator.settle()
        mark = b"lag%d" % done
        pair.primary.set("mark", mark)
        written = time.perf_counter_ns()
        while pair.replica.get("mark") != mark:
            # Without a pause, yet without keeping a core from the replica: reads of shared memory never wait by themselves.
            os.sched_yield()
        lags.append(time.perf_counter_ns() - written)
    return percentiles(lags), done * BATCH / pair.seconds


def _rows(ours: Measured, peer: str, redis: Measured | None, joined: str, keys: int) -> list[Row]:
    def row(work: str, unit: str, target: str, value: Callable[[Measured], float], *, more_is_better: bool, note: str = "") -> Row:
        mine = value(ours)
        theirs = value(redis) if redis else None
        ratio = None if not theirs or not mine else (mine / theirs if more_is_better else theirs / mine)
        return Row(work, round(mine, 3), unit, target, peer, theirs, ratio, note=note)

    def during(times: list[Percentiles]) -> float:
        return times[1].p99_us / times[0].p99_us

    paced = f"{ours.paced:,.0f} SET/s reached"
    calm = f"p99 before: GET {ours.get[0].p99_us:.1f} us, SET {ours.set[0].p99_us:.0f} us"
    return [
        row("sustained replicated SETs", "per s", ">= 300,000, >= Redis", lambda m: m.followed, more_is_better=True, note=joined),
        row("throughput with a replica / without", "ratio", ">= 0.9", lambda m: m.followed / m.alone, more_is_better=True),
        row(f"lag at {PACED_PER_S:,} SET/s, p50", "us", "", lambda m: m.lag.p50_us, more_is_better=False, note=paced),
        row(f"lag at {PACED_PER_S:,} SET/s, p99", "us", "<= 5,000", lambda m: m.lag.p99_us, more_is_better=False, note=paced),
        row("SET with ack=1, p50", "us", "<= 1.3x Redis", lambda m: m.ack.p50_us, more_is_better=False, note=f"{peer}: SET, then WAIT 1"),
        row("SET with ack=1, p99", "us", "", lambda m: m.ack.p99_us, more_is_better=False),
        row("full sync under load", "s", "<= Redis", lambda m: m.copy_s, more_is_better=False, note=f"{keys * 80 / 1e6:,.0f} MB of keys and values"),
        row("GET during full sync, p99", "us", "unchanged", lambda m: m.get[1].p99_us, more_is_better=False, note=calm),
        row("GET p99 during full sync / before", "ratio", "1", lambda m: during(m.get), more_is_better=False),
        row("SET p99 during full sync / before", "ratio", "<= 2", lambda m: during(m.set), more_is_better=False),
    ]  # fmt: skip
