"""Checks at the end of an import that the written keys are still in the instance.

A write can succeed and the key still be lost: evicted to make room for a later one, or dropped by a
restart. The keys are looked up only if the instance reports evictions or runs in another process.
"""

import itertools
import tempfile
import time
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgpack

from shmcache.limits import IMPORT_BATCH_COMMANDS, IMPORT_KEY_LIST_BYTES_MAX

from ..common.sets import naming_set


class TargetState(NamedTuple):
    process_id: int
    evicted_keys: int


class Arrivals:
    """The keys that an import has written or kept. Raises what the client raises, and OSError."""

    def __init__(self, client: Any, timeout: float) -> None:
        self._client, self._timeout = client, timeout
        self._keys = tempfile.SpooledTemporaryFile(IMPORT_KEY_LIST_BYTES_MAX)  # noqa: SIM115

    def target_state(self) -> TargetState:
        """Of a sharded cluster, `process_id` changes with a restart or failover in any set."""
        sets = self._client._sets
        if sets is None:
            return self._state_of(self._client)
        processes: list[tuple[int, int]] = []
        evicted_keys = 0
        for name in sets.names:
            with naming_set(name):
                state = self._state_of(client := sets.client(name))
            processes.append((state.process_id, client._route.set_epoch))
            evicted_keys += state.evicted_keys
        return TargetState(zlib.crc32(repr(processes).encode()), evicted_keys)

    def _state_of(self, client: Any) -> TargetState:
        info = client.info(timeout=self._timeout)
        return TargetState(int(info["process_id"]), int(info["evicted_keys"]))

    def add(self, key: bytes, expires_ms: int, was_kept: bool) -> None:
        self._keys.write(msgpack.packb((key, expires_ms, was_kept)))

    def missing(self) -> Iterator[tuple[bytes, bool]]:
        """The keys that are gone although their TTL has not passed, each with its `was_kept`."""
        self._keys.seek(0)
        rows = msgpack.Unpacker(self._keys)
        while batch := list(itertools.islice(rows, IMPORT_BATCH_COMMANDS)):
            pipeline = self._client.pipeline(transaction=False)
            for key, _, _ in batch:
                pipeline.execute_command("EXISTS", key)
            found = pipeline.execute(timeout=self._timeout)
            now_ms = time.time_ns() // 1_000_000
            for (key, expires_ms, was_kept), exists in zip(batch, found, strict=True):
                if not exists and expires_ms > now_ms:
                    yield key, was_kept

    def close(self) -> None:
        self._keys.close()
