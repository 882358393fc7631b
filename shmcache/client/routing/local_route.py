"""The route to an instance on this host, from its directory region. `routes` has the rules for sharing it."""

import array
import contextlib
import os
import time
from collections.abc import Generator, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..._engine import Embedded, Pages, Reader
from ...errors import (
    InstanceNotFound,
    LayoutMismatch,
    ShmcacheError,
    StartFailed,
    Unavailable,
)
from ...limits import (
    LATE_WRITES_AGE_S,
    MESSAGE_BYTES_MAX,
    START_WAIT_S_MAX,
)
from ...protocol.attach import open_reader
from ...protocol.commands import Args, SlotMap
from ...protocol.releases import check_instance
from ...protocol.shm.directory import Directory, DirectorySnapshot, ShardRecord, Trait
from ...protocol.shm.names import cluster_name, directory_name, is_automatic
from ...protocol.shm.presence import is_running
from ...protocol.shm.private_mark import CLEARED, SET, map_mark
from ...protocol.shm.regions import check_owner, owner_of
from ...protocol.shm.replication import ReplicationRegion, Word
from ...protocol.shm.search import DATA_DIR_VARIABLE, holder_of, instance_for, limits_instance
from ...protocol.wire import frames
from ...protocol.wire.lines import endpoint_of
from ...protocol.wire.topology import (
    forwarded_slots,
    presumed_table,
)
from .exchange import (
    CLOSED,
    Deadline,
    Receive,
    Request,
    Step,
    Target,
    most_of,
    pause,
)
from .ignored_options import warn_of_ignored_options, warn_of_unused_default
from .late_writes import LateWrites
from .launcher import Launcher
from .policy import retry_delay

if TYPE_CHECKING:
    from ...protocol.wire.slot_owners import Served
    from .layout import Layout, LocalNode
    from .memory import MemoryInstance


@dataclass(frozen=True, slots=True)
class Attachment:
    """One mapping of an instance: its directory, the reader of its regions, the slot table."""

    directory: Directory
    snapshot: DirectorySnapshot
    version: int
    reader: Reader
    slots: SlotMap
    targets: tuple[Target | None, ...]
    """By shard; None while it has no worker."""
    mark: bytes
    """A live view of the private mark."""
    region_paths: tuple[tuple[str, str], ...]
    """By shard: the data, which private views map, and the hints, where views pin their values."""
    engine: Embedded | None = None
    """On `memory://`."""

    def is_private(self) -> bool:
        """Whether only this user can have written the instance's data. Ask after reading a value."""
        return self.mark[:1] == SET


def _slot_map(snapshot: DirectorySnapshot) -> SlotMap:
    return SlotMap.of(array.array("H", snapshot.slots), len(snapshot.shards))


def _target(record: ShardRecord) -> Target | None:
    if not record.endpoints or record.owner_pid == 0 or record.state in ("down", "failed", "draining"):
        return None
    worker = (record.owner_pid, record.generation)
    # ZeroMQ, the first of its endpoints, is for others.
    return Target(endpoint_of(record.endpoints[-1], *worker), worker)


def _same_regions(old: DirectorySnapshot, new: DirectorySnapshot) -> bool:
    names = [[(r.data_name, r.hints_name, r.release) for r in snapshot.shards] for snapshot in (old, new)]
    return names[0] == names[1] and old.slots == new.slots


def _local_node(instance: str) -> "LocalNode | None":
    if owner_of(cluster_name(instance)) is None:
        return None
    # Imported here, so that clients outside a cluster do not pay for it.
    from .layout import LocalNode

    return LocalNode(instance)


def _local_layout(instance: str, known: "Layout | None") -> "Layout | None":
    try:
        node = _local_node(instance)
    except InstanceNotFound, LayoutMismatch:
        return None
    return None if node is None else node.layout(known)


