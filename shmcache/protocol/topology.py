"""The `topology` call: the slot table in the form that remote clients get, written and read."""

import array
import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ..errors import ProtocolError, Unavailable
from . import frames
from .clocks import now_us
from .commands import SlotMap
from .directory import DirectorySnapshot, even_slots
from .replication import ReplicationRegion
from .slots import slot_ranges


def topology(snapshot: DirectorySnapshot, forward_shards: int = 0, *, coordinates: bool = False) -> dict[str, Any]:
    """What the call `topology` returns (docs/internals/protocol.md). `forward_shards`: of the primary that writes are forwarded to, if they are."""
    forwarded = {"write_slots": slot_ranges(even_slots(forward_shards)), "write_coordinates": coordinates} if forward_shards else {}
    return forwarded | {
        "instance": snapshot.instance,
        "epoch": snapshot.epoch,
        "shards": [
            {"shard": record.shard, "endpoints": list(record.endpoints)} for record in snapshot.shards
        ],
        "slots": slot_ranges(snapshot.slots),
        "clock_us": now_us(),
        "message_bytes": snapshot.shards[0].message_bytes,
        "reaches": all(record.reaches for record in snapshot.shards),
        "sweeps": all(record.sweeps for record in snapshot.shards),
    }


def read_topology(answer: Any) -> tuple[SlotMap, int, int]:
    """(Slot map, epoch, microseconds of the clock there) of a `topology` reply. Raises `ProtocolError`."""
    if isinstance(answer, Exception):
        raise answer
    with contextlib.suppress(KeyError, TypeError, ValueError):
        slots = read_slots(answer["slots"])
        if slots.shards <= len(answer["shards"]):
            slots = replace(slots, reaches=bool(answer.get("reaches", False)), sweeps=bool(answer.get("sweeps", False)))
            return slots, int(answer["epoch"]), int(answer["clock_us"])
    raise ProtocolError("malformed topology reply")


def read_slots(ranges: Sequence[Any]) -> SlotMap:
    """The map of [[first, last, shard], ...]. Raises `ProtocolError`."""
    shard_of: list[int] = [0] * (frames.SLOT_MAX + 1)
    with contextlib.suppress(KeyError, TypeError, ValueError, IndexError, OverflowError):
        for first, last, shard in ranges:
            shard_of[first : last + 1] = [shard] * (last + 1 - first)
        if len(shard_of) == frames.SLOT_MAX + 1:
            return SlotMap.of(array.array("H", shard_of), max(shard_of) + 1)
    raise ProtocolError("malformed topology reply")


def forwarded_slots(shards: int, *, coordinates: bool) -> SlotMap:
    """The map of a primary that writes are forwarded to. `coordinates`: see `Word.UPSTREAM_COORDINATES`."""
    slots = SlotMap.of(array.array("H", even_slots(shards)), shards, reaches=coordinates, sweeps=coordinates)
    return replace(slots, forwarded=True)


def read_write_slots(answer: dict[str, Any]) -> SlotMap | None:
    """The same from a `topology` reply; None if no writes are forwarded. Raises `ProtocolError`."""
    if "write_slots" not in answer:
        return None
    coordinates = answer.get("write_coordinates") is True
    return replace(read_slots(answer["write_slots"]), forwarded=True, reaches=coordinates, sweeps=coordinates)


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
