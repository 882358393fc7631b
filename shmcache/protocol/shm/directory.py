"""The directory region: what a client maps first, and all it needs to find the rest.

Byte layout, little-endian. The first 64 bytes are the same in every layout version, so that
any release can retire what another one left behind.

    offset size  header
    0      8     magic "SHMCDIR\\0"
    8      4     layout version: 3. A directory of 0.4.0 has 2, unless its node is sharded
    12     4     retired: 0, or 1 for good once the instance has stopped or a successor took over
    16     8     version: grows with every change; its lowest bit names the body in force
    24     8     body size in bytes
    32     1     traits of the server: 1 a client has started it, 2 it keeps the private mark right,
                 4 its writes wait for replicas (`--ack`)
    33     1     1: another process asks a server with trait 1 to end if it has no clients
    34     6     zero
    40     16    the server's time namespace: offsets of CLOCK_MONOTONIC and CLOCK_BOOTTIME against the host's,
                 each in microseconds plus 2^63; 0 = not said
    56     8     the progress of a start or stop (progress.py); 0 = none, or not said
    64           body 0, body 1

    offset size  body
    0      4     crc32 of the rest of the body; inverted on a node of a cluster with several replica sets
    4      4     state: 0 starting, 1 serving, 2 stopping
    8      4     epoch of the slot table
    12     4     supervisor's pid
    16     8     supervisor's start, unix ms
    24     4     number of shards
    28     4     number of router endpoints
    32     64    instance name (text fields: UTF-8, filled up with zero bytes)
    96     1024  8 router endpoints of 128
    1120   32768 slot table: shard of slot 0..16383, uint16
    33888        shard records
    ...          hub record

    offset size  shard record, 512 bytes
    0      4     shard
    4      4     owner's pid, 0 = none
    8      8     generation of the data region, 0 = not known yet
    16     4     state: 0 starting, 1 serving, 2 down, 3 failed (dies at every start)
    20     4     number of endpoints
    24     8     largest request that the owner takes, in bytes; 0 = not said
    32     192   names of the data, hints and log regions, 64 each
    224    256   2 endpoints of 128
    480    12    three words of 1, without which clients of 0.2.0 would split cross-shard commands
    492    4     release number (releases.py); 0 = not said
    496    16    zero

    offset size  hub record, 544 bytes: the process of the pub/sub channels (docs/internals/protocol.md)
    0      4     its pid, 0 = none
    4      4     number of endpoints: 0, 2 (this host only) or 4
    8      8     generation: a random number of this start
    16     16    zero
    32     512   4 endpoints of 128: control and messages by ipc, control and messages by tcp

The supervisor writes the body that is not in force, then the version word: a reader finds a whole body at any
time, also when the supervisor dies half way. Only a reader that is overtaken by two changes sees a mixture;
the
checksum tells it, and it reads again.
"""

import contextlib
import enum
import fcntl
import glob
import os
import struct
import sys
import time
import zlib
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, Self, get_args

from ..._engine import Pages
from ...errors import InstanceExists, InstanceNotFound, LayoutMismatch, ShmcacheError, Unavailable
from ...limits import PREDECESSOR_WAIT_S
from ..releases import OLDER, RELEASE
from ..wire.clocks import Offsets, own_offsets
from .names import directory_name, instance_of, is_automatic, region_name
from .regions import (
    check_shm,
    create_region,
    is_current,
    is_locked,
    mapped,
    not_permitted,
    opened,
    owner_of,
    unlink_region,
)
from .slot_table import SlotTable

DIRECTORY_LAYOUT_VERSION: Final = 3
_PREVIOUS_LAYOUT_VERSION: Final = 2
SLOTS: Final = 16384
SHARDS_MAX: Final = 1024
ROUTER_ENDPOINTS_MAX: Final = 8
SHARD_ENDPOINTS_MAX: Final = 2
HUB_ENDPOINTS_MAX: Final = 4
ENDPOINT_BYTES_MAX: Final = 128

