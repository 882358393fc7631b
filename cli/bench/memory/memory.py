"""Bytes per key, memory taken against the limit, and what expiry and eviction cost."""

import itertools
import mmap
import random
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from shmcache import Client
from shmcache._engine import MIN_MEMORY_BYTES, Owner
from shmcache.protocol.wire.codec import encode_commands
from shmcache.server.supervisor.regions import list_objects

from ..common.launcher import PeerMissing
from ..common.peers import exchange, memcached_socket, memcached_stats, redis_server
from ..common.region import BATCH, DENSITY, VALUE, allocated_bytes, engine, fill, key_of, memory_for
from ..common.results import Row, missing
from ..common.temporary import instance
from ..common.timing import per_call_us
from ..suite import MEMORY_ROWS
from . import eviction_stalls, memory_collections, memory_peers, memory_types

_KEY_BYTES: Final = len(key_of(0))
_DATA_BYTES: Final = _KEY_BYTES + len(VALUE)
_POLICIES: Final = (DENSITY, "allkeys-lru", "allkeys-lfu")
_PHASES: Final = (
    ("100-byte values", range(100, 101), ">= 0.76"),
    ("then 300-byte values", range(300, 301), ">= 0.85"),
    ("then 20 to 1,200 bytes", range(20, 1201), ">= 0.82"),
    ("then 100 bytes again", range(100, 101), ">= 0.75"),
)
_SET_BATCH: Final = 100
_GET_ROUNDS: Final = 15
SETTLE_S = 15.0
"""How long the engine has to return the memory of expired keys."""
SPREAD_S = 15.0
"""The time over which the deadlines are spread for the cost of expiry."""
_IDLE_PAUSE_S: Final = 0.1
"""Between the housekeeping slices of a worker without requests."""


def run(keys: int, rows: Sequence[str] = MEMORY_ROWS) -> list[Row]:
    """The write log's ring has a fixed size and is never counted. Only `keys` uses any number of keys."""
    parts = {
        "keys": (_overhead, keys),
        "collections": (memory_collections.rows, 100_000),
        "sizes": (_changing_sizes, 1 << 21),
        "types": (_types, 1 << 23),
        "expiry": (_expiry, 2_000_000),
        "set": (_full_sets, 700_000),  # large enough for the shard to evict ahead
        "get": (_gets, 100_000),
        "large": (eviction_stalls.large_value, 1_345_000),  # a value of 100 MB
        "flood": (eviction_stalls.flood, 700_000),
        "promotion": (eviction_stalls.promotion, 1_200_000),
    }
    return [row for measure, keys_max in map(parts.__getitem__, rows) for row in measure(min(keys, keys_max))]


def _overhead(keys: int) -> Iterator[Row]:
    def row(work: str, target: str, own_bytes: int, peer: str = "", peer_bytes: int = 0) -> Row:
        ours, theirs = own_bytes / keys - _DATA_BYTES, peer_bytes / keys - _DATA_BYTES
        # A few keys may fit into pages that the process had before.
        ratio = theirs / ours if min(ours, theirs) > 0 else None
        return Row(f"overhead by {work}", ours, "bytes/key", target, peer, theirs if peer else None, ratio)

    batches = [range(start, min(keys, start + BATCH)) for start in range(0, keys, BATCH)]
    with instance(memory=memory_for(keys), workers=2, pin="false") as name, Client(f"shm://{name}") as client:
        empty = _instance_bytes(name)
        for batch in batches:
            client.mset({key_of(n): VALUE for n in batch})
        used, committed = client.info()["used_memory"], _instance_bytes(name) - empty
    for peer, program in (("Redis", "redis-server"), ("Valkey", "valkey-server")):
        try:
            with redis_server(name=program) as server:
                redis, before = server.client, server.client.info()
                resident = _resident_bytes(before["process_id"])
                for batch in batches:
                    redis.mset({key_of(n): VALUE for n in batch})
                resident = _resident_bytes(before["process_id"]) - resident
                peer_used = redis.info("memory")["used_memory"] - before["used_memory"]
            yield row("used_memory", "<= 24", used, peer, peer_used)
            target = "<= 24, >= 3.7x" if peer == "Redis" else "<= 24"
            yield row("committed pages", target, committed, peer, resident)
        except PeerMissing as reason:
            if peer == "Redis":
                yield row("used_memory", "<= 24", used)
                yield row("committed pages", "<= 24", committed)
            yield missing("memory", peer, str(reason))
    try:
        with memcached_socket("-m", str(memory_for(keys) >> 20)) as connection:
            pid = int(memcached_stats(connection)["pid"])
            resident = _resident_bytes(pid)
            for batch in batches:
                sets = (b"set %b 0 0 %d noreply\r\n%b\r\n" % (key_of(n), len(VALUE), VALUE) for n in batch)
                exchange(connection, b"".join(sets) + b"version\r\n", b"\r\n")
            resident = _resident_bytes(pid) - resident
        yield row("committed pages", "", committed, "Memcached", resident)
    except PeerMissing as reason:
        yield missing("memory", "Memcached", str(reason))


