"""A worker reads its shard from disk."""

import time
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from ... import _engine
from ...errors import ConfigError
from ...persistence.blocks import open_cipher
from ...persistence.recovery import NOWHERE, Loaded, Restore, expected_keys, load
from ...persistence.snapshots import read_manifest
from ...protocol.shm.persistence import PersistenceRegion, Row
from ...protocol.wire.slot_owners import bitmap_of, mask_of
from ..common.foreign_keys import refuse_foreign_keys
from ..common.settings import WorkerSettings
from .load_memory import LoadMemory

_SIZING_STEPS: Final = 128
"""How often a load compares the index with its entries."""
_SIZING_GROWTH_MAX: Final = 12
"""An estimate is at most so many times the entries so far, since an AOF may go on to overwrite them."""


def restore_shard(
    owner: _engine.Owner, settings: WorkerSettings, slots: bytes, log: Any
) -> Loaded | None:
    """A worker's part: read its shard, if it is a new one and there is anything.

    Raises ConfigError, DamagedFile, OSError, EngineError.
    """
    if not settings.data_dir or not settings.create:
        return None
    region = PersistenceRegion.open(settings.instance, writable=True)
    shard = settings.shard
    try:
        loaded = None
        if settings.restore is not None:
            loaded = _load(owner, settings, slots, region, log)
            if forbidden := mask_of(settings.restore.forbidden_slots):
                # The shard is still marked as restoring, so no later start takes it for data.
                refuse_foreign_keys(settings.instance, shard, bitmap_of(forbidden), settings.data_dir)
        evicted = owner.stats()["evicted"]
        if evicted:
            log.warning("the data on disk exceed the memory limit: keys were evicted", evicted=evicted)
        # The files still have the evicted keys. A later DEL of one logs nothing, so the AOF must restart.
        region.store_row(shard, Row.BASE, NOWHERE if evicted else owner.log_position)
        region.store_row(shard, Row.RESTORING, 0)
        return loaded
    finally:
        region.close()


def prepare_for_peers(owner: _engine.Owner, settings: WorkerSettings) -> None:
    """Active-active peers merge only large collections element by element. Raises ConfigError."""
    if settings.node and not settings.replica_of:
        try:
            owner.enlarge_for_peers()
        except _engine.NoRoom:
            raise ConfigError("the collections need more memory with --node: raise --memory") from None


def begin_restoring(settings: WorkerSettings) -> None:
    """Before a worker makes its regions: until they have everything they are no data."""
    if settings.data_dir and settings.create:
        region = PersistenceRegion.open(settings.instance, writable=True)
        region.store_row(settings.shard, Row.RESTORING, 1)
        region.close()


class IndexSizer:
    """Grows the index ahead of the entries that no manifest counts: those of the AOF, and the heads of large collections."""

    def __init__(self, owner: _engine.Owner, keys: int) -> None:
        self._owner, self._reserved = owner, keys
        self._entries = self._read_bytes = 0
        owner.reserve(keys)

    def note(self, loaded: Loaded) -> None:
        """Once the reserved buckets are used up, assume that the rest of the files is like their last part."""
        step_bytes = loaded.read_bytes - self._read_bytes
        if step_bytes <= loaded.total_bytes // _SIZING_STEPS:
            return
        stats = self._owner.stats()
        entries = stats["keys"] + stats["parts"] + stats["tombstones"]
        if entries > self._reserved:
            coming = max(0, entries - self._entries) * (loaded.total_bytes - loaded.read_bytes) // step_bytes
            self._reserved = min(entries + coming, entries * _SIZING_GROWTH_MAX)
            self._owner.reserve(self._reserved)
        self._entries, self._read_bytes = entries, loaded.read_bytes


def _load(owner: _engine.Owner, settings: WorkerSettings, slots: bytes, region: PersistenceRegion, log: Any) -> Loaded:
    folder = Path(settings.data_dir)
    found = settings.restore
    assert found is not None
    snapshot = read_manifest(folder, found.snapshot) if found.snapshot else None
    segments = range(found.segments[0], found.segments[-1] + 1) if found.segments else ()
    restore = Restore(folder, snapshot, tuple(segments), found.until_ms)
    began, memory = time.monotonic(), LoadMemory(owner, settings, region, has_log=bool(restore.segments))

    def say(loaded: Loaded) -> None:
        """The supervisor adds up the shards."""
        sizer.note(loaded)
        region.store_row(settings.shard, Row.READ_BYTES, loaded.read_bytes)
        region.store_row(settings.shard, Row.TOTAL_BYTES, loaded.total_bytes)
        memory.keep_pace(loaded.total_bytes - loaded.read_bytes)

    def apply(records: bytes) -> int:
        try:
            return memory.apply(records)
        except _engine.NoRoom:
            advice = " or omit --fixed-shares" if settings.shards > 1 and not settings.moves_memory else ""
            raise ConfigError(
                f"the data on disk do not fit into its limit of {owner.memory[1] / 2**20:.1f} MB: "
                f"raise --memory{advice}"
            ) from None

    cipher = open_cipher(settings.data_key_file)
    owner.begin_load(memory.total if settings.moves_memory else 0)
    while True:
        sizer = IndexSizer(owner, expected_keys(restore, settings.shard, settings.shards, slots))
        loaded = load(restore, settings.shard, settings.shards, slots, apply, cipher, say)
        say(loaded)
        memory.end_reserve()
        if owner.end_load():
            break
        log.info("reading from disk again, because collections did not fit or were renamed during a snapshot")
    # A deletion leaves no entry with its stamp. The newest stamp dates the next snapshot, and elects a cluster's primary.
    owner.raise_stamp(max([found.rewound_ms << 16, *(shard.last_stamp for shard in (snapshot.shards if snapshot else ()))]))
    log.info("read from disk", seconds=round(time.monotonic() - began, 3), keys=owner.stats()["keys"], **asdict(loaded))
    return loaded