State = Literal["starting", "serving", "stopping", "retired"]
ShardState = Literal["starting", "serving", "down", "failed", "draining"]
"""`draining`: its worker answers what it was sent and then ends in order; it is to be sent nothing new."""

_STATES: Final = get_args(State)
_SHARD_STATES: Final = get_args(ShardState)
_MAGIC: Final = b"SHMCDIR\0"
_HEADER: Final = struct.Struct("<8sIIQQ32x")
_LAYOUT_AT: Final = 8
_RETIRED_AT: Final = 12
_VERSION_AT: Final = 16
_TRAITS_AT: Final = 32
_END_REQUEST_AT: Final = 33
_OFFSETS_AT: Final = 40
_PROGRESS_AT: Final = 56
_OFFSET_BIAS: Final = 1 << 63
_LOCK_PAUSE_S: Final = 0.005
_BODY: Final = struct.Struct(f"<IIIIQII64s{ENDPOINT_BYTES_MAX * ROUTER_ENDPOINTS_MAX}s{2 * SLOTS}s")
_SHARD: Final = struct.Struct(f"<IIQIIQ64s64s64s{ENDPOINT_BYTES_MAX * SHARD_ENDPOINTS_MAX}sIIII16x")
_HUB: Final = struct.Struct(f"<IIQ16x{ENDPOINT_BYTES_MAX * HUB_ENDPOINTS_MAX}s")
_U32: Final = struct.Struct("<I")
_INVERTED: Final = 0xFFFFFFFF
_READ_ATTEMPTS_MAX: Final = 100
_READ_PAUSE_S: Final = 0.001
_SHM: Final = "/dev/shm"
_NAMED_MAX: Final = 5
"""Instances that a message names at most."""

assert sys.byteorder == "little"
assert (_HEADER.size, _BODY.size, _SHARD.size, _HUB.size) == (64, 33888, 512, 544)


class Trait(enum.IntFlag):
    """Of the server, for its whole run."""

    NONE = 0
    BACKGROUND = 1
    PRIVATE_MARK = 2
    ACKS = 4


@dataclass(frozen=True, slots=True)
class ShardRecord:
    """One shard: its regions, who owns it, where its owner listens."""

    shard: int
    data_name: str
    hints_name: str
    log_name: str
    owner_pid: int = 0
    generation: int = 0
    endpoints: tuple[str, ...] = ()
    state: ShardState = "starting"
    message_bytes: int = 0
    """The largest request that its owner takes; 0: not said."""
    release: int = RELEASE


@dataclass(frozen=True, slots=True)
class DirectorySnapshot:
    """The directory at one moment."""

    instance: str
    epoch: int
    state: State
    supervisor_pid: int
    supervisor_started_ms: int
    slots: bytes
    """16384 little-endian uint16: slot -> shard."""
    shards: tuple[ShardRecord, ...]
    router_endpoints: tuple[str, ...]
    hub_endpoints: tuple[str, ...] = ()
    """Control and messages by ipc, then by tcp if there is any; empty without pub/sub."""
    hub_pid: int = 0
    hub_generation: int = 0
    is_sharded: bool = False
    """Whether it is a node of a cluster with several replica sets. Not known while it is `starting`."""

    @property
    def table(self) -> SlotTable:
        return SlotTable.of(self.slots, len(self.shards))

    @property
    def release(self) -> int:
        """All shard records have the same."""
        return self.shards[0].release


def even_slots(shards: int) -> bytes:
    """Slot table that gives every shard one contiguous and equal range."""
    return SlotTable(shards).packed


def new_snapshot(instance: str, shards: int, epoch: int, message_bytes: int = 0) -> DirectorySnapshot:
    """Directory of an instance whose processes are still to be started by this process."""
    assert 1 <= shards <= SHARDS_MAX
    return DirectorySnapshot(
        instance=instance,
        epoch=epoch,
        state="starting",
        supervisor_pid=os.getpid(),
        supervisor_started_ms=time.time_ns() // 1_000_000,
        slots=even_slots(shards),
        shards=tuple(
            ShardRecord(
                shard,
                region_name(instance, shard, "data"),
                region_name(instance, shard, "hints"),
                region_name(instance, shard, "log"),
                message_bytes=message_bytes,
            )
            for shard in range(shards)
        ),
        router_endpoints=(),
    )


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode()


