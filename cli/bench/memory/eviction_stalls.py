"""What a client's SET waits for while the server evicts much. Each measurement starts an instance."""

import contextlib
import select
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

import shmcache
from shmcache._engine import MIN_MEMORY_BYTES

from ...replication import relay_call
from ..common import temporary
from ..common.launcher import wait_for
from ..common.region import BATCH, VALUE, key_of
from ..common.results import Row
from ..common.timing import Percentiles, percentiles

_KEY_BYTES: Final = 104
"""The memory that one key takes, roughly."""
_TIMEOUT_S: Final = 120.0
_FLOOD_BATCH: Final = 100
_PROMOTED_S: Final = 3.0
_SETS_PER_LOOK: Final = 20
_MEMORY_BYTES_MIN: Final = 2 * MIN_MEMORY_BYTES
_LOOPBACK: Final = "tcp://127.0.0.1:0"


@contextlib.contextmanager
def _server(memory_bytes: int, **options: Any) -> Iterator[tuple[str, shmcache.Client]]:
    memory_bytes = max(_MEMORY_BYTES_MIN, memory_bytes)
    with (
        temporary.instance(workers=1, memory=memory_bytes, **options) as name,
        shmcache.connect(f"shm://{name}", timeout=_TIMEOUT_S) as client,
    ):
        yield name, client


def _write(client: shmcache.Client, first: int, end: int, batch: int = BATCH) -> None:
    for start in range(first, end, batch):
        client.mset({key_of(n): VALUE for n in range(start, min(end, start + batch))})


def _probe(number: int) -> bytes:
    return b"probe:%010d" % number


def _time_sets(client: shmcache.Client, goes_on: Callable[[], bool]) -> Percentiles:
    clock, samples = time.perf_counter_ns, list[int]()
    while not samples or len(samples) % _SETS_PER_LOOK or goes_on():
        began = clock()
        client.set(_probe(len(samples)), VALUE)
        samples.append(clock() - began)
    return percentiles(samples)


def disturb(name: str, value_bytes: int, first: int, end: int) -> None:
    """The second client. It prints one line when it begins, and one when it is done."""
    with shmcache.connect(f"shm://{name}", timeout=_TIMEOUT_S) as client:
        value = b"v" * value_bytes
        client.ping()
        print(flush=True)
        if value:
            client.set("large", value)
        _write(client, first, end, _FLOOD_BATCH)
        print(flush=True)


def _beside(
    name: str, client: shmcache.Client, value_bytes: int = 0, keys: range = range(0)
) -> tuple[Percentiles, float]:
    """SETs while another process writes a large value or many keys, and the seconds that this takes."""
    code = f"from {__name__} import disturb; disturb{name, value_bytes, keys.start, keys.stop}"
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, bufsize=0) as process:
        output = process.stdout
        assert output is not None
        output.read(1)
        began = time.monotonic()
        times = _time_sets(client, lambda: not select.select([output], [], [], 0)[0])
        took_s = time.monotonic() - began
    if process.returncode:
        raise shmcache.ShmcacheError("the benchmark's second client has failed")
    return times, took_s


def large_value(keys: int) -> Iterator[Row]:
    """The value takes three quarters of the shard. With room, the worker only has to copy it."""
    limit = keys * _KEY_BYTES
    value_bytes = limit // 4 * 3
    with _server(2 * limit) as (name, client):
        _write(client, 0, keys)
        roomy, roomy_s = _beside(name, client, value_bytes)
    with _server(limit) as (name, client):
        _write(client, 0, keys * 9 // 8)
        before = client.dbsize()
        full, full_s = _beside(name, client, value_bytes)
        evicted = before + full.count - client.dbsize()
    note = f"{roomy.max_us / 1000:.1f} ms with room; about {evicted:,} keys evicted; "
    note += f"the value took {full_s:.2f} s, with room {roomy_s:.2f} s"
    work = f"slowest SET of another client while {value_bytes / 2**20:.0f} MB enter a full shard"
    yield Row(
        work,
        full.max_us / 1000,
        "ms",
        "",
        p50_us=full.p50_us,
        p99_us=full.p99_us,
        p999_us=full.p999_us,
        note=note,
    )


def flood(keys: int) -> Iterator[Row]:
    def p99_us(limit: int) -> float:
        with _server(limit) as (name, client):
            filled = keys * 5 // 4
            _write(client, 0, filled)
            return _beside(name, client, keys=range(filled, filled + keys))[0].p99_us

    full, roomy = p99_us(keys * _KEY_BYTES), p99_us(4 * keys * _KEY_BYTES)
    note = f"{full:.0f} against {roomy:.0f} us"
    yield Row(
        "p99 of SET during a flood of new keys, full / with room", full / roomy, "ratio", "<= 1.5", note=note
    )


def promotion(keys: int) -> Iterator[Row]:
    """The replica's limit is half of its data. SETs are timed at the primary, then at the replica."""
    limit, seconds = max(_MEMORY_BYTES_MIN, keys * _KEY_BYTES // 2), _PROMOTED_S * min(1, keys / 1_000_000)
    with _server(4 * limit, listen=_LOOPBACK, relay_listen=_LOOPBACK) as (first, primary):
        _write(primary, 0, keys)
        until = time.monotonic() + seconds
        before = _time_sets(primary, lambda: time.monotonic() < until)
        for start in range(0, before.count, BATCH):
            primary.delete(*map(_probe, range(start, start + BATCH)))
        router = temporary.tcp_endpoint(first)
        with _server(limit, name=f"{first}-replica", replica_of=router) as (second, replica):
            wait_for(
                "the replica",
                lambda: all(link["caught_up"] for link in relay_call(second, "replicas")["links"]),
            )
            relay_call(second, "promote", timeout=_TIMEOUT_S)
            began, done_s = time.monotonic(), list[float]()

            def goes_on() -> bool:
                elapsed_s = time.monotonic() - began
                if not done_s and replica.info("memory")["used_memory"] <= limit:
                    done_s.append(elapsed_s)
                return elapsed_s < (seconds if done_s else _TIMEOUT_S)

            after = _time_sets(replica, goes_on)
    work, note = (
        "longest SET after a promotion at twice the limit / before",
        f"{after.max_us / 1000:.1f} against {before.max_us / 1000:.1f} ms",
    )
    yield Row(work, after.max_us / before.max_us, "ratio", "<= 3", note=note)
    yield Row("time until the promoted replica is within its limit", min(done_s, default=None), "s", "<= 3")
