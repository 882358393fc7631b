"""Readings of an instance on another host, through its router."""

from contextlib import suppress
from typing import Any

from shmcache.errors import CacheTimeout, ProtocolError, ResponseError, Unavailable
from shmcache.observation.view import Reading

from ..common.connection import ControlChannel, Target
from ..common.readings import read_overview


class RemoteSource:
    """A `Source` behind a tcp:// address."""

    def __init__(self, target: Target, timeout: float) -> None:
        assert target.endpoint is not None
        self._endpoint = target.endpoint
        self._channel = ControlChannel(timeout, target.url)
        self._slots: dict[int, int] = {}

    def read(self) -> Reading:
        topology = self._channel.call(self._endpoint, "topology")
        reading = read_overview(self._channel, self._endpoint, topology)
        self._slots = {shard: slot for slot, _, shard in reversed(topology["slots"])}
        return reading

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
