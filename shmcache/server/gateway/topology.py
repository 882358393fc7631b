"""Keeps the port's view current: shared memory, role, write logs, and a channel to each worker."""

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ..._engine import EngineError, Pages
from ...client.routing.routes import Attachment, LocalRoute
from ...errors import InstanceNotFound
from ...limits import MESSAGE_BYTES_MAX
from ...protocol.shm.held import HELD
from ...protocol.shm.names import persistence_name
from ...protocol.shm.regions import opened, path_of
from ...protocol.shm.replication import ReplicationRegion, Word
from ...protocol.wire.lines import SCHEME, Opening
from .permits import object_names

if TYPE_CHECKING:
    from .gateway import Gateway

Guard = tuple[Pages, int, int]
"""A word of shared memory, and the value that it has while nothing has changed."""


class GatewayRoute(LocalRoute):
    refuses_stale = False
    """Whether commands get MASTERDOWN, while the guards hold."""
    _stale_guards: Sequence[Guard] = ()

    def look_at_link(self) -> None:
        if (region := self._replication_region()) is not None:
            guards = region.guards(Word.REFUSES_STALE, Word.LINK_DOWN, Word.FULL_SYNCS)
            refuses, is_down, syncs = (guard[2] for guard in guards)
            self.refuses_stale = bool(refuses and (is_down or syncs % 2))
            self._stale_guards = guards if refuses else guards[:1]

    @property
    def has_relay(self) -> bool:
        return self._replication_region() is not None

    def terms(self, attachment: Attachment) -> tuple[list[Guard], bool]:
        """Guards, and whether writes go to this host's workers as long as they hold."""
        guards = [attachment.directory.guard(attachment.version)]
        if (region := self._replication_region()) is not None:
            guards += region.guards(Word.IS_REPLICA, Word.FORWARD_WRITES)
            guards += self._stale_guards
        return guards, not self._forwards(attachment)


class Topology:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._users = gateway.guard.turn
        self._told: Any = None
        self._logs: Any = None
        self._logs_of_acks: Any = None
        self._disk_path = ""
        self._took_writes = False
        self.openings: dict[tuple[int, int], Opening] = {}
        """By thread and shard: channels that the workers have not accepted yet."""

    def publish(self) -> None:
        """Tell the port what has changed."""
        gateway = self._gateway
        if (attachment := gateway.attachment()) is None:
            return
        guards, is_direct = gateway.route.terms(attachment)
        guards.insert(0, (self._users, 0, gateway.guard.seen))
        lease, is_read_only = None, False
        if gateway.node is not None:
            of_node, lease, is_read_only = gateway.node.terms()
            guards += of_node
        told = attachment.reader, [guard[2] for guard in guards], lease, is_direct, is_read_only
        if told != self._told:
            self._told = told
            terms = (
                guards,
                lease,
                is_direct,
                is_read_only,
                gateway.route.message_bytes,
                object_names(attachment.snapshot),
            )
            gateway.port.set_topology(attachment.reader, bytes(attachment.snapshot.slots), *terms)
            self._give_logs(attachment)
            self.connect()
        took_writes, self._took_writes = self._took_writes, gateway.route.takes_writes
        if took_writes and not self._took_writes:
            for client in gateway.clients:
                gateway.port.unpark(client, None)

    def check_disk_path(self) -> None:
        """The port has only the name of a region that was made on demand, and the name may be removed."""
        name = persistence_name(self._gateway.instance)
        if HELD.has_lost(name) and path_of(name) != self._disk_path:
            self._told = self._logs = None

    def _give_logs(self, attachment: Attachment) -> None:
        # A worker that takes its predecessor's place continues the same log.
        gateway = self._gateway
        logs, has_relay = (attachment.reader, attachment.snapshot.epoch), gateway.route.has_relay
        needs_acks = has_relay and logs != self._logs_of_acks
        if logs == self._logs and not needs_acks:
            return
        with contextlib.suppress(InstanceNotFound, EngineError), contextlib.ExitStack() as stack:
            if logs != self._logs:
                names = [shard.log_name for shard in attachment.snapshot.shards]
                descriptors = [stack.enter_context(opened(name, writable=True)) for name in names]
                self._disk_path = path_of(persistence_name(gateway.instance))
                gateway.port.set_logs(descriptors, self._disk_path)
                self._logs = logs
            if needs_acks:
                region = ReplicationRegion.open(gateway.instance, writable=True)
                acks = region.acks(is_in_cluster=gateway.node is not None)
                gateway.port.set_acks(acks, gateway.first_waiter)
                self._logs_of_acks = logs

    def connect(self) -> None:
        """Open the channels that are missing. Until then, Python sends the units of their shards."""
        gateway = self._gateway
        if (attachment := gateway.attachment()) is None:
            return
        endpoints = [target.endpoint if target else "" for target in attachment.targets]
        missing = gateway.port.missing_lines([endpoint.startswith(SCHEME) for endpoint in endpoints])
        for place in {(thread, shard) for thread, shards in enumerate(missing) for shard in shards}:
            if place not in self.openings:
                with contextlib.suppress(OSError):
                    opening = self.openings[place] = Opening(endpoints[place[1]], waits=False, is_large=True)
                    gateway.loop.add_reader(opening.fileno(), self._accepted, place)

    def _accepted(self, place: tuple[int, int]) -> None:
        gateway = self._gateway
        with (
            contextlib.closing(self.openings.pop(place)) as opening,
            contextlib.suppress(OSError, EngineError),
        ):
            gateway.loop.remove_reader(opening.fileno())
            if (descriptors := opening.descriptors()) is not None:
                # The epoch is 0, because these requests have no plan tag.
                gateway.port.add_line(*place, *descriptors, 0, MESSAGE_BYTES_MAX)
