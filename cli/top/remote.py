"""Readings of an instance on another host, through its router."""

import time
from contextlib import suppress
from typing import Any

from shmcache.errors import CacheTimeout, ProtocolError, ResponseError, Unavailable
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
        self._silent: set[int] = set()
        self._is_old = False

    def read(self) -> Reading:
        topology = self._channel.call(self._endpoint, "topology")
        self._slots = {shard: slot for slot, _, shard in reversed(topology["slots"])}
        if self._is_old:
            return self._read_workers(topology["instance"])
        try:
            return read_overview(self._channel, self._endpoint, topology["instance"])
        except (ProtocolError, ResponseError):
            self._is_old = True
            return self._read_workers(topology["instance"])

    def _read_workers(self, instance: str) -> Reading:
        """The router of an older release has no overview."""
        clock = time.monotonic()
        # Silent workers are asked last, so that the others' figures are of one moment.
        shards = self._ask("stats", sorted(self._slots, key=self._silent.__contains__))
        self._silent = self._slots.keys() - shards.keys()
        figures = Figures(
            instance=instance,
            up={("worker", str(shard)): shard in shards for shard in sorted(self._slots)},
            shards=shards,
            process={("worker", str(shard)): found["worker"] for shard, found in shards.items()},
            took_s=time.monotonic() - clock,
            router=None, hub=None, relay=None, words=None, gateways={}, keeper=None, aof=None,
        )  # fmt: skip
        return Reading(figures, clock, time.time())

    def slow_logs(self, shards: list[int]) -> dict[int, Any]:
        return self._ask("slow_log", shards)

    def _ask(self, call: str, shards: list[int]) -> dict[int, Any]:
        answers = {}
        for shard in shards:
            with suppress(CacheTimeout, Unavailable, ResponseError, ProtocolError):
                answers[shard] = self._channel.call(self._endpoint, call, slot=self._slots[shard])
        return answers

    def poll(self) -> None:
        """Samples lie in shared memory, out of reach."""

    def close(self) -> None:
        self._channel.close()