def _instance_bytes(name: str) -> int:
    """The blocks of all its objects in /dev/shm."""
    return sum(item.allocated_bytes for item in list_objects(name))


def _resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * mmap.PAGESIZE


def _housekeep(owner: Owner) -> None:
    while owner.tick():
        pass


def _changing_sizes(keys: int) -> Iterator[Row]:
    """Each phase writes new keys of 1.5 times the limit. LRU evicts the previous phase, whatever its size."""
    limit = max(MIN_MEMORY_BYTES, keys * 128)
    phases = [(sizes, _batches(limit, sizes) * BATCH) for _, sizes, _ in _PHASES]
    yield from memory_peers.beside(
        _own_changing_sizes(limit),
        lambda start: memory_peers.changing_sizes(start, limit, phases),
        len(phases),
    )


def _batches(limit: int, sizes: range) -> int:
    return 1 + int(1.5 * limit / (statistics.mean(sizes) + 48)) // BATCH


def _own_changing_sizes(limit: int) -> Iterator[Row]:
    numbers, chance, peak = itertools.count(), random.Random(0), 0
    with engine(limit, policy="allkeys-lru") as (owner, reader, (data, hints, _log)):
        for phase, sizes, target in _PHASES:
            values = [bytes(size) for size in sizes]
            for _ in range(_batches(limit, sizes)):
                chosen = chance.choices(values, k=BATCH)
                owner.execute(encode_commands([(b"SET", key_of(next(numbers)), value) for value in chosen]))
                _housekeep(owner)
                taken = allocated_bytes((data, hints))
                peak = max(peak, taken)
            # SCAN follows the keys' hashes, so its first keys are a random sample.
            _, sample = reader.scan(0, 0, None, 10_000, None)
            mean_bytes = _KEY_BYTES + statistics.mean(reader.command(b"STRLEN", key) for key in sample)
            share = owner.stats()["keys"] * mean_bytes / taken
            yield Row(f"keys and values / memory taken, {phase}", share, "ratio", target)
    note = f"limit {limit / 2**20:.0f} MB"
    yield Row("most memory taken / limit", peak / limit, "ratio", "<= 1.05 from 256 MB on", note=note)


def _types(keys: int) -> Iterator[Row]:
    return memory_types.rows(max(4 * MIN_MEMORY_BYTES, keys * 128))


def _expiry(keys: int) -> Iterator[Row]:
    rows = [*_spread_expiry(keys), *_after_expiry(keys)]
    yield from memory_peers.beside(rows, lambda start: memory_peers.expiry(start, keys, SPREAD_S, SETTLE_S))


def _spread_expiry(keys: int) -> Iterator[Row]:
    """Keys expire at a constant rate, in random order. The delay is how far the deletions lag behind."""
    step_s = SPREAD_S / keys
    ranks = random.Random(0).sample(range(keys), keys)
    with engine(memory_for(keys)) as (owner, _, _):

        def write(first_s: float) -> None:
            for start in range(0, keys, BATCH):
                batch = enumerate(ranks[start : start + BATCH], start)
                sets = [
                    (b"SET", key_of(n), VALUE, b"PXAT", int((first_s + rank * step_s) * 1000))
                    for n, rank in batch
                ]
                owner.execute(encode_commands(sets))

        # The first pass tells how long writing takes, so that no key expires during the second.
        began = time.time()
        write(began + 86_400)
        first_s = time.time() + 2 * (time.time() - began)
        write(first_s)
        time.sleep(max(0, first_s - time.time()))
        cpu_s = delay_s = 0.0
        while left := owner.stats()["keys"]:
            time.sleep(_IDLE_PAUSE_S)
            delay_s = max(delay_s, time.time() - first_s - (keys - left) * step_s)
            cpu_s -= time.thread_time()
            _housekeep(owner)
            cpu_s += time.thread_time()
    work, note = f"expiry spread over {SPREAD_S:g} s", f"{keys:,} keys, {cpu_s / keys * 1e6:.2f} us each"
    yield Row(f"{work}, share of a core", cpu_s / SPREAD_S, "ratio", "<= 0.08", note=note)
    yield Row(f"{work}, longest delay", delay_s, "s", "<= 1")


