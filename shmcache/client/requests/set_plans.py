"""Which replica sets a command concerns, how it is split, and how the results are merged. No I/O."""

import random
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from ..._engine import merge_info, pattern_positions
from ...errors import CrossSlot, ResponseError
from ...protocol.commands import LOOK_FURTHER, TABLE, Args, has_arity, keys_in, slots_of_keys
from ...protocol.scripts import merge_scripts
from ...protocol.wire.slot_owners import SlotOwners
from .batches import Combine, Merge, combined, have_one_key


class SetPlan(NamedTuple):
    parts: dict[str, Args]
    """The command for each set."""
    merge: Combine | None = None
    """None: the only part is the command itself."""

    def result(self, results: list[Any]) -> Any:
        return combined(self.merge or _first, results)


class Division(NamedTuple):
    """Units divided among replica sets."""

    parts: Sequence[Any]
    names: list[str]
    """The set of each part."""
    merges: list[Merge] | None = None
    """As in `retry.Wave`."""


def _first(results: list[Any]) -> Any:
    return results[0]


def _any_key(results: list[Any]) -> Any:
    return random.choice([key for key in results if key is not None] or [None])


_OF_ALL_SETS: Final[dict[str, Combine]] = {
    "BGREWRITEAOF": _first,
    "BGSAVE": _first,
    "DBSIZE": sum,
    "FLUSHALL": _first,
    "FLUSHDB": _first,
    "INFO": merge_info,
    "KEYS": lambda results: [key for keys in results for key in keys],
    "LASTSAVE": min,
    "PEERDEL": _first,
    "RANDOMKEY": _any_key,
    "SAVE": _first,
    "SCRIPT": merge_scripts,
    "UNLEASE": sum,
    "WAIT": min,
    "WAITAOF": lambda results: [min(counts) for counts in zip(*results, strict=True)],
}
SWEEPS: Final = frozenset({"DBSIZE", "FLUSHALL", "FLUSHDB", "KEYS", "RANDOMKEY", "SCAN"})
"""Commands about all keys (sweeps.py)."""
_OF_USED_SETS: Final = frozenset({"PEERDEL", "UNLEASE", "WAIT", "WAITAOF"})
"""They concern only this client's writes, so a set that it does not know yet does not matter."""
_FUNCTION_CHANGES: Final = frozenset({b"DELETE", b"FLUSH", b"LOAD", b"RESTORE"})
_SPLIT: Final = frozenset({"DEL", "EXISTS", "MGET", "MSET", "TOUCH", "UNLINK"})


def cross_sets(what: str) -> CrossSlot:
    return CrossSlot(
        "CROSSSLOT",
        f"the keys of {what} belong to different replica sets: give them a common {{hash tag}}, as in "
        "{user1}:name",
    )


def word(part: Any) -> bytes:
    return part if type(part) is bytes else str(part).encode()


def keys_of(args: Args) -> list[Any]:
    """All keys that decide where a command runs. Raises CrossSlot for a pattern that may match in any set."""
    spec = TABLE.get(args[0])
    if spec is None or not has_arity(spec, args):
        return []
    keys = keys_in(args)
    for pattern in [word(args[at]) for at in pattern_positions(args)] if spec.name in LOOK_FURTHER else ():
        tag, brace, _ = pattern.partition(b"*")[0].partition(b"{")[2].partition(b"}")
        if not (tag and brace):
            raise cross_sets(f"{spec.name} with a pattern")
        keys.append(pattern)
    return keys


def set_of_keys(keys: Sequence[Any], owners: SlotOwners, what: str) -> str:
    """The one set of at least one key. Raises CrossSlot."""
    name, *others = set(map(owners.by_slot.__getitem__, slots_of_keys(keys)))
    if others:
        raise cross_sets(what)
    return name


def _merge_of_all_sets(args: Args) -> Combine | None:
    if args[0] == "FUNCTION" and len(args) > 1 and word(args[1]).upper() in _FUNCTION_CHANGES:
        return _first
    return _OF_ALL_SETS.get(args[0])


def concerns_all_sets(args: Args) -> bool:
    return _merge_of_all_sets(args) is not None or (args[0] == "SCAN" and len(args) > 1)


def needs_all_sets(commands: Iterable[Args]) -> bool:
    """Whether it would be wrong to leave out a set that was added since the client last looked."""
    return any(concerns_all_sets(args) and args[0] not in _OF_USED_SETS for args in commands)


def plan_sets(args: Args, owners: SlotOwners, home: str) -> SetPlan:
    """`home` answers commands without keys, and refuses malformed ones. Not for SCAN. Raises CrossSlot."""
    if (merge := _merge_of_all_sets(args)) is not None:
        return SetPlan(dict.fromkeys(owners.holders if args[0] in SWEEPS else owners.sets, args), merge)
    keys = keys_of(args)
    if not keys or (args[0] == "MSET" and len(args) % 2 == 0):
        return SetPlan({home: args})
    if args[0] not in _SPLIT:
        return SetPlan({set_of_keys(keys, owners, args[0]): args})
    places: dict[str, list[int]] = {}
    for place, slot in enumerate(slots_of_keys(keys)):
        places.setdefault(owners.by_slot[slot], []).append(place)
    if len(places) == 1:
        return SetPlan(dict.fromkeys(places, args))

    def in_order(results: list[Any]) -> list[Any]:
        values: list[Any] = [None] * len(keys)
        for own, result in zip(places.values(), results, strict=True):
            for place, value in zip(own, result, strict=True):
                values[place] = value
        return values

    if args[0] == "MSET":
        pairs = {
            name: [part for at in own for part in args[2 * at + 1 : 2 * at + 3]]
            for name, own in places.items()
        }
        return SetPlan({name: ("MSET", *own) for name, own in pairs.items()}, _first)
    parts: dict[str, Args] = {name: (args[0], *map(keys.__getitem__, own)) for name, own in places.items()}
    return SetPlan(parts, in_order if args[0] == "MGET" else sum)


def divide_by_sets(commands: Sequence[Args], owners: SlotOwners, home: str) -> Division:
    """A command for all sets stays whole, and counts as one of `home`."""
    if have_one_key(commands):
        slots = slots_of_keys([args[1] for args in commands])
        return Division(commands, list(map(owners.by_slot.__getitem__, slots)))
    parts: list[Args] = []
    names: list[str] = []
    merges: list[Merge] = []
    for args in commands:
        merge: Combine | ResponseError | None
        try:
            own, merge = ({home: args}, None) if concerns_all_sets(args) else plan_sets(args, owners, home)
        except ResponseError as error:
            own, merge = {}, error
        merges.append((merge, range(len(parts), len(parts) + len(own))))
        parts += own.values()
        names += own
    return Division(parts, names, merges if any(merge for merge, _ in merges) else None)
