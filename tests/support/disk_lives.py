"""An instance in one process, on a disk that records every operation: real owners, logs and keeper.

A `Life` starts from a data directory and plays the clients, the relay and the supervisor. It tells its
oracle what the user has been promised at each point of the disk's record.
"""

import errno
import random
import secrets
import struct
import tempfile
from array import array
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import cache, partial
from itertools import count, pairwise
from pathlib import Path
from typing import Any

from shmcache import _engine
from shmcache.persistence.files import OS_FILES, Files
from shmcache.persistence.recovery import NOWHERE, close_open_segments, find_restore, load, prepare_folder
from shmcache.protocol.shm.directory import DirectoryWriter, new_snapshot
from shmcache.protocol.shm.names import REGION_KINDS, region_name
from shmcache.protocol.shm.persistence import PersistenceRegion, Row, State, Word
from shmcache.protocol.shm.regions import create_region
from shmcache.protocol.shm.replication import Completeness, ReplicationRegion
from shmcache.server.common.paths import ipc_endpoint
from shmcache.server.common.settings import KeeperSettings
from tests.engine.regions import Regions, new_regions
from tests.support.durability_oracle import BrokenPromise, Oracle
from tests.support.instance import remove_objects
from tests.support.stepped_keeper import SteppedKeeper
from tests.support.torn_disk import Fault, Killed, Operation, TornDisk

_MEMORY_BYTES = 2 << 20
_LOG_BYTES = 1 << 17
_SLOTS = _engine.SLOT_COUNT
_MASK = (1 << 64) - 1
_FAR_MS = 4_000_000_000_000
KEYS = [f"key{n}" for n in range(24)]
SPANS = 3
"""Transactions over all shards: each gives these keys one value."""
_STAMPS_BETWEEN = 1024
_TURN_S = 0.25
_ABOUT_A_SECOND_S = 1.25
_RECOVERY_S = 3.0
"""For a retry and a snapshot, once the disk works again."""
FAULTS = {
    "kill": Killed,
    "full": partial(OSError, errno.ENOSPC, "No space left on device"),
    "error": partial(OSError, errno.EIO, "Input/output error"),
}


