"""A worker reads its shard from disk."""

import contextlib
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from ... import _engine
from ...errors import ShmcacheError
from ...limits import RECORDS_GROWTH_MAX, RESTORE_PEAKS_MAX, SYNC_MS
from ...persistence.blocks import open_cipher
from ...persistence.recovery import Loaded, Restore, load
from ...persistence.snapshots import read_manifest
from ...protocol.names import region_name
from ...protocol.persistence import PersistenceRegion, Row
from ...protocol.regions import opened
from ...protocol.slot_owners import bitmap_of, mask_of
from ..common.foreign_keys import refuse_foreign_keys
from ..common.settings import WorkerSettings

_SAY_S: Final = 5 * SYNC_MS / 1000
"""How often a worker that reads from disk says how far it is."""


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
            loaded = _load(owner, settings, slots, log)
            if forbidden := mask_of(settings.restore.forbidden_slots):
                # The shard is still marked as restoring, so no later start takes it for data.
                refuse_foreign_keys(settings.instance, shard, bitmap_of(forbidden), settings.data_dir)
        region.store_row(shard, Row.BASE, owner.log_position)
        region.store_row(shard, Row.RESTORING, 0)
        return loaded
    finally:
        region.close()


def begin_restoring(settings: WorkerSettings) -> None:
    """Before a worker makes its regions: until they have everything they are no data."""
    if settings.data_dir and settings.create:
        region = PersistenceRegion.open(settings.instance, writable=True)
        region.store_row(settings.shard, Row.RESTORING, 1)
        region.close()


def _make_room(owner: _engine.Owner, settings: WorkerSettings, more_bytes: int) -> None:
    """Take memory that the other shards do not use. The supervisor divides it by use when all have loaded."""
    used, limit, share = owner.memory
    if used + more_bytes <= limit:
        return
    others = 0
    for shard in set(range(settings.shards)) - {settings.shard}:
        # Its worker may not have made it yet.
        with contextlib.suppress(OSError, ShmcacheError, _engine.EngineError), opened(region_name(settings.instance, shard, "data")) as fd:
            others += _engine.region_info(fd)["used_bytes"]
    total = share * settings.shards
    budget = total if settings.memory["policy"].startswith("allkeys-") else total * RESTORE_PEAKS_MAX
    owner.set_limit(max(share, min(used + more_bytes + share // 8, budget - others, total)))


def _load(owner: _engine.Owner, settings: WorkerSettings, slots: bytes, log: Any) -> Loaded:
    folder = Path(settings.data_dir)
    found = settings.restore
    assert found is not None
    snapshot = read_manifest(folder, found.snapshot) if found.snapshot else None
    restore = Restore(folder, snapshot, found.segments, found.until_ms)
    began = said = time.monotonic()

    def say(loaded: Loaded) -> None:
        nonlocal said
        if (now := time.monotonic()) - said >= _SAY_S:
            said = now
            log.info("reading from disk", seconds=round(now - began, 1), **asdict(loaded))

    def apply(records: bytes) -> int:
        if settings.moves_memory:
            _make_room(owner, settings, len(records) * RECORDS_GROWTH_MAX)
        return owner.apply(records)

    cipher = open_cipher(settings.data_key_file)
    loaded = load(restore, settings.shard, settings.shards, slots, apply, cipher, say)
    if settings.in_cluster and snapshot is not None:
        # The node with the newest stamp becomes the primary, and a deletion leaves no entry with its stamp.
        owner.raise_stamp(max((shard.last_stamp for shard in snapshot.shards), default=0))
    log.info("read from disk", seconds=round(time.monotonic() - began, 3), keys=owner.stats()["keys"], **asdict(loaded))
    return loaded
