"""Readings of an instance on another host, through its router."""

from contextlib import suppress
from typing import Any

from shmcache.errors import CacheTimeout, ProtocolError, ResponseError, Unavailable
from shmcache.protocol.wire.topology import check_topology
from shmcache.server.common.gather import Figures
from shmcache.server.metrics.view import Reading

from ..common.connection import ControlChannel, Target


def read_overview(channel: ControlChannel, endpoint: str, instance: str) -> Reading:
    found = channel.call(endpoint, "overview")
    processes = {(part, number): process for part, number, process in found["processes"]}
    figures = Figures(
        instance=instance,
        up={who: process is not None for who, process in processes.items()},
        process={who: process for who, process in processes.items() if process},
        shards=dict(found["shards"]), gateways=dict(found["gateways"]), hub=None, took_s=0.0, cluster=found.get("cluster"),
        **{name: found[name] for name in ("router", "relay", "words", "keeper", "aof")},
    )  # fmt: skip
    return Reading(figures, found["clock"], found["time"], found["started"], found["local_clients"], dict(found["silent"]))


class RemoteSource:
    """A `Source` behind a tcp:// address."""

    def __init__(self, target: Target, timeout: float) -> None:
        assert target.endpoint is not None
        self._endpoint = target.endpoint
        self._channel = ControlChannel(timeout, target.url)
        self._slots: dict[int, int] = {}

    def read(self) -> Reading:
        topology = self._channel.call(self._endpoint, "topology")
        check_topology(topology, self._endpoint)
        self._slots = {shard: slot for slot, _, shard in reversed(topology["slots"])}
        return read_overview(self._channel, self._endpoint, topology["instance"])

    def slow_logs(self, shards: list[int]) -> dict[int, Any]:
        answers = {}
        for shard in shards:
            with suppress(CacheTimeout, Unavailable, ResponseError, ProtocolError):
                answers[shard] = self._channel.call(self._endpoint, "slow_log", slot=self._slots[shard])
        return answers

    def poll(self) -> None:
        """Samples lie in shared memory, out of reach."""

    def close(self) -> None:
        self._channel.close()