@cache
def span_key(number: int, shard: int, shards: int) -> str:
    """A key in that shard."""
    names = (f"span{number}.{shard}.{n}" for n in count())
    return next(name for name in names if _engine.key_slot(name) * shards // _SLOTS == shard)


class NoLog:
    """A logger that keeps its lines."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, dict[str, Any]]] = []

    def _add(self, text: str, **fields: Any) -> None:
        self.lines.append((text, fields))

    info = warning = error = debug = _add


@cache
def slot_bitmap(shard: int, shards: int) -> bytes:
    bitmap = bytearray(_SLOTS // 8)
    for slot in range(_SLOTS):
        if slot * shards // _SLOTS == shard:
            bitmap[slot // 8] |= 1 << slot % 8
    return bytes(bitmap)


@cache
def slot_table(shards: int) -> bytes:
    return struct.pack(f"<{_SLOTS}H", *(slot * shards // _SLOTS for slot in range(_SLOTS)))


def _named_regions(instance: str, shard: int) -> Regions:
    return Regions(*(create_region(region_name(instance, shard, kind)) for kind in REGION_KINDS))


class Shards:
    """Owners of so many shards, in anonymous memory unless they belong to an `instance`."""

    def __init__(
        self, count: int, policy: str = "noeviction", memory_bytes: int = _MEMORY_BYTES, instance: str = ""
    ) -> None:
        self.count, self.slots = count, slot_table(count)
        self.regions = [
            _named_regions(instance, shard) if instance else new_regions() for shard in range(count)
        ]
        self.owners = []
        for shard, region in enumerate(self.regions):
            owner = region.create(
                memory_bytes,
                shard=shard,
                shards=count,
                log_bytes=_LOG_BYTES,
                capacity_bytes=max(memory_bytes, _MEMORY_BYTES),
                policy=policy,
            )
            owner.set_slots(slot_bitmap(shard, count))
            self.owners.append(owner)
        self.reader = _engine.Reader([(region.data, region.hints) for region in self.regions], self.slots)

    def shard_of(self, key: str) -> int:
        return _engine.key_slot(key) * self.count // _SLOTS

    def digests(self, parts: int) -> tuple[int, ...]:
        """Of the slots of each shard, if there were `parts` of them."""
        if parts == self.count:
            return tuple(owner.digest() for owner in self.owners)
        shards = [array("Q", self.reader.slot_digests(shard, 1)) for shard in range(self.count)]
        bounds = pairwise(-(-part * _SLOTS // parts) for part in range(parts + 1))
        return tuple(
            sum(sum(filter(None, slots[start:end])) for slots in shards) & _MASK for start, end in bounds
        )

    def close(self) -> None:
        for owner in self.owners:
            owner.close()
        for region in self.regions:
            region.close()


def read_back(folder: Path, shards: Shards, files: Files = OS_FILES, log: Any = None) -> int:
    """A cold start; returns the segment that the append-only file goes on after."""
    prepare_folder(folder, files)
    close_open_segments(files, folder, None, log or NoLog())
    restore = find_restore(folder)
    if restore is None:
        return 0
    for shard, owner in enumerate(shards.owners):
        load(restore, shard, shards.count, shards.slots, owner.apply)
    return restore.last_segment


class Faults:
    """Makes operations fail: for a while, of one kind."""

    def __init__(self, rng: random.Random, share: float) -> None:
        self._rng, self._share = rng, share
        self._kind, self._left = "", 0

    def begin(self) -> None:
        """Perhaps begin to fail."""
        if self._rng.random() < self._share:
            self._kind = self._rng.choice(("full", "full", "sync", "write", "sync_folder", "create", "kill"))
            self._left = self._rng.randint(1, 6)

    def end(self) -> None:
        self._left = 0

    def __call__(self, operation: Operation) -> OSError | Killed | None:
        if not self._left:
            return None
        if self._kind == "kill":
            self._left -= 1
            return None if self._left else Killed()
        if self._kind == "full" and operation.name in ("write", "create", "make_folder"):
            self._left -= 1
            return FAULTS["full"]()
        if operation.name == self._kind:
            self._left -= 1
            return FAULTS["error"]()
        return None


def _settings(instance: str, sockets: str, folder: Path, policy: str) -> KeeperSettings:
    return KeeperSettings(
        instance=instance,
        folder=sockets,
        endpoint=ipc_endpoint(sockets, instance, "keeper"),
        data_dir=str(folder),
        log_level="debug",
        log_format="json",
        message_bytes=1 << 20,
        aof=policy,
        aof_refuses=True,
        aof_segment_bytes=6_000,
        rewrite_percentage=1,
        rewrite_min_bytes=0,
        saves_last=True,
        snapshot_every_ms=0,
        snapshot_after_writes=0,
        snapshot_keep=2,
        snapshot_level=1,
        data_key_file="",
        archive="",
        archive_every_ms=0,
        archive_keep=0,
        archive_verify=False,
    )


class Life:
    """From a cold start to the power cut."""

    def __init__(
        self,
        folder: Path,
        seed: int,
        policy: str,
        shards: int,
        *,
        fault_share: float = 0.0,
        on_warm_data: bool = False,
        policy_of_keys: str = "noeviction",
        memory_bytes: int = _MEMORY_BYTES,
        spans: bool = False,
        disk: TornDisk | None = None,
    ) -> None:
        """`on_warm_data`: memory has data, and the directory is empty. `spans`: cross-shard transactions.

        `disk`: that of a life which has ended without a power cut.
        """
        self.folder, self.policy, self.rng = folder, policy, random.Random(seed)
        self.has_spans, self._tokens, self._full_syncs = spans, 0, 0
        self._is_syncing = False
        self._is_disturbed = on_warm_data
        """The test has done something after which the keeper may take time to recover."""
        self._acknowledged = [0] * shards
        self._random_faults = Faults(self.rng, fault_share)
        self.fault: Fault = self._random_faults
        self.disk, self.log, self.oracle = disk or TornDisk(folder), NoLog(), Oracle()
        self.disk.fault = self._before_operation
        name = f"t{secrets.token_hex(5)}"
        with ExitStack() as held:
            held.callback(remove_objects, name)
            self.shards = held.enter_context(closing(Shards(shards, policy_of_keys, memory_bytes, name)))
            self._directory = held.enter_context(
                closing(DirectoryWriter.create(new_snapshot(name, shards, 1)))
            )
            self.region = PersistenceRegion.take(name, shards)
            self._replication = ReplicationRegion.take(name, shards)
            self._load(on_warm_data)
            sockets = held.enter_context(tempfile.TemporaryDirectory(prefix="shmc-"))
            self.keeper = SteppedKeeper(_settings(name, sockets, folder, policy), self.disk, self.log)
            held.callback(self.keeper.kill)
            self.keeper.restart()
            self.close = held.pop_all().close

    def _load(self, on_warm_data: bool) -> None:
        self.region.store(Word.CONTINUES, read_back(self.folder, self.shards, self.disk, self.log))
        self.region.store(Word.STATE, State.STARTING)
        self.oracle.allow(0, self.shards.digests(self.shards.count), self._positions(), 0)
        for key in KEYS[:20] if on_warm_data else ():
            self.command("SET", key, key.replace("key", "before"))
        for shard, position in enumerate(self._positions()):
            self.region.store_row(shard, Row.BASE, NOWHERE if on_warm_data else position)
            self._directory.update_shard(shard, generation=1)

    # --- promises -----------------------------------------------------------------------------------
    def _positions(self) -> list[int]:
        return [owner.log_position for owner in self.shards.owners]

    def _remember(self) -> None:
        if not self._is_syncing:
            digests = self.shards.digests(self.shards.count)
            self.oracle.allow(len(self.disk.record), digests, self._positions(), self._full_syncs)

    def _promise(self, positions: list[int], reason: str) -> None:
        self.oracle.promise(len(self.disk.record), positions, reason)

    def note_acknowledgements(self) -> None:
        """Workers answer WAITAOF, and writes under `--aof always`, as soon as they see these words."""
        durable = [self.region.row(shard, Row.DURABLE) for shard in range(self.shards.count)]
        if durable != self._acknowledged:
            self._acknowledged = durable
            self._promise(durable, "they were acknowledged as synced")

    def _before_operation(self, operation: Operation) -> OSError | Killed | None:
        self.note_acknowledgements()
        error = self.fault(operation)
        self._is_disturbed |= error is not None
        return error

    # --- events -------------------------------------------------------------------------------------
    def command(self, *words: str | int | bytes) -> None:
        self.shards.owners[self.shards.shard_of(str(words[1]))].command(*words)
        self._remember()

    def write(self) -> None:
        """Change every shard."""
        for shard in range(self.shards.count):
            self.command("SET", span_key(SPANS, shard, self.shards.count), self.rng.getrandbits(40))

    def wait(self, seconds: float = _ABOUT_A_SECOND_S) -> None:
        for _ in range(round(seconds / _TURN_S)):
            self.keeper.turn(_TURN_S, thread_steps=20)

    def settle(self) -> None:
        """On a working disk, writes are durable after about a second, whatever the keeper reports."""
        self._random_faults.end()
        if not self._is_disturbed:
            self.wait()
        while self._is_disturbed:
            self._is_disturbed = False
            self.wait(_RECOVERY_S)
        if self.policy in ("always", "everysec"):
            self._promise(self._positions(), "they were over a second old")
        self.note_acknowledgements()
        if self.policy == "always" and self._acknowledged != self._positions():
            raise BrokenPromise("writes are never acknowledged")

    def save(self) -> None:
        """Send SAVE, which is answered in a later turn."""
        positions = self._positions()

        def reply(result: Any) -> None:
            if not isinstance(result, Exception):
                self._promise(positions, "SAVE had succeeded")

        self.keeper.save(reply)

    def grow(self) -> None:
        """Write enough for a compaction."""
        self.command("SET", "ballast", self.rng.randbytes(7) * 10_000)
        self.keeper.turn(_TURN_S)
        self.command("DEL", "ballast")

    def overrun(self) -> None:
        """Write more than a log holds while the keeper stalls."""
        self._is_disturbed = True
        for _ in range(_LOG_BYTES // 900):
            self.command("SET", "flood", self.rng.randbytes(9) * 100)

    def full_sync(self, meanwhile: Callable[[], None] | None = None) -> None:
        """Replace the data, shard by shard. No state in between may reach the disk."""
        self._announce(Completeness.SYNCING)
        for owner in self.shards.owners:
            owner.command("FLUSHALL")
            self.write()
            (meanwhile or self.wait)()
        self.write()
        self._full_syncs += 1
        self._announce(Completeness.COMPLETE)
        self._remember()

    def _announce(self, completeness: Completeness) -> None:
        self._is_syncing, self._is_disturbed = completeness is Completeness.SYNCING, True
        identity = replace(self._replication.identity(), role="replica", syncing=self._is_syncing)
        self._replication.store_identity(identity, completeness)

    def stop(self) -> None:
        """A graceful stop, which may fail only if the disk does meanwhile."""
        self._directory.update(state="stopping")
        was_disturbed, self._is_disturbed = self._is_disturbed, False
        code = self.keeper.stop()
        if code == 0 and not self._is_syncing:
            self._promise(self._positions(), "a graceful stop had exited with 0")
        if code != 0 and not self._is_disturbed:
            raise BrokenPromise(f"a graceful stop on a working disk has exited with {code}")
        self._is_disturbed |= was_disturbed

    def stop_and_start(self) -> None:
        self.stop()
        self._directory.update(state="serving")
        self.keeper.restart()

    def run(self, steps: int) -> None:
        """Each step has random commands, perhaps a fault and an event, and some turns of the keeper."""
        rng = self.rng
        interruptions = [self.keeper.restart, self.save, self.stop_and_start]

        def full_sync() -> None:
            self.full_sync(lambda: rng.choice([*interruptions, self.wait, self.keeper.turn, self.write])())

        events = [*interruptions, self.save, self.settle, self.settle, self.grow, self.overrun, full_sync]
        for _ in range(steps):
            # As with `--aof-on-error refuse`.
            for _ in range(0 if self.region.trouble else rng.randint(0, 4)):
                self._any_command()
            self._random_faults.begin()
            if rng.random() < 0.35:
                rng.choice(events)()
            for _ in range(rng.randint(1, 3)):
                self.keeper.turn(rng.choice((0.01, 0.3, 1.1)), rng.choice((0, 1, 2, 8)))

    def prepare_span(self, number: int) -> None:
        """Prepare a transaction that gives one new value to a key in each shard."""
        owners = self.shards.owners
        self._tokens += 1
        for shard, owner in enumerate(owners):
            owner.begin_group(is_part=True)
            owner.command("SET", span_key(number, shard, len(owners)), self._tokens)
        stamps = [self.shards.reader.shard_info(shard)["last_stamp"] for shard in range(len(owners))]
        for owner in owners:
            owner.prepare_group(self._tokens, 0, max(stamps) + _STAMPS_BETWEEN, range(len(owners)))

    def commit_span(self, shard: int) -> None:
        """In one shard; the first decides for all."""
        self.shards.owners[shard].commit_prepared(range(1, self.shards.count) if shard == 0 else ())
        self._remember()

    def _span(self) -> None:
        """The other shards commit after the first, and the keeper may do its work in between."""
        self.prepare_span(self.rng.randrange(SPANS))
        for shard in range(self.shards.count):
            self.commit_span(shard)
            match self.rng.randrange(6):
                case 0:
                    self.keeper.turn(thread_steps=4)
                case 1:
                    self.save()
                case 2:
                    self.keeper.restart()

    def _any_command(self) -> None:
        rng = self.rng
        if self.has_spans and rng.random() < 0.5:
            return self._span()
        key, value = rng.choice(KEYS), f"{rng.getrandbits(40):x}" * rng.choice((1, 1, 1, 20, 200))
        match rng.randrange(12):
            case 0 | 1 | 2 | 3 | 4:
                self.command("SET", key, value)
            case 5:
                self.command("SET", key, value, "PXAT", _FAR_MS)
            case 6 | 7:
                self.command("DEL", key)
            case 8:
                self.command("PEXPIREAT", key, _FAR_MS + rng.randrange(1000))
            case 9:
                tag = rng.choice("abc")
                words: Sequence[str] = [
                    word for n in range(3) for word in (f"{{{tag}}}{n}", value[:20] + str(n))
                ]
                self.command("MSET", *words)
            case 10:
                self.command(
                    "SET", f"big{rng.randrange(2)}", rng.randbytes(40_000) if rng.random() < 0.3 else b"small"
                )
            case 11:
                if rng.random() < 0.2 and not self.has_spans:
                    rng.choice(self.shards.owners).command("FLUSHALL")
                    self._remember()

    # --- after the cut ------------------------------------------------------------------------------
    def recover(self, folder: Path, shards: int) -> tuple[int, ...]:
        """Start from a directory with that many shards. Returns the digests for the oracle."""
        with closing(Shards(shards)) as again:
            read_back(folder, again)
            for number in range(SPANS):
                keys = [span_key(number, shard, self.shards.count) for shard in range(self.shards.count)]
                values = {again.owners[again.shard_of(key)].command("GET", key) for key in keys}
                if len(values) > 1:
                    raise BrokenPromise(f"a transaction is there in part: {values}")
            return again.digests(self.shards.count)