def _pack_endpoints(endpoints: tuple[str, ...], most: int) -> bytes:
    assert len(endpoints) <= most, endpoints
    fields = [endpoint.encode() for endpoint in endpoints]
    assert all(len(field) <= ENDPOINT_BYTES_MAX for field in fields), endpoints
    return b"".join(field.ljust(ENDPOINT_BYTES_MAX, b"\0") for field in fields)


def _unpack_endpoints(data: bytes, count: int) -> tuple[str, ...]:
    step = ENDPOINT_BYTES_MAX
    return tuple(_text(data[at : at + step]) for at in range(0, min(count * step, len(data)), step))


def pack_body(snapshot: DirectorySnapshot) -> bytes:
    """The body for a snapshot. `retired` is no state of a body: it stands in the header."""
    rest = [
        _BODY.pack(
            0,
            _STATES.index(snapshot.state),
            snapshot.epoch,
            snapshot.supervisor_pid,
            snapshot.supervisor_started_ms,
            len(snapshot.shards),
            len(snapshot.router_endpoints),
            snapshot.instance.encode(),
            _pack_endpoints(snapshot.router_endpoints, ROUTER_ENDPOINTS_MAX),
            snapshot.slots,
        )[4:]
    ]
    for record in snapshot.shards:
        rest.append(
            _SHARD.pack(
                record.shard,
                record.owner_pid,
                record.generation,
                _SHARD_STATES.index(record.state),
                len(record.endpoints),
                record.message_bytes,
                record.data_name.encode(),
                record.hints_name.encode(),
                record.log_name.encode(),
                _pack_endpoints(record.endpoints, SHARD_ENDPOINTS_MAX),
                *(1, 1, 1),
                record.release,
            )
        )
    endpoints = _pack_endpoints(snapshot.hub_endpoints, HUB_ENDPOINTS_MAX)
    rest.append(_HUB.pack(snapshot.hub_pid, len(snapshot.hub_endpoints), snapshot.hub_generation, endpoints))
    body = b"".join(rest)
    return _U32.pack(zlib.crc32(body) ^ (_INVERTED if snapshot.is_sharded else 0)) + body


def listed_instances() -> list[str]:
    """Those that have a directory on this host, running or not."""
    return sorted(filter(None, map(instance_of, glob.glob("shmcache.*.directory", root_dir=_SHM))))


def named(instances: list[str]) -> str:
    """For a message."""
    return f"{', '.join(instances[:_NAMED_MAX])}{' ...' if len(instances) > _NAMED_MAX else ''}"


def _absence(instance: str) -> str:
    """What to do where there is no such instance."""
    here = f"; instances on this host: {named(others)}" if (others := listed_instances()) else ""
    if is_automatic(instance):
        return (
            f"this project's instance {instance!r} is not running{here}. `shmcache.Cache()` and "
            "`connect(start=True)` start it; any other needs its address, such as shm://default"
        )
    option = "" if instance == "default" else f" --name {instance}"
    own = "" if option else "; `shmcache.Cache()` and `connect(start=True)` start their project's instance"
    if instance == "memory":
        own = "; a cache inside the process has the address memory://"
    return f"no instance {instance!r} on this host{here}. `shmcache serve{option}` starts it{own}"


