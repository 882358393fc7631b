"""The shards' statistics for INFO, read from shared memory so that no worker has to wake up."""

import contextlib
from typing import TYPE_CHECKING, Any, Final

from ...._engine import Summaries
from ....errors import ShmcacheError
from ....protocol.shm.directory import DirectorySnapshot
from ....protocol.shm.regions import opened
from ..asking import call_workers

if TYPE_CHECKING:
    from ..gateway import Gateway

COUNTERS: Final = ("hits", "misses", "expired", "expired_subkeys", "evicted", "script_calls")
"""Those that CONFIG RESETSTAT resets."""


class ShardStats:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway, self._summaries = gateway, Summaries()
        self._snapshot: DirectorySnapshot | None = None

    async def read(self) -> list[dict[str, Any]]:
        """Parts to be added up, with the names of the control call `stats`. Raises ShmcacheError."""
        if (attachment := self._gateway.attachment()) is not None:
            with contextlib.suppress(OSError, ShmcacheError):
                self._follow(attachment.snapshot)
                if (total := self._summaries.total(attachment.reader)) is not None:
                    return [total | {"policy": attachment.reader.shard_info(0)["policy"]}]
        # A worker has not ticked yet.
        return await call_workers(self._gateway, "stats")

    def _follow(self, snapshot: DirectorySnapshot) -> None:
        if snapshot is not self._snapshot:
            summaries = Summaries()
            for record in snapshot.shards:
                with opened(record.log_name, writable=True) as fd:
                    summaries.add_shard(fd)
            self._summaries, self._snapshot = summaries, snapshot
