"""Readings through routers, for `stats` and `top`: of an instance on another host, and of a cluster."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from shmcache.limits import METRICS_ANSWERS_S_MAX
from shmcache.observation.figures import Figures
from shmcache.observation.view import Reading, Row
from shmcache.protocol.wire.topology import check_topology

from .connection import ControlChannel
from .sets import Primary, Sets


def read_overview(channel: ControlChannel, endpoint: str, topology: dict[str, Any]) -> Reading:
    """The figures that a router has collected. `topology` is its reply. Raises ShmcacheError."""
    check_topology(topology, endpoint)
    # The router first waits for its hung processes.
    found = channel.call(endpoint, "overview", timeout=channel.timeout + METRICS_ANSWERS_S_MAX)
    processes = {(part, number): process for part, number, process in found["processes"]}
    figures = Figures(
        instance=topology["instance"],
        up={who: process is not None for who, process in processes.items()},
        process={who: process for who, process in processes.items() if process},
        shards=dict(found["shards"]),
        headers=dict(found["silent"]),
        gateways=dict(found["gateways"]),
        **{name: found[name] for name in ("time", "clock", "router", "relay", "keeper")},
        **{name: found[name] for name in ("words", "aof", "cluster")},
    )
    return Reading(figures, found["started"], found["local_clients"])


def read_primary(primary: Primary) -> Reading:
    return read_overview(primary.node.channel, primary.node.endpoint, primary.topology)


class SetReadings(NamedTuple):
    set: str
    primary: str
    before: Reading
    after: Reading


def with_set_readings(
    rows: Iterable[Row], sets: Sets, read: Callable[[Primary], Reading]
) -> Iterator[tuple[Row, list[SetReadings]]]:
    """Each row, with readings of every set from before and after it. Raises ShmcacheError."""

    def read_all() -> dict[tuple[str, str], Reading]:
        return dict(sets.read_each(lambda one: ((one.node.set, one.node.name), read(one))).values())

    before = read_all()
    for row in rows:
        after = read_all()
        # The counters of two nodes give no rate, so a new primary is compared with itself.
        yield row, [SetReadings(*node, before.get(node, one), one) for node, one in after.items()]
        before = after
