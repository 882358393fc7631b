"""How an instance divides the hash slots among its shards (docs/internals/cluster.md#slots-and-workers)."""

import struct
from functools import lru_cache
from typing import Final, NamedTuple, Self

from ..._engine import SLOT_COUNT

_SPREAD: Final = 1 << 15


class SlotTable(NamedTuple):
    shards: int
    is_spread: bool = False
    """Neighbouring slots belong to different shards, so that a few slots use all workers. Otherwise each
    shard has one range. Never true with one shard."""

    @classmethod
    def of(cls, packed: bytes, shards: int) -> Self:
        return cls(shards, packed[2] != 0)

    def shard_of(self, slot: int) -> int:
        # Without the second term, stripes that are 256 slots apart would all start at the same few shards.
        return (slot + (slot >> 8)) % self.shards if self.is_spread else slot * self.shards // SLOT_COUNT

    @property
    def packed(self) -> bytes:
        """The shard of each slot as a little-endian uint16."""
        return _packed(self)

    @property
    def code(self) -> int:
        """16 bits that identify the table; 0 without shards."""
        return self.shards and self.shards | (_SPREAD if self.is_spread else 0)


@lru_cache(maxsize=4)
def _packed(table: SlotTable) -> bytes:
    return struct.pack(f"<{SLOT_COUNT}H", *map(table.shard_of, range(SLOT_COUNT)))