def _after_expiry(keys: int) -> Iterator[Row]:
    with engine(memory_for(keys)) as (owner, _, (data, hints, _log)):
        # Without housekeeping, no key is removed before all are written.
        for start in range(0, keys, BATCH):
            batch = range(start, min(keys, start + BATCH))
            owner.execute(encode_commands([(b"SET", key_of(n), VALUE, b"PX", 100) for n in batch]))
        before = allocated_bytes((data, hints))
        while owner.stats()["keys"]:
            time.sleep(0.01)
            _housekeep(owner)
        until = time.monotonic() + SETTLE_S
        while time.monotonic() < until:
            time.sleep(0.05)
            _housekeep(owner)
        share = allocated_bytes((data, hints)) / before
    work = f"memory taken {SETTLE_S:g} s after all keys expired / before"
    yield Row(work, share, "ratio", "<= 0.1", note=f"{keys:,} keys")


def _full_sets(keys: int) -> Iterator[Row]:
    limit = max(MIN_MEMORY_BYTES, keys * 112)
    sizes = limit, limit // 112 * 5 // 4, keys // 5
    yield from memory_peers.beside(
        _own_full_sets(*sizes), lambda start: memory_peers.full_sets(start, *sizes)
    )


def _own_full_sets(limit: int, filled: int, keys: int) -> Iterator[Row]:
    """The two shards alternate. Housekeeping runs between the batches, and is timed separately."""
    clock = time.thread_time_ns
    for policy in _POLICIES:
        with engine(limit, policy=policy) as (full, _, _), engine(4 * limit, policy=policy) as (roomy, _, _):
            set_ns, all_ns = {full: 0, roomy: 0}, {full: 0, roomy: 0}
            for owner in set_ns:
                fill(owner, filled)
            starts = range(filled, filled + keys, _SET_BATCH)
            for start in starts:
                batch = encode_commands([(b"SET", key_of(start + n), VALUE) for n in range(_SET_BATCH)])
                for owner in set_ns:
                    began = clock()
                    owner.execute(batch)
                    set_ns[owner] += clock() - began
                    _housekeep(owner)
                    all_ns[owner] += clock() - began
        full_us, roomy_us = (ns / 1000 / len(starts) / _SET_BATCH for ns in set_ns.values())
        note = (
            f"{full_us:.2f} against {roomy_us:.2f} us; {all_ns[full] / all_ns[roomy]:.2f} with housekeeping"
        )
        yield Row(
            f"SET of a new key, full / with room, {policy}", full_us / roomy_us, "ratio", "<= 1.5", note=note
        )


def _gets(keys: int) -> Iterator[Row]:
    """One shard changes its policy for each round, so that all policies read the same memory."""
    wanted = [key_of(n) for n in random.Random(0).choices(range(keys), k=keys)]
    rounds: dict[str, list[float]] = {policy: [] for policy in ("noeviction", *_POLICIES)}
    with engine(memory_for(keys)) as (owner, reader, _):
        fill(owner, keys)
        for _ in range(_GET_ROUNDS):
            for policy, times in rounds.items():
                owner.configure(policy=policy)
                _housekeep(owner)
                times.append(per_call_us(reader.get, wanted, keys // 20))
    plain = rounds.pop("noeviction")
    for policy, times in rounds.items():
        ratio = statistics.median(one / other for one, other in zip(times, plain, strict=True))
        note = f"{statistics.median(times):.3f} against {statistics.median(plain):.3f} us"
        yield Row(
            f"local GET, {policy} / noeviction", ratio, "ratio", "<= 1.05" * (policy == DENSITY), note=note
        )
