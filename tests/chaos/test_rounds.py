"""A worker dies at a fail point of a round: no unit is partial, and no acknowledged write is lost."""

import contextlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine
from tests.chaos.fail_points import OF_TRANSACTIONS, FailPoints
from tests.support.instance import running_instance, wait_until
from tests.support.units import A, B, C, line_to, receive, send

UNITS = 8
COUNTERS, LISTS, COPIES = ([key + kind for key in (A, B, C)] for kind in ("counter", "list", "copy"))
OF_BOTH = ("PreparedWritten", "GroupPrepared", "PreparedPublished", "GroupHalfApplied", "IntentsSet")
OF_PARTICIPANTS = ("RunForAnother", "PreparedForAnother", "CommittedForAnother")
CASES = [(point, 0) for point in dict.fromkeys((*OF_TRANSACTIONS, *OF_BOTH)) if point not in OF_PARTICIPANTS]
CASES += [(point, 1) for point in (*OF_BOTH, *OF_PARTICIPANTS)]
QUICK = ("SomeOthersTold", 0, "off")


def batch(number):
    """The units of a round write the same keys. A PING makes the round flush before its end."""
    counting = [
        ("MULTI", 6),
        *(("INCR", key) for key in COUNTERS),
        *(("RPUSH", key, number) for key in LISTS),
    ]
    copying = [("MSET", *(part for key in COPIES for part in (key, number)))]
    return [*counting, *copying] * UNITS + [("MULTI", 1), ("PING",)] * (number % 2)


def write(instance, stop):
    """Returns the counters that were acknowledged, and the number of units whose outcome is unknown."""
    acknowledged, unknown, number, line = [], 0, 0, None
    while not stop.is_set():
        number += 1
        try:
            line = line or line_to(instance)
            send(line, batch(number))
            results = receive(line)
        except (_engine.LineGone, OSError, StopIteration):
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


@pytest.mark.parametrize(
    ("point", "shard", "aof"),
    [
        pytest.param(point, shard, aof, marks=() if (point, shard, aof) == QUICK else pytest.mark.long)
        for point, shard in CASES
        for aof in ("off", "always")
    ],
)
def test_a_round_is_whole_or_absent(tmp_path, point, shard, aof):
    points, stop = FailPoints(tmp_path, [point]), threading.Event()
    options = {
        "environment": {
            "PYTHONPATH": os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))
        }
    }
    if aof != "off":
        options |= {"data_dir": str(tmp_path / "data"), "aof": aof, "ephemeral": False}
    with running_instance(workers=3, memory="96MB", **options) as instance, ThreadPoolExecutor(2) as pool:
        with contextlib.ExitStack() as stack, shmcache.connect(instance.url, timeout=30) as cache:
            stack.callback(stop.set)
            writers = [pool.submit(write, instance, stop) for _ in range(2)]
            wait_until(lambda: cache.get(COUNTERS[0]), 30)
            points.strike(instance, shard, 30)
            before = cache.get(COUNTERS[0])
            wait_until(lambda: cache.get(COUNTERS[0]) != before, 30, "rounds go on")
        outcomes = [writer.result() for writer in writers]
        acknowledged = [count for counts, _ in outcomes for count in counts]
        with shmcache.connect(instance.url, timeout=30) as cache:
            (count,) = {*map(int, cache.mget(COUNTERS)), *map(cache.llen, LISTS)}
            assert len(set(cache.mget(COPIES))) == 1
        assert points.died_at()[point]
        assert len(set(acknowledged)) == len(acknowledged)
        assert max(acknowledged) <= count <= len(acknowledged) + sum(unknown for _, unknown in outcomes)