def unpack_body(data: bytes) -> DirectorySnapshot | None:
    """The snapshot in a body; None if the bytes are not one whole body."""
    if len(data) < _BODY.size:
        return None
    difference = _U32.unpack_from(data)[0] ^ zlib.crc32(memoryview(data)[4:])
    if difference not in (0, _INVERTED):
        return None
    _, state, epoch, pid, started_ms, shards, routers, instance, endpoints, slots = _BODY.unpack_from(data)
    records = []
    hub_at = _BODY.size + shards * _SHARD.size
    hub_pid, hub_count, hub_generation, hub_endpoints = _HUB.unpack_from(data, hub_at)
    for at in range(_BODY.size, hub_at, _SHARD.size):
        shard, owner, generation, shard_state, count, message_bytes, data_name, hints, log, listens, *_, release = _SHARD.unpack_from(data, at)
        records.append(
            ShardRecord(
                shard=shard,
                data_name=_text(data_name),
                hints_name=_text(hints),
                log_name=_text(log),
                owner_pid=owner,
                generation=generation,
                endpoints=_unpack_endpoints(listens, count),
                state=_SHARD_STATES[shard_state],
                message_bytes=message_bytes,
                release=release or OLDER,
            )
        )
    return DirectorySnapshot(
        instance=_text(instance),
        epoch=epoch,
        state=_STATES[state],
        supervisor_pid=pid,
        supervisor_started_ms=started_ms,
        slots=slots,
        shards=tuple(records),
        router_endpoints=_unpack_endpoints(endpoints, routers),
        hub_endpoints=_unpack_endpoints(hub_endpoints, hub_count),
        hub_pid=hub_pid,
        hub_generation=hub_generation,
        is_sharded=bool(difference),
    )


class Directory:
    """Read-only view of an instance's directory. Stays readable, as `retired`, after the instance is gone.

    It needs no closing: the mapping ends with its last reference.
    """

    def __init__(self, instance: str, fd: int, *, writable: bool = False) -> None:
        """Map an open descriptor, which stays the caller's. Raises InstanceNotFound, LayoutMismatch."""
        self.instance = instance
        whose = f"the directory of instance {instance!r}"
        if not os.pread(fd, len(_MAGIC), 0).strip(b"\0"):
            raise InstanceNotFound(f"{whose} is not ready")
        self.uid = os.fstat(fd).st_uid
        self._map = mapped(
            fd, _MAGIC, DIRECTORY_LAYOUT_VERSION, _HEADER.size, whose, "use the same release of shmcache on both sides",
            writable=writable, also=_PREVIOUS_LAYOUT_VERSION,
        )  # fmt: skip
        self._body_bytes = _HEADER.unpack(self._map[: _HEADER.size])[4]
        self.traits = _traits(fd)
        self._decoded: tuple[int, DirectorySnapshot | None] = -1, None
        """The last snapshot and its version. Decoding one takes time in proportion to the shards."""
        if len(self._map) < _HEADER.size + 2 * self._body_bytes:
            raise LayoutMismatch(f"{whose} is shorter than its header declares: use the same release of shmcache on both sides")

    @classmethod
    def open(cls, instance: str) -> Self:
        """Map the directory of an instance by name. Raises InstanceNotFound, LayoutMismatch, ConfigError
        (bad name).
        """
        name = directory_name(instance)
        if owner_of(name) is None:
            check_shm()
            raise InstanceNotFound(_absence(instance))
        with opened(name, f"no instance {instance!r} on this host") as fd:
            return cls(instance, fd)

    @property
    def version(self) -> int:
        """Changes with every change of the directory; cheap enough to poll."""
        return self._map.load(_VERSION_AT)

    def guard(self, version: int) -> tuple[Pages, int, int]:
        """Where a client's view of the region has its version, for `_engine.Dispatcher`, and which one it is to be."""
        return self._map, _VERSION_AT, version

    def clock_lead(self) -> Offsets:
        """By how much the server's clocks are ahead of this process's; zero unless both know their time namespace."""
        words, own = self._map.load_column(_OFFSETS_AT, 8, len(Offsets._fields)), own_offsets()
        if own is None or not all(words):
            return Offsets()
        return Offsets(*(word - _OFFSET_BIAS - offset for word, offset in zip(words, own, strict=True)))

    @property
    def progress_word(self) -> int:
        return self._map.load(_PROGRESS_AT)

    @property
    def retired(self) -> bool:
        """Whether this region is no longer the instance's: open it by name again."""
        return self._map.load(_LAYOUT_AT) >> 8 * (_RETIRED_AT - _LAYOUT_AT) != 0

    def snapshot(self) -> DirectorySnapshot:
        """The directory now. Raises Unavailable if what it holds is damaged."""
        for _ in range(_READ_ATTEMPTS_MAX):
            version, (known, found) = self.version, self._decoded
            if version != known:
                start = _HEADER.size + (version & 1) * self._body_bytes
                found = unpack_body(self._map[start : start + self._body_bytes])
            if found is not None:
                self._decoded = version, found
                return replace(found, state="retired") if self.retired else found
            time.sleep(_READ_PAUSE_S)
        raise Unavailable(f"the directory of instance {self.instance!r} is corrupt")


