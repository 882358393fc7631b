"""Which replica set owns which hash slots: the value of the key `slots` in etcd. No I/O."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, Self

from .directory import SLOTS

STRIPES_PER_SET: Final = 64
"""A node divides the slots among its workers in order, so evenly spaced stripes keep up to 64 busy."""
_RANGE: Final = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?", re.ASCII)

Run = tuple[int, int, str]
"""The first and last slot of a range, and its set."""


@dataclass(frozen=True)
class SlotOwners:
    ranges: Mapping[str, str] = field(default_factory=dict)
    """By set, such as `0-31,64-95`. Empty while they are not known."""
    version: int = 0

    @classmethod
    def initial(cls, sets: Sequence[str]) -> Self:
        """Equal shares in stripes. The order of `sets` does not matter."""
        names = sorted(sets)
        stripes = 1 if len(names) == 1 else min(SLOTS, STRIPES_PER_SET * len(names))
        edges = [number * SLOTS // stripes for number in range(stripes + 1)]
        ranges = {
            name: ",".join(f"{edges[at]}-{edges[at + 1] - 1}" for at in range(first, stripes, len(names)))
            for first, name in enumerate(names)
        }
        return cls(ranges, 1)

    @classmethod
    def from_json(cls, found: Mapping[str, Any]) -> Self:
        """Raises ValueError unless each slot has exactly one owner; KeyError, TypeError."""
        owners = cls(dict(sorted(dict(found["owners"]).items())), int(found["version"]))
        expected = 0
        for first, last, _ in owners.runs:
            if first != expected or last < first:
                raise ValueError(f"slot {min(first, expected)} does not have exactly one owner")
            expected = last + 1
        if owners.ranges and expected != SLOTS:
            raise ValueError(f"the slots end at {expected - 1}, not at {SLOTS - 1}")
        return owners

    def to_json(self) -> dict[str, Any]:
        return {"owners": dict(self.ranges), "version": self.version}

    @property
    def sets(self) -> list[str]:
        return sorted(self.ranges)

    @property
    def is_sharded(self) -> bool:
        """Whether there are several sets."""
        return len(self.ranges) > 1

    @cached_property
    def runs(self) -> list[Run]:
        """In the order of the slots."""
        found = []
        for name, text in self.ranges.items():
            for part in str(text).split(","):
                if (match := _RANGE.fullmatch(part)) is None:
                    raise ValueError(f"{part[:20]!r} is not a range of slots")
                found.append((int(match[1]), int(match[2] or match[1]), name))
        return sorted(found)

    @cached_property
    def by_slot(self) -> list[str]:
        """The set of each slot."""
        return [name for first, last, name in self.runs for _ in range(first, last + 1)]

    def count(self, name: str) -> int:
        return sum(last + 1 - first for first, last, owner in self.runs if owner == name)

    def bitmap(self, name: str) -> bytes:
        """The slots of one set as 2,048 bytes; slot s is bit s % 8 of byte s // 8."""
        bits = sum((2 << last) - (1 << first) for first, last, owner in self.runs if owner == name)
        return bits.to_bytes(SLOTS // 8, "little")
