"""What `shmcache stats` prints, made from the readings of an instance and of the sets of its cluster."""

import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from shmcache.errors import CacheTimeout, InstanceNotFound, Unavailable
from shmcache.observation.functions import functions_in
from shmcache.observation.view import Reading, Row, view
from shmcache.protocol.releases import check_instance
from shmcache.protocol.shm.directory import Directory

from ..common.connection import ControlChannel, Target, check_running, hub_address
from ..common.readings import read_overview, read_primary, with_set_readings
from ..common.reply import as_json
from ..common.sets import Primary, Sets
from .figures import fragmentation, hit_ratio, total

_RETRY_S = 0.1


def reports(target: Target, channel: ControlChannel, interval_s: float, timeout_s: float) -> Iterator[Row]:
    """A report after each interval. Raises ShmcacheError."""
    read = _reader(target, channel, timeout_s)
    # A router's overview lacks the hub's statistics.
    hub = hub_address(target, channel)
    before = _complete(read, timeout_s)
    while True:
        time.sleep(interval_s)
        after = _complete(read, timeout_s)
        found = _report(before, after)
        if hub is not None:
            answer = channel.call(hub, "stats")["hub"]
            found["hub"] = answer | {"by_channel": [as_json(one) for one in answer["by_channel"]]}
        yield found
        before = after


def with_sets(own: Iterable[Row], sets: Sets) -> Iterator[Row]:
    """Add `sets` and `cluster_total` to the reports of the given node. Raises ShmcacheError."""

    def read(primary: Primary) -> Reading:
        return _complete(partial(read_primary, primary), primary.node.timeout)

    for found, readings in with_set_readings(own, sets, read):
        rows, shards = [], []
        for one in readings:
            report = _report(one.before, one.after)
            about = {"set": one.set, "primary": one.primary, "shard_count": len(report["shards"])}
            rows.append(about | report["total"])
            shards += report["shards"]
        whole = total(shards) | {"clients": sum(row["clients"] for row in rows)}
        yield found | {"sets": rows, "cluster_total": whole}


def _reader(target: Target, channel: ControlChannel, timeout_s: float) -> Callable[[], Reading]:
    if target.endpoint is not None:
        return partial(read_overview, channel, target.endpoint, channel.call(target.endpoint, "topology"))
    from shmcache.server.common.gather import Gatherer

    snapshot = Directory.open(str(target.instance)).snapshot()
    check_running(snapshot.instance)
    check_instance(snapshot.instance, snapshot.release)
    return lambda: Reading(Gatherer.once(snapshot.instance, ["worker"], timeout_s))


def _complete(read: Callable[[], Reading], timeout_s: float) -> Reading:
    """A reading to which every worker has answered. A worker, or the instance, may be restarting."""
    until = time.monotonic() + timeout_s
    while True:
        try:
            reading = read()
            silent = [who[1] for who, up in reading.figures.up.items() if who[0] == "worker" and not up]
            if silent:
                raise CacheTimeout(f"worker {', '.join(silent)} did not answer within {timeout_s:g} s")
            return reading
        except CacheTimeout, InstanceNotFound, Unavailable:
            if time.monotonic() >= until:
                raise
        time.sleep(_RETRY_S)


def _report(before: Reading, after: Reading) -> Row:
    figures, seen, shards = after.figures, view(before, after), []
    for row in seen["shards"]:
        shard = {name: value for name, value in figures.shards[row["shard"]].items() if name != "functions"}
        ratios = {"fragmentation": fragmentation(shard), "hit_ratio": hit_ratio(shard)}
        shards.append(shard | {"ops_per_s": row["ops_per_s"] or 0.0} | ratios)
    found = {
        "shards": shards,
        "total": total(shards),
        "hub": None,
        "functions": functions_in(figures.shards.values()),
    }
    if figures.cluster:
        found["cluster"] = figures.cluster | {"fenced_writes": seen["cluster"]["fenced_writes"]}
    return found
