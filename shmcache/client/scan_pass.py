"""The state of a SCAN in a sharded cluster (docs/internals/slot-moves.md)."""

import hashlib
from typing import Final, NamedTuple

from ..limits import CLIENT_SCAN_PASSES_MAX
from ..protocol.wire.slot_owners import SlotOwners, bitmap_of

DIGEST_BYTES: Final = 6


class Pass(NamedTuple):
    """A scan's walk through one set."""

    name: str
    pending: int
    """The slots that no earlier pass has completed."""
    steady: int
    """Those of them that the set has served at every step. The pass completes them."""

    @classmethod
    def first(cls, owners: SlotOwners, pending: int) -> "Pass":
        name = next(name for name in owners.holders if owners.mask(name) & pending)
        return cls(name, pending, owners.mask(name) & pending)

    def remembered(self, passes: "dict[int, Pass]") -> int:
        """The digest by which a cursor names this pass. The masks are too long for a cursor."""
        data = self.name.encode() + bitmap_of(self.pending) + bitmap_of(self.steady)
        digest = int.from_bytes(hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest()) | 1
        passes.pop(digest, None)
        passes[digest] = self
        for oldest in list(passes)[:-CLIENT_SCAN_PASSES_MAX]:
            passes.pop(oldest, None)
        return digest
