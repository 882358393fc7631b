"""How an instance divides the hash slots among its shards (docs/internals/cluster.md#slots-and-workers)."""

import struct
from functools import lru_cache, partial
from typing import NamedTuple, Self

from ..._engine import SLOT_COUNT, SPREAD_SLOTS, shard_of_slot


class SlotTable(NamedTuple):
    shards: int
    is_spread: bool = False
    """Neighbouring slots belong to different shards, so that a few slots use all workers. Otherwise each
    shard has one range. Never true with one shard."""

    @classmethod
    def of(cls, packed: bytes, shards: int) -> Self:
        return cls(shards, packed[2] != 0)

    def shard_of(self, slot: int) -> int:
        return shard_of_slot(self.code, slot)

    @property
    def packed(self) -> bytes:
        """The shard of each slot as a little-endian uint16."""
        return _packed(self)

    @property
    def code(self) -> int:
        """16 bits that identify the table; 0 without shards."""
        return self.shards and self.shards | (SPREAD_SLOTS if self.is_spread else 0)


@lru_cache(maxsize=4)
def _packed(table: SlotTable) -> bytes:
    return struct.pack(f"<{SLOT_COUNT}H", *map(partial(shard_of_slot, table.code), range(SLOT_COUNT)))
