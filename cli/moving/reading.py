"""Records out of a running instance, whose memory is read directly, or out of a data folder, by reading it as a start does."""

import contextlib
import functools
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from shmcache import Client, _engine
from shmcache.errors import ConfigError, DamagedFile, InstanceNotFound, ShmcacheError, Unavailable
from shmcache.limits import EXPORT_FRAME_BYTES, EXPORT_TIMEOUT_S
from shmcache.persistence.blocks import Cipher
from shmcache.persistence.files import held_open
from shmcache.persistence.libraries import of_manifest, on_disk
from shmcache.persistence.locking import holder_of
from shmcache.persistence.recovery import Restore, find_restore, load, read_consistently
from shmcache.persistence.segments import open_segment, scan, segment_path
from shmcache.persistence.snapshots import read_manifest, snapshot_folder
from shmcache.protocol.attach import open_reader
from shmcache.protocol.connections import kernel
from shmcache.protocol.shm.cluster import ClusterRegion
from shmcache.protocol.shm.directory import Directory, even_slots
from shmcache.protocol.shm.full_syncs import without_full_sync
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, Served
from shmcache.server.common.function_libraries import NONE, LibrariesFile, texts_of
from shmcache.server.common.paths import socket_folder

from ..common.sets import note_one_node
from .records import COLLECTIONS, Record, library_records, pages

_BUSY_PAUSE_S = 0.001
_BUSY_S_MAX = 10.0


Dump = Callable[[bytes], bytes | None]
"""Key -> its value as DUMP gives it: all of it at one moment, with what belongs to it."""


class SlotsMoved(ShmcacheError):
    def __init__(self) -> None:
        super().__init__("slots have moved during the export; export again when the moves have ended")


def entries(reader: _engine.Reader, shard: int, dump: Dump, slots: int = ALL_SLOTS) -> Iterator[Record]:
    """The living keys of a shard that are in the mask `slots`. One that is moved while the index grows may come twice, the newer state last."""
    unserved = {slot for slot, bit in enumerate(reversed(f"{ALL_SLOTS ^ slots:b}")) if bit == "1"}
    # DUMP reads each collection atomically. A walk without the log could miss a member whose score changes.
    stream, patience = _engine.ShardStream(reader, shard, skips_trees=True), time.monotonic() + _BUSY_S_MAX
    while True:
        try:
            frame = stream.read(EXPORT_FRAME_BYTES)
        except _engine.Busy:
            if time.monotonic() > patience:
                raise Unavailable(f"shard {shard} has no worker, and its last worker left a write incomplete") from None
            time.sleep(_BUSY_PAUSE_S)
            continue
        except _engine.Retired:
            raise Unavailable("the instance was restarted with new shared memory during the export") from None
        patience = time.monotonic() + _BUSY_S_MAX
        now_ms = time.time_ns() // 1_000_000
        for record in _engine.decode_records(frame.records):
            if record.kind == "set" and not 0 < record.expiry_ms <= now_ms:
                if unserved and _engine.key_slot(record.key) in unserved:
                    continue
                assert record.value is not None
                if record.type in COLLECTIONS:
                    # It may be gone by now.
                    if (payload := dump(record.key)) is not None:
                        yield from pages(record.key, record.type, payload, record.expiry_ms)
                elif record.type == "string":
                    yield Record(record.key, "string", record.value, record.expiry_ms)
        if frame.is_walked:
            return


class LiveSource:
    """An instance of this host. Raises InstanceNotFound, LayoutMismatch, Unavailable."""

    def __init__(self, name: str) -> None:
        snapshot = Directory.open(name).snapshot()
        self._reader, self._shards = open_reader(snapshot), len(snapshot.shards)
        self._name, self._client = name, Client(f"shm://{name}")
        self.about = f"instance {name}"
        # Not FUNCTION DUMP: a replica may forward that to a primary that is down.
        self._libraries = LibrariesFile(socket_folder(snapshot), name, -1)
        self.keys = sum(self._reader.shard_info(shard)["keys"] for shard in range(self._shards))

    def __iter__(self) -> Iterator[Record]:
        served = _served_slots(self._name)
        with without_full_sync(self._name):
            yield from library_records(texts_of(self._libraries.read()))
            for shard in range(self._shards):
                yield from entries(self._reader, shard, lambda key: self._client.dump(key, timeout=EXPORT_TIMEOUT_S), served.mask)
        if _served_slots(self._name) != served:
            raise SlotsMoved