class LocalRoute:
    """An instance on this host, found by name."""

    sees_workers = True
    memory: "MemoryInstance | None" = None
    message_bytes = MESSAGE_BYTES_MAX

    def __init__(
        self,
        instance: str,
        decode: bool,
        *,
        as_client: bool = False,
        start: bool | dict[str, str] = False,
    ) -> None:
        """`as_client`: it keeps the instance from ending idle. `start`: as `connect`, or the variables for
        that server.
        """
        self._named, self._as_client, self._start = instance, as_client, bool(start)
        self._variables = start if isinstance(start, dict) else {}
        data_dir = self._variables.get(DATA_DIR_VARIABLE) or os.environ.get(DATA_DIR_VARIABLE)
        self._data_dir = os.path.abspath(data_dir) if data_dir and instance == instance_for(data_dir) else ""
        """If the instance is named after this directory, any other that holds it takes its place."""
        if self._data_dir:
            self._variables = self._variables | {DATA_DIR_VARIABLE: self._data_dir}
            instance = holder_of(self._data_dir) or instance
        self.where = f"instance {instance!r}"
        self.epoch = self.ahead_us = 0
        self.attachment: Attachment | None = None
        self._replication: tuple[ReplicationRegion | None, int] = (None, -1)
        """The region, and the directory's version at which it was looked for."""
        self._node: LocalNode | None = None
        """Opened with the replication region, for a client of a cluster node."""
        self.known: SlotMap | None = None
        """The slots of the attachment, which may be out of date: enough where `target` is asked next."""
        self._forward_slots: SlotMap | None = None
        self.layout: Layout | None = None
        """For a client of a node whose cluster has several sets."""
        self.late_writes = LateWrites()
        self._instance = instance
        self._decode = decode

    @property
    def ready(self) -> bool:
        """Whether `slots` are known and up to date."""
        attachment = self.attachment
        return attachment is not None and attachment.directory.version == attachment.version

    @property
    def instance(self) -> str:
        return self._instance

    @property
    def attached(self) -> Attachment:
        """After `prepare`. Raises Unavailable if another thread has closed the client since."""
        if (attachment := self.attachment) is None:
            raise Unavailable(CLOSED)
        return attachment

    @property
    def slots(self) -> SlotMap:
        return self.attached.slots

    @property
    def write_slots(self) -> SlotMap:
        """By which writes are split: the slots of the primary, if they are forwarded to one."""
        region, attachment = self._replication_region(), self.attachment
        if region is None or attachment is None or not self._forwards(attachment):
            return self.slots
        table, slots = presumed_table(region.upstream_table()), self._forward_slots
        if slots is None or slots.table != table:
            slots = self._forward_slots = forwarded_slots(table)
        return slots

    def detach(self) -> None:
        """Give up the mapping; it is unmapped when no other thread is in it any more."""
        self.attachment = None
        self.known = self.layout = None
        self._replication = (None, -1)

    def attach(self, *, regions_gone: bool = False) -> Attachment:
        """The mapping as it should be now; opens the directory by name if there is none or it was retired.

        `regions_gone`: a reader was told that its regions are retired. Raises what `Directory.open` does.
        """
        old = self.attachment
        if old is not None and not regions_gone:
            version = old.directory.version
            if version == old.version:
                return old
            snapshot = old.directory.snapshot()
            if snapshot.state != "retired" and _same_regions(old.snapshot, snapshot):
                if snapshot.is_sharded and self.layout is None and self._as_client:
                    self.layout = _local_layout(self._instance, None)
                return self._adopt(old.directory, snapshot, version, old.reader, old.slots, old.mark)
        instance = self._find()
        directory = Directory.open(instance)
        # Any user can create objects with these predictable names.
        if is_automatic(instance) or instance == limits_instance():
            check_owner(directory_name(instance), directory.uid)
        version = directory.version
        snapshot = directory.snapshot()
        if snapshot.state in ("starting", "retired"):
            raise Unavailable(f"instance {instance!r} is {snapshot.state}")
        if self._data_dir and instance != (holder_of(self._data_dir) or self._named):
            self._instance = self._named
            raise Unavailable(f"instance {instance!r} no longer holds the data directory")
        check_instance(instance, snapshot.release)
        self._replication = (None, -1)
        # The mark comes first: it is cleared before other regions take these names.
        mark = map_mark(snapshot) if Trait.PRIVATE_MARK in directory.traits else CLEARED
        reader = open_reader(
            snapshot, self._decode, as_client=self._as_client, replaces=None if old is None else old.reader
        )
        self._instance, self.where = instance, f"instance {instance!r}"
        self.layout = _local_layout(instance, self.layout) if self._as_client else None
        is_background = Trait.BACKGROUND in directory.traits and instance != limits_instance()
        arguments = self._variables.keys() - ({DATA_DIR_VARIABLE} if self._data_dir else set())
        if self._start and (is_background or arguments):
            warn_of_ignored_options(snapshot, self._variables, has_data_dir=bool(self._data_dir))
        return self._adopt(directory, snapshot, version, reader, _slot_map(snapshot), mark)

    def _find(self) -> str:
        if self._data_dir and (holder := holder_of(self._data_dir)):
            return holder
        # A client of `shmcache serve` waits for its restart, which would fail if the directory were taken.
        is_served = (old := self.attachment) is not None and Trait.BACKGROUND not in old.directory.traits
        return self._instance if is_served else self._named

    def may_start(self, instance: str) -> bool:
        return self._start and instance == self._named

    def _needs_server(self) -> bool:
        return self._start and self.may_start(instance := self._find()) and not is_running(instance)

    def _is_serving(self) -> bool:
        attachment = self.attachment
        return self.ready and attachment is not None and attachment.snapshot.state == "serving"

    def revive(self, deadline: Deadline) -> Iterable[Step]:
        if self._needs_server() or (self._start and not self._is_serving()):
            yield from self._start_steps(deadline, regions_gone=True)

    def _start_steps(self, deadline: Deadline, *, regions_gone: bool) -> Generator[Step, Any, bool]:
        """Attach to a server that is started if need be; False if the instance is not this client's to start.

        The deadline moves by the time that this takes. Raises StartFailed, LayoutMismatch.
        """
        began, attempt, reason = time.monotonic(), 0, "its server is still starting or stopping"
        with contextlib.closing(Launcher(self._variables)) as launcher:
            while self.may_start(instance := self._find()):
                try:
                    if (
                        launcher.poll(instance)
                        and self.attach(regions_gone=regions_gone).snapshot.state == "serving"
                    ):
                        deadline.at += time.monotonic() - began
                        if launcher.started:
                            warn_of_unused_default(instance)
                        return True
                except StartFailed:
                    raise
                except LayoutMismatch as error:
                    launcher.replace(instance, error)
                except (InstanceNotFound, Unavailable) as error:
                    reason = str(error)
                if time.monotonic() > began + START_WAIT_S_MAX:
                    raise StartFailed(
                        f"instance {instance!r} is not ready after {START_WAIT_S_MAX:g} s: {reason}"
                    )
                # Hundreds may wait, and the server needs the processor: only the starter checks often.
                attempt = 1 if launcher.started else attempt + 1
                yield Receive(time.monotonic() + retry_delay(attempt))
        return False

    def _adopt(
        self,
        directory: Directory,
        snapshot: DirectorySnapshot,
        version: int,
        reader: Reader,
        slots: SlotMap,
        mark: bytes,
    ) -> Attachment:
        targets = tuple(map(_target, snapshot.shards))
        region_paths = tuple(
            (f"/dev/shm{shard.data_name}", f"/dev/shm{shard.hints_name}") for shard in snapshot.shards
        )
        new = Attachment(directory, snapshot, version, reader, slots, targets, mark, region_paths)
        self.epoch = snapshot.epoch
        self.ahead_us = directory.clock_lead().monotonic_us
        self.message_bytes = most_of(snapshot.shards[0].message_bytes)
        self.attachment = new
        self.known = slots
        return new

    def prepare(self, deadline: Deadline, *, regions_gone: bool = False) -> Generator[Step, Any]:
        """Attach. An instance that is starting, or was there before, is waited for; one that never was is
        not.
        """
        attempt = 0
        while True:
            may_be_gone = self._start and (regions_gone or not self._is_serving())
            if may_be_gone and (yield from self._start_steps(deadline, regions_gone=regions_gone)):
                return
            try:
                self.attach(regions_gone=regions_gone)
                return
            except StartFailed:
                raise
            except (InstanceNotFound, Unavailable) as error:
                attempt += 1
                never_seen = self.attachment is None and type(error) is InstanceNotFound and not self._start
                yield from pause(attempt, deadline, self.given_up(error), now_or_never=never_seen)

    def given_up(self, error: Exception) -> ShmcacheError:
        """The one error when an instance does not come (back) in time."""
        if self.attachment is None and isinstance(error, ShmcacheError):
            return error
        return Unavailable(f"{self.where} stopped and did not come back in time: {error}")

    def word(self, word: Word) -> int:
        """Of the replication region; 0 without one."""
        return 0 if (region := self._replication_region()) is None else region.word(word)

    def replica_age(self) -> float | None:
        """Seconds that this replica is behind its primary; None if it is no replica.

        A cluster node is also current until the end of its primary lease, and no longer.
        """
        region = self._replication_region()
        if region is None or not (self._node or region.word(Word.IS_REPLICA)):
            return None
        age = time.time() - region.word(Word.CURRENT_AS_OF_MS) / 1000
        return age if self._node is None else min(age, self._node.region.lease_age_us() / 1e6)

    @property
    def is_replicated(self) -> bool:
        """Whether the instance has had a relay, or waits for replicas. False before the first attachment."""
        attachment = self.attachment
        return attachment is not None and (
            Trait.ACKS in attachment.directory.traits or self._replication_region() is not None
        )

    @property
    def takes_writes(self) -> bool:
        """Whether the instance is a primary, or a replica that forwards writes."""
        region = self._replication_region()
        return region is None or not region.word(Word.IS_REPLICA) or bool(region.word(Word.FORWARD_WRITES))

    def fits(self, plan: int, flags: int) -> bool:
        """Requests that go straight to a worker pass no router that would check this."""
        return plan == (self.slots if flags & (frames.READ_ONLY | frames.CONTROL) else self.write_slots).tag

    def _replication_region(self) -> ReplicationRegion | None:
        attachment = self.attachment
        if attachment is None:
            return None
        known, version = self._replication
        # Looked for again when the directory changes: a relay may have been started meanwhile.
        if known is None and version != attachment.version:
            try:
                known = ReplicationRegion.open(self._instance)
                self._node = _local_node(self._instance) if self._as_client else None
            except InstanceNotFound, LayoutMismatch:
                pass
            self._replication = (known, attachment.version)
        return known

    @property
    def set_epoch(self) -> int | None:
        node = self._replication_region() and self._node
        return node.epoch() if node else None

    def served(self) -> "Served":
        """The slots that this cluster node serves. It also updates `layout`. After `prepare`."""
        node = self._replication_region() and self._node
        if not node:
            raise Unavailable(f"{self.where} is not running as a cluster node")
        if self.layout is not None:
            self.layout.look()
        elif node.region.served().serial:
            self.layout = node.layout(None)
        return node.region.served()

    def search(self) -> None:
        """The router of this host follows a failover."""

    def target(self, slot: int, flags: int = 0) -> Target | None:
        attachment = self.attachment
        if attachment is None or attachment.directory.version != attachment.version:
            try:
                attachment = self.attach()
            except InstanceNotFound, Unavailable:
                return None
        if not flags & (frames.READ_ONLY | frames.CONTROL) and self._forwards(attachment):
            # The router passes it on to the primary.
            return Target(attachment.snapshot.router_endpoints[-1], (0, 0), self.set_epoch)
        return attachment.targets[attachment.slots.shard_of[slot]]

    def _forwards(self, attachment: Attachment) -> bool:
        region = self._replication_region()
        return (
            region is not None
            and bool(region.word(Word.IS_REPLICA) and region.word(Word.FORWARD_WRITES))
            and bool(attachment.snapshot.router_endpoints)
        )

    @property
    def has_own_clock(self) -> bool:
        """Whether each call has to set the engine's clock first, so that none may be purely native."""
        return self.memory is not None and self.memory.has_own_clock

    @property
    def writes_directly(self) -> bool:
        """Whether writes go straight to the workers."""
        return bool(self.guards())

    def guards(self) -> list[tuple[Pages, int, int]]:
        """Words that stay as they are as long as the attachment is current and the shards take writes; none
        if they do not, or it is not.
        """
        attachment = self.attachment
        if attachment is None or self._forwards(attachment):
            return []
        region = self._replication_region()
        return [
            attachment.directory.guard(attachment.version),
            *([] if region is None else region.guards(Word.IS_REPLICA, Word.FORWARD_WRITES)),
        ]

    def reads_at_primary(self, commands: Iterable[Args]) -> bool:
        """Whether these reads go where writes go, because of `late_writes`."""
        if not self.late_writes.is_pending or (attachment := self.attachment) is None:
            return False
        if not self._forwards(attachment):
            self.late_writes.note_arrival(time.monotonic())
            return True
        # Once the replica is current again, any forwarded read shows that the writes have arrived.
        return self.late_writes.concern(commands, in_all_slots=(self.replica_age() or 0) < LATE_WRITES_AGE_S)

    def forget(self) -> None:
        """The directory tells by itself when it has changed."""

    def wrote(self, request: Request, *, forwarded: bool, is_late: bool) -> None:
        if forwarded:
            self.late_writes.note_reply(request.commands, request.sent_at, is_late=is_late)
