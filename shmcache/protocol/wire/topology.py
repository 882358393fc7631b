"""The `topology` call: the slot table in the form that remote clients get, written and read."""

import array
import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from ...errors import ProtocolError, Unavailable
from ..commands import SlotMap
from ..releases import OLDER, check_release
from ..shm.directory import SHARDS_MAX, DirectorySnapshot
from ..shm.replication import ReplicationRegion
from ..shm.slot_table import SlotTable
from ..shm.slots import Ranges, slot_ranges
from . import frames
from .clocks import now_us

QUESTION: Final = {"compact": True}
"""The call's arguments: this client reads a spread table from its number of shards, instead of 16,384 ranges."""


def topology(snapshot: DirectorySnapshot, primary: SlotTable | None = None, *, is_compact: bool = False) -> dict[str, Any]:
    """What the call `topology` returns (docs/internals/protocol.md). `primary`: the table of the instance that writes are forwarded to."""

    def written(table: SlotTable) -> Ranges | int:
        return table.shards if is_compact and table.is_spread else slot_ranges(table.packed)

    forwarded = {"write_slots": written(primary), "write_coordinates": True} if primary and primary.shards else {}
    return forwarded | {
        "instance": snapshot.instance,
        "epoch": snapshot.epoch,
        "shards": [
            {"shard": record.shard, "endpoints": list(record.endpoints)} for record in snapshot.shards
        ],
        "slots": written(snapshot.table),
        "clock_us": now_us(),
        "message_bytes": snapshot.shards[0].message_bytes,
        "release": snapshot.release,
        # Without these and `write_coordinates`, clients of 0.2.0 would split cross-shard commands.
        **dict.fromkeys(("reaches", "sweeps", "joins"), True),
    }


def check_topology(answer: Any, where: str) -> None:
    """Raises ReleaseMismatch if a `topology` reply is from too old or too new a server."""
    # `read_topology` reports a malformed reply.
    if isinstance(answer, dict) and "shards" in answer and isinstance(release := answer.get("release", OLDER), int):
        check_release(release, f"the server at {where}")


def read_topology(answer: Any) -> tuple[SlotMap, int, int]:
    """(Slot map, epoch, microseconds of the clock there) of a `topology` reply. Raises `ProtocolError`."""
    if isinstance(answer, Exception):
        raise answer
    with contextlib.suppress(KeyError, TypeError, ValueError):
        slots = read_slots(answer["slots"])
        if slots.shards <= len(answer["shards"]):
            return slots, int(answer["epoch"]), int(answer["clock_us"])
    raise ProtocolError("malformed topology reply")


def read_slots(ranges: Sequence[Any] | int) -> SlotMap:
    """The map of [[first, last, shard], ...], or of a spread table's number of shards. Raises `ProtocolError`."""
    if isinstance(ranges, int):
        if not 1 < ranges <= SHARDS_MAX:
            raise ProtocolError("malformed topology reply")
        return _map_of(SlotTable(ranges, is_spread=True))
    shard_of: list[int] = [0] * (frames.SLOT_MAX + 1)
    with contextlib.suppress(KeyError, TypeError, ValueError, IndexError, OverflowError):
        for first, last, shard in ranges:
            shard_of[first : last + 1] = [shard] * (last + 1 - first)
        if len(shard_of) == frames.SLOT_MAX + 1:
            return SlotMap.of(array.array("H", shard_of), max(shard_of) + 1)
    raise ProtocolError("malformed topology reply")


def _map_of(table: SlotTable) -> SlotMap:
    return SlotMap.of(array.array("H", table.packed), table.shards)


def forwarded_slots(table: SlotTable) -> SlotMap:
    """The map of a primary that writes are forwarded to."""
    return replace(_map_of(table), forwarded=True)


def presumed_table(table: SlotTable) -> SlotTable:
    """Before a replica's handshake its primary's table is unknown, and only commands of one key are forwarded."""
    return table if table.shards else SlotTable(1)


def read_write_slots(answer: dict[str, Any]) -> SlotMap | None:
    """The same from a `topology` reply; None if no writes are forwarded. Raises `ProtocolError`."""
    if "write_slots" not in answer:
        return None
    return replace(read_slots(answer["write_slots"]), forwarded=True)


def relay_addresses(instance: str) -> dict[str, str]:
    """What the call `replication` returns. Raises InstanceNotFound, Unavailable."""
    region = ReplicationRegion.open(instance)
    try:
        identity = region.identity()
    finally:
        region.close()
    if identity is None or not identity.relay_endpoint:
        raise Unavailable(f"the relay of instance {instance!r} has no TCP address: start it with --listen")
    return {"relay": identity.relay_endpoint, "log": identity.log_endpoint}