def _served_slots(instance: str) -> Served:
    """A sharded node's memory may hold keys of other slots, too. Raises SlotsMoved during a cutover."""
    with contextlib.suppress(InstanceNotFound), contextlib.closing(ClusterRegion.open(instance)) as region:
        served, memory = region.served(), region.memory()
        if served.serial and served.mask != memory.owners.mask(memory.set):
            raise SlotsMoved
        return served
    return Served(0, ALL_SLOTS)


class FolderSource:
    """A data folder: one snapshot as it is, or all of the newest state. Raises ConfigError, DamagedFile, OSError.

    Each shard is read into an engine of its own on anonymous memory, the way a worker reads it, so that what comes out is what a start would serve.
    """

    def __init__(self, folder: Path, number: int | None = None, cipher: Cipher | None = None) -> None:
        self._held = contextlib.ExitStack()
        read_consistently(folder, lambda: self._open(folder, number, cipher))
        if self._restore.snapshot is not None:
            # The files do not record a set, but the instance that wrote them may be on this host.
            with contextlib.suppress(ShmcacheError, OSError):
                note_one_node(self._restore.snapshot.instance)

    def _open(self, folder: Path, number: int | None, cipher: Cipher | None) -> None:
        self._held.close()
        restore = Restore(folder, read_manifest(folder, number), ()) if number else find_restore(folder, cipher=cipher)
        if restore is None:
            raise ConfigError(f"no snapshot or AOF in {folder}")
        self._restore, self._cipher = restore, cipher
        self._libraries = (of_manifest(restore.snapshot, cipher) if number and restore.snapshot else on_disk(restore, cipher)) or NONE
        snapshot = restore.snapshot
        if snapshot is not None:
            self._shards, self.keys = len(snapshot.shards), snapshot.keys
        else:
            with open_segment(segment_path(folder, restore.segments[0]), cipher) as (meta, _):
                self._shards, self.keys = len(meta.starts), 0
        self.about = f"snapshot {snapshot.number}" if snapshot else "the AOF"
        if restore.segments:
            self.about += f" and segments up to {restore.segments[-1]}"
        raw = sum(part.raw_bytes for part in snapshot.shards) if snapshot else 0
        paths = [segment_path(folder, n) for n in restore.segments]
        self._memory = 2 * (raw + sum(path.stat().st_size for path in paths)) + (64 << 20)
        if holder := holder_of(folder):
            if paths and not scan(paths[-1]).is_whole:
                raise ConfigError(f"{holder} is writing the AOF in {folder}: export the instance without --data-dir, or a snapshot with --number")
            # An export cannot be repeated once its output has begun.
            paths += [snapshot_folder(folder, snapshot.number) / part.file for part in snapshot.shards] if snapshot else []
            restore.held.update({path: self._held.enter_context(held_open(path)) for path in paths})

    def __iter__(self) -> Iterator[Record]:
        names = {str(held): str(path) for path, held in self._restore.held.items()}
        try:
            with self._held:
                yield from self._records()
        except DamagedFile as damage:
            raise DamagedFile(names.get(damage.name, damage.name), damage.offset, damage.what) from None

    def _records(self) -> Iterator[Record]:
        slots = even_slots(self._shards)
        for shard in range(self._shards):
            with private_engine(self._memory) as (owner, reader):
                # A replica neither expires nor evicts, and may take more than it was given.
                owner.configure(replica=True)
                owner.begin_load()
                try:
                    is_complete = False
                    while not is_complete:
                        load(self._restore, shard, self._shards, slots, functools.partial(self._apply, owner), self._cipher)
                        is_complete = owner.end_load()
                except _engine.EngineError as error:
                    raise DamagedFile(str(self._restore.folder), 0, f"shard {shard} cannot be read: {error}") from None
                yield from entries(reader, 0, functools.partial(owner.command, "DUMP"))
        yield from library_records(texts_of(self._libraries))

    def _apply(self, owner: _engine.Owner, records: bytes) -> int:
        self._libraries = _engine.libraries_in(records) or self._libraries
        return owner.apply(records)


@contextlib.contextmanager
def private_engine(memory_bytes: int) -> Iterator[tuple[_engine.Owner, _engine.Reader]]:
    fds = [kernel.memfd_create(f"shmcache-export-{kind}", kernel.MFD_CLOEXEC) for kind in ("data", "hints", "log")]
    owner = None
    try:
        owner = _engine.Owner.create(*fds, memory_bytes=memory_bytes)
        yield owner, _engine.Reader([(fds[0], fds[1])], bytes(2 * _engine.SLOT_COUNT))
    finally:
        if owner is not None:
            owner.close()
        for fd in fds:
            os.close(fd)