def _traits(fd: int) -> Trait:
    return Trait(int.from_bytes(os.pread(fd, 1, _TRAITS_AT)))


def traits_of(instance: str) -> Trait:
    """Of a server of any release, also a killed one."""
    with contextlib.suppress(OSError, InstanceNotFound), opened(directory_name(instance)) as fd:
        return _traits(fd)
    return Trait.NONE


def clock_lead_of(instance: str) -> Offsets:
    """As `Directory.clock_lead`; zero if there is no such instance."""
    with contextlib.suppress(OSError, ShmcacheError), opened(directory_name(instance)) as fd:
        return Directory(instance, fd).clock_lead()
    return Offsets()


def ask_to_end(instance: str) -> bool:
    """Ask this user's background server, of any release, to end unless it has clients. False if there is none."""
    with contextlib.suppress(OSError, InstanceNotFound), opened(directory_name(instance), writable=True) as fd:
        if Trait.BACKGROUND in _traits(fd) and os.fstat(fd).st_uid == os.geteuid():
            Pages(fd, writable=True).write(_END_REQUEST_AT, b"\1")
            return True
    return False


def _lock(instance: str, fd: int) -> None:
    """Raises BlockingIOError if a supervisor has the lock.

    Processes that check for a supervisor share the lock for a moment. The children of a killed supervisor
    hold it through the mapping that they inherited, until the kernel has ended them too.
    """
    until = time.monotonic() + PREDECESSOR_WAIT_S
    while True:
        try:
            return fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() > until or (is_locked(fd) and not _has_ended(_supervisor_pid(instance, fd))):
                raise
        time.sleep(_LOCK_PAUSE_S)


def _has_ended(pid: int | None) -> bool:
    """Also true of a zombie, and of a process in another pid namespace."""
    if pid is None:
        return False
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            return stat.read().rpartition(b") ")[2].startswith(b"Z")
    except (FileNotFoundError, ProcessLookupError):
        return True
    except PermissionError:
        return False


def _retire(fd: int) -> None:
    """Mark the directory region open as `fd` as retired, whatever its layout version is."""
    size = os.fstat(fd).st_size
    if size < _HEADER.size:
        return
    region = Pages(fd, writable=True)
    if region[: len(_MAGIC)] == _MAGIC:
        region.write(_RETIRED_AT, _U32.pack(1))
        # By two: the body in force stays the same one.
        region.store(_VERSION_AT, region.load(_VERSION_AT) + 2)


def _supervisor_pid(instance: str, fd: int) -> int | None:
    try:
        return Directory(instance, fd).snapshot().supervisor_pid
    except (InstanceNotFound, LayoutMismatch, Unavailable):
        return None


