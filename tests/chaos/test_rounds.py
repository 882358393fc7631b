"""A worker dies at a fail point of a round: no unit is partial, and no acknowledged write is lost."""

import array
import contextlib
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine
from tests.chaos.fail_points import OF_TRANSACTIONS, FailPoints
from tests.replication import pairs
from tests.support.instance import running_instance, wait_until
from tests.support.tiers import scaled
from tests.support.units import A, B, C, line_to, receive, send

UNITS = 8
COUNTERS, LISTS, COPIES = ([key + kind for key in (A, B, C)] for kind in ("counter", "list", "copy"))
OF_BOTH = ("PreparedWritten", "GroupPrepared", "PreparedPublished", "GroupHalfApplied", "IntentsSet")
OF_PARTICIPANTS = ("RunForAnother", "PreparedForAnother", "CommittedForAnother")
CASES = [(point, 0) for point in dict.fromkeys((*OF_TRANSACTIONS, *OF_BOTH)) if point not in OF_PARTICIPANTS]
CASES += [(point, 1) for point in (*OF_BOTH, *OF_PARTICIPANTS)]
SETUPS = [(3, "memory"), (3, "aof"), (3, "replica"), (2, "memory"), (16, "memory")]
QUICK = ("SomeOthersTold", 0, 3, "memory")
COPY = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end"


def batch(number):
    """The units of a round write the same keys. A PING makes the round flush before its end."""
    counting = [
        ("MULTI", 6),
        *(("INCR", key) for key in COUNTERS),
        *(("RPUSH", key, number) for key in LISTS),
    ]
    copying = [("MSET", *(part for key in COPIES for part in (key, number)))]
    if number % 3 == 0:
        copying = [("EVAL", COPY, 3, *COPIES, number)]
    return [*counting, *copying] * UNITS + [("MULTI", 1), ("PING",)] * (number % 2)


def write(instance, shard, stop):
    """Returns the counters that were acknowledged, and the number of units whose outcome is unknown."""
    acknowledged, unknown, number, line = [], 0, 0, None
    while not stop.is_set():
        number += 1
        try:
            line = line or line_to(instance, shard)
            send(line, batch(number))
            results = receive(line)
        except _engine.LineGone, OSError, StopIteration:
            unknown, line = unknown + UNITS, None
            stop.wait(0.01)
            continue
        if results == "refused":
            # NOTDURABLE: a participant has died before its part was on the disk.
            unknown += UNITS
            continue
        for at in range(0, 8 * UNITS, 8):
            if results[at] == "OK":
                assert len(set(results[at + 1 : at + 7])) == 1, results
                acknowledged.append(results[at + 1])
    return acknowledged, unknown


def check_whole(cache):
    """Returns the number of counting units that were done."""
    (count,) = {*map(int, cache.mget(COUNTERS)), *map(cache.llen, LISTS)}
    assert len(set(cache.mget(COPIES))) == 1
    return count


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("point", "shard", "workers", "kept"),
    [
        QUICK,
        *(
            (*case, *setup)
            for case, one in zip(CASES, itertools.cycle(SETUPS[:4]))
            for setup in scaled([one], SETUPS)
            if (*case, *setup) != QUICK
        ),
    ],
)
def test_a_round_is_whole_or_absent(tmp_path, point, shard, workers, kept):
    points, stop = FailPoints(tmp_path, [point]), threading.Event()
    options = {
        "environment": {
            "PYTHONPATH": os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))
        }
    }
    if kept == "aof":
        options |= {"data_dir": str(tmp_path / "data"), "aof": "always", "ephemeral": False}
    start = pairs.primary if kept == "replica" else running_instance
    with (
        start(workers=workers, memory=f"{32 * workers}MB", **options) as instance,
        pairs.replica(instance, workers=2) if kept == "replica" else contextlib.nullcontext() as replica,
        ThreadPoolExecutor(2) as pool,
    ):
        slots = array.array("H", instance.snapshot().slots)
        first, *others = sorted({slots[_engine.key_slot(key)] for key in (A, B, C)})
        with contextlib.ExitStack() as stack, shmcache.connect(instance.url, timeout=30) as cache:
            stack.callback(stop.set)
            writers = [pool.submit(write, instance, first, stop) for _ in range(2)]
            wait_until(lambda: cache.get(COUNTERS[0]), 30)
            points.strike(instance, others[0] if shard else first, 30)
            before = cache.get(COUNTERS[0])
            wait_until(lambda: cache.get(COUNTERS[0]) != before, 30, "rounds go on")
        outcomes = [writer.result() for writer in writers]
        acknowledged = [count for counts, _ in outcomes for count in counts]
        with shmcache.connect(instance.url, timeout=30) as cache:
            count = check_whole(cache)
        if replica:
            pairs.wait_equal(instance, replica)
            with shmcache.connect(replica.url, timeout=30) as cache:
                assert check_whole(cache) == count
        assert points.died_at()[point]
        assert len(set(acknowledged)) == len(acknowledged)
        assert max(acknowledged) <= count <= len(acknowledged) + sum(unknown for _, unknown in outcomes)
