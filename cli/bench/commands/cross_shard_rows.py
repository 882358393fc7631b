"""The rows of `shmcache bench collections` for large commands whose keys lie in several shards."""

import random
import statistics
import timeit
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

import shmcache

from ..bulk.usage import memory_growth
from ..common.launcher import PeerMissing, Process
from ..common.peers import redis_server
from ..common.results import Row, missing
from ..common.temporary import Instance

LOWER, SOURCE, HIGHER = "b", "c", "a"
"""Keys in shards 1, 3 and 7 of eight."""
_OPTIONS: Final = {"workers": 8, "script_time": "600s", "ephemeral": "true"}
_SCRIPT: Final = "for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do redis.call('UNLINK', key) end"
_BATCH: Final = 500


def run(places: int) -> list[Row]:
    with (
        Instance(_OPTIONS | {"memory": (64 << 20) + places * 2_000}) as server,
        shmcache.connect(f"shm://{server.name}", timeout=600) as client,
    ):
        ours = list(_rows(client, server, "worker", places))
    try:
        with redis_server() as redis:
            theirs = [row.value for row in _rows(redis.client, redis, "", places)]
    except PeerMissing as reason:
        return [*ours, missing("cross-shard commands", "Redis", str(reason))]
    return [
        replace(row, peer="Redis", peer_value=peer, ratio=peer / row.value if peer and row.value else None)
        for row, peer in zip(ours, theirs, strict=True)
    ]


def _rows(client: Any, server: Process, role: str, places: int) -> Iterator[Row]:
    def fill(command: str, numbers: Sequence[int], words: Callable[[int], tuple[Any, ...]]) -> None:
        for at in range(0, len(numbers), _BATCH):
            batch = (word for n in numbers[at : at + _BATCH] for word in words(n))
            client.execute_command(*command.split(), *batch)

    def measure(prepare: Callable[[], object], *words: Any) -> tuple[float, int]:
        """Seconds, and bytes of private memory."""
        call = partial(client.execute_command, *words)
        prepare()
        with memory_growth(role, (server,), every_s=0.001) as growth:
            call()
        return statistics.median(timeit.repeat(call, prepare, repeat=3, number=1)), sum(growth)

    fill(f"GEOADD {SOURCE}", range(places), lambda n: (n % 1000 / 100, n // 1000 / 100 % 80, n))
    search = "FROMLONLAT", 0, 0, "BYRADIUS", 12, "km", "COUNT", 11
    for order, key in (("lower", LOWER), ("higher", HIGHER)):
        seconds, grown = measure(partial(client.delete, key), "GEOSEARCHSTORE", key, SOURCE, *search)
        work = f"GEOSEARCHSTORE of 11 of {places:,} to a {order} shard"
        yield Row(work, seconds * 1e3, "ms", "<= 30")
        yield Row(f"{work}, private memory", grown / 1e6, "MB", "<= 10")

    tagged = places // 50
    fill("SADD tag", range(tagged), lambda n: (f"key:{n}",))
    for label, count in (("", tagged), (", half missing", tagged // 2)):
        present = random.Random(1).sample(range(tagged), count)
        seconds, _ = measure(
            partial(fill, "MSET", present, lambda n: (f"key:{n}", n)), "EVAL", _SCRIPT, 1, "tag"
        )
        yield Row(f"script that unlinks {tagged:,} keys{label}", seconds * 1e6 / tagged, "us a key", "<= 6")

    # RENAME comes last, because other commands would reuse the private memory that it frees.
    members, old = places // 5, f"{{{LOWER}}}set"
    fill(f"SADD {old}", range(members), lambda n: (n,))
    seconds, grown = measure(lambda: client.exists(old) or client.rename(HIGHER, old), "RENAME", old, HIGHER)
    yield Row(f"RENAME of {members:,} members", seconds * 1e3, "ms")
    yield Row(f"RENAME of {members:,} members, private memory", grown / members, "bytes a member", "<= 220")