class DirectoryWriter:
    """The directory of the instance that this process supervises; holds the lock that keeps others out."""

    def __init__(self, fd: int, snapshot: DirectorySnapshot, traits: Trait) -> None:
        self._fd = fd
        self._name = directory_name(snapshot.instance)
        self._current = snapshot
        body = pack_body(snapshot)
        size = _HEADER.size + 2 * len(body)
        # Taken now, because touching a page that a full /dev/shm cannot give is a SIGBUS.
        os.posix_fallocate(fd, 0, size)
        self._map = Pages(fd, writable=True)
        self._body_bytes = len(body)
        self._version = 0
        self._map.write(_HEADER.size, body)
        # The magic comes last: before it the region is nobody's.
        self._map.write(0, _HEADER.pack(bytes(8), DIRECTORY_LAYOUT_VERSION, 0, 0, len(body)))
        self._map.write(_TRAITS_AT, bytes([traits]))
        self.publish_offsets()
        self._map.write(0, _MAGIC)

    def publish_offsets(self) -> None:
        """Repeated while the server runs, because the restore of a checkpointed container changes them."""
        for number, offset_us in enumerate(own_offsets() or ()):
            self._map.store(_OFFSETS_AT + 8 * number, offset_us + _OFFSET_BIAS)

    @classmethod
    def create(cls, snapshot: DirectorySnapshot, *, mode: int = 0o600, gid: int = -1, traits: Trait = Trait.NONE) -> Self:
        """Take the instance's name: lock it, retire and remove what a dead supervisor left, publish
        `snapshot`.

        Raises InstanceExists if a living supervisor has the name, OSError if /dev/shm has no space
        or no permission.
        """
        name = directory_name(snapshot.instance)
        while True:
            try:
                fd = create_region(name)
            except PermissionError:
                raise InstanceExists(f"{not_permitted(name)}; choose another name for yours") from None
            try:
                _lock(snapshot.instance, fd)
                # Between open and lock a stopping supervisor may have unlinked it: then the
                # name is free or new.
                if is_current(name, fd):
                    if os.fstat(fd).st_size == 0:
                        os.fchown(fd, -1, gid)
                        os.fchmod(fd, mode)
                        return cls(fd, snapshot, traits)
                    _retire(fd)
                    unlink_region(name)
            except BlockingIOError:
                pid = _supervisor_pid(snapshot.instance, fd)
                holder = "a process that is still starting or runs another release" if pid is None else f"pid {pid}"
                os.close(fd)
                raise InstanceExists(
                    f"instance {snapshot.instance!r} is already running on this host ({holder})"
                ) from None
            except BaseException:
                os.close(fd)
                raise
            os.close(fd)

    @property
    def current(self) -> DirectorySnapshot:
        """What was published last."""
        return self._current

    @property
    def is_current(self) -> bool:
        """False if somebody has removed the name."""
        return is_current(self._name, self._fd)

    def store_progress(self, word: int) -> None:
        self._map.store(_PROGRESS_AT, word)

    def take_end_request(self) -> bool:
        """Whether `ask_to_end` was called since the last time."""
        if is_asked := any(self._map[_END_REQUEST_AT : _END_REQUEST_AT + 1]):
            self._map.write(_END_REQUEST_AT, b"\0")
        return is_asked

    def publish(self, snapshot: DirectorySnapshot) -> None:
        """Replace what readers see by `snapshot`, which has as many shards as the first one had."""
        if snapshot != self._current:
            self._write(snapshot)

    def touch(self) -> None:
        """Publish the same snapshot under a new version, so that readers look for new regions."""
        self._write(self._current)

    def _write(self, snapshot: DirectorySnapshot) -> None:
        body = pack_body(snapshot)
        assert len(body) == self._body_bytes
        version = self._version + 1
        start = _HEADER.size + (version & 1) * self._body_bytes
        self._map.write(start, body)
        self._map.store(_VERSION_AT, version)
        self._version, self._current = version, snapshot

    def update(self, **changes: Any) -> None:
        """Publish the current snapshot with some fields changed."""
        self.publish(replace(self._current, **changes))

    def update_shard(self, shard: int, **changes: Any) -> None:
        """Publish the current snapshot with some fields of one shard's record changed."""
        records = list(self._current.shards)
        records[shard] = replace(records[shard], **changes)
        self.update(shards=tuple(records))

    def retire(self) -> None:
        """Tell all who have it mapped to open the directory by name again, and free the name."""
        _retire(self._fd)
        if self.is_current:
            unlink_region(self._name)

    def close(self) -> None:
        """Unmap and give up the lock. Without `retire` the region stays, as after a crash."""
        # The mapping holds the lock, too.
        del self._map
        os.close(self._fd)
