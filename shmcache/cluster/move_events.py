"""The events of slot moves that a node records for its history. No I/O."""

import contextlib
from collections.abc import Iterator
from typing import Any

from ..protocol.shm.cluster import Memory
from ..protocol.wire.moves import CANCELLED
from ..protocol.wire.slot_owners import mask_of


def move_events(old: Memory, new: Memory) -> Iterator[tuple[str, dict[str, Any]]]:
    """Kinds and details. What happened before the node joined is no event."""
    if not old.cluster_id:
        return
    if old.owners.version != new.owners.version:
        had, has = old.owners.mask(new.set), new.owners.mask(new.set)
        for kind, mask in (("slots_gained", has & ~had), ("slots_lost", had & ~has)):
            if mask:
                yield kind, {"slots": mask.bit_count(), "owned": has.bit_count()}
    known = {move.id for move in old.moves.failed}
    for move in new.moves.failed:
        if move.id not in known and move.error != CANCELLED and new.set in (move.source, move.target):
            about = {"source": move.source, "target": move.target, "slots": 0}
            # An invalid range may be why it has failed.
            with contextlib.suppress(ValueError):
                about["slots"] = mask_of(move.slots).bit_count()
            yield "move_failed", about | {"reason": move.error}
