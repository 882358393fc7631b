"""The command table seen from Python: keys of a command, its way over several shards, and back. No I/O.

`plan` turns one command into parts, one per shard that is concerned; `Plan.merge` turns the parts' results
(in the order of the parts) into the one result of the command. How each command splits stands in the engine's
table.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from .. import _engine
from .._engine import CommandSpec, key_positions, key_slot, key_slots, merge_info
from ..errors import CommandFailed, ResponseError
from .numbers import cursor as read_cursor
from .scripts import RUN_SCRIPTS, SCRIPT_COMMANDS, merge_scripts
from .shm.slot_table import SlotTable
from .wire import frames
from .wire.plans import plan_tag

TABLE: Final[dict[str, CommandSpec]] = {spec.name: spec for spec in (*_engine.COMMANDS, *SCRIPT_COMMANDS)}
SCRIPTED: Final = frozenset(spec.name for spec in SCRIPT_COMMANDS)
"""Commands that the worker carries out, not the engine."""
LOCAL: Final = frozenset(spec.name for spec in _engine.COMMANDS if "local" in spec.flags)
"""Commands that a lock-free reader answers."""
BLOCKING_MOVES: Final = frozenset(name for name, spec in TABLE.items() if "blocking" in spec.flags and spec.last_key == 2)
"""They wait for their first key only, and push what they pop to the second."""
READ_ONLY: Final = frozenset(spec.name for spec in TABLE.values() if "write" not in spec.flags)
LOOK_FURTHER: Final = frozenset(spec.name for spec in TABLE.values() if spec.named[0])
"""Commands whose options name keys or key patterns."""
SINGLE_KEY: Final = frozenset(
    spec.name for spec in TABLE.values() if spec.first_key == 1 and spec.last_key == 1 and not spec.numkeys and spec.name not in LOOK_FURTHER
)

FLUSHES: Final = frozenset({"FLUSHALL", "FLUSHDB"})
SWEEP: Final = "SWEEP"
"""Makes a flush concern all shards. FLUSHDB takes a database behind it, or two to swap (docs/internals/transactions.md)."""

Args = Sequence[Any]
"""One command: its name in upper case, then bytes, str or int."""

REDIS_VERSION: Final = "7.4.0"
"""The commands mean what they mean in 7.0.15, with which the tests compare them, and those that came up to 7.4 (deadlines of fields) are there: clients decide by
this what they may send, redis-py for one whether it caches."""


class Part(NamedTuple):
    """What one shard is asked; `slot` is any slot of that shard."""

    shard: int
    slot: int
    args: Args


class Plan(NamedTuple):
    parts: tuple[Part, ...]
    merge: Callable[[list[Any]], Any]
    is_across: bool = False
    """The one part goes to a shard that has other shards do theirs. Nothing else of the same client may be under way meanwhile."""


@dataclass(frozen=True, slots=True)
class SlotMap:
    """Which shard owns which slot."""

    shard_of: Sequence[int]
    """16384 shard numbers."""
    slot_of: tuple[int, ...]
    """Shard -> one of its slots, for messages that concern no key."""
    forwarded: bool = False
    """Whether these are the shards of a primary that writes are forwarded to."""

    @property
    def tag(self) -> int:
        """For requests that were planned with this map."""
        return plan_tag(self.table.code, forwarded=self.forwarded)

    @property
    def table(self) -> SlotTable:
        return SlotTable(self.shards, self.shards > 1 and self.shard_of[1] != 0)

    @property
    def shards(self) -> int:
        return len(self.slot_of)

    @staticmethod
    def of(shard_of: Sequence[int], shards: int) -> "SlotMap":
        """A shard without slots is addressed by slot 0: no key leads there."""
        first = dict(zip(reversed(shard_of), reversed(range(len(shard_of))), strict=True))
        return SlotMap(shard_of, tuple(first.get(shard, 0) for shard in range(shards)))


def lookup(name: str) -> CommandSpec:
    """The row of a command (upper case). Raises `CommandFailed` (ERR), as the server would."""
    try:
        return TABLE[name]
    except KeyError:
        raise CommandFailed("ERR", f"unknown command '{name}'") from None


def keys_in(args: Args) -> list[Any]:
    """The keys of a command; none where their number is wrong."""
    return [args[at] for at in key_positions(args)]


def request_flags(commands: Sequence[Sequence[Any]], *, only_reads: bool) -> int:
    """Flags of a message with these commands that follow from what they are."""
    flags = frames.READ_ONLY if only_reads else 0
    return flags if SCRIPTED.isdisjoint([command[0] for command in commands]) else flags | frames.SCRIPTS


def slot_of_key(key: bytes | str | int) -> int:
    return key_slot(str(key) if type(key) is int else key)


def slots_of_keys(keys: Sequence[bytes | str | int]) -> list[int]:
    try:
        return key_slots(keys)
    except TypeError:
        return key_slots([str(key) if type(key) is int else key for key in keys])


def has_arity(spec: CommandSpec, args: Args) -> bool:
    return len(args) == spec.arity if spec.arity >= 0 else len(args) >= -spec.arity


def _first(results: list[Any]) -> Any:
    return results[0]


def _failure(results: list[Any]) -> ResponseError | None:
    return next((result for result in results if isinstance(result, ResponseError)), None)


def _total(results: list[Any]) -> Any:
    return _failure(results) or sum(results)


def _concatenation(results: list[Any]) -> Any:
    return _failure(results) or [item for result in results for item in result]


def _agreement(results: list[Any]) -> Any:
    return _failure(results) or results[0]


def _random_answer(results: list[Any]) -> Any:
    found = [result for result in results if result is not None]
    return _failure(results) or (random.choice(found) if found else None)


def _merged_info(results: list[Any]) -> Any:
    return _failure(results) or merge_info(results)


_MERGES: Final[dict[str, Callable[[list[Any]], Any]]] = {
    "sum": _total,
    "concat": _concatenation,
    "ok": _agreement,
    "any": _random_answer,
    "text": _merged_info,
    "scripts": merge_scripts,
}


def plan(args: Args, slots: SlotMap) -> Plan:
    """The parts of one command. A command with keys has one, for the lowest shard of its keys.

    Raises `CommandFailed` for an unknown command or a wrong cursor. A wrong number of
    arguments is left to the server to refuse.
    """
    spec = lookup(args[0])
    positions = key_positions(args)
    if spec.split == "cursor":
        return _plan_cursor(args, slots)
    if not positions or not has_arity(spec, args):
        return _plan_without_keys(spec, args, slots)
    if len(positions) == 1:
        slot = slot_of_key(args[positions[0]])
        return Plan((Part(slots.shard_of[slot], slot, args),), _first, may_reach_further(args, slots))
    of_keys = slots_of_keys([args[at] for at in positions])
    shards = {slots.shard_of[slot] for slot in of_keys}
    slot = min(of_keys, key=slots.shard_of.__getitem__)
    return Plan((Part(slots.shard_of[slot], slot, args),), _first, len(shards) > 1 or may_reach_further(args, slots))


def may_reach_further(args: Args, slots: SlotMap) -> bool:
    """Whether the command may need other shards than those of its keys."""
    return slots.shards > 1 and (args[0] in RUN_SCRIPTS or (args[0] in LOOK_FURTHER and len(args) > 2))


def at_first(args: Args, slots: SlotMap) -> Plan:
    """The first shard does: the command needs more than its keys say."""
    return Plan((Part(0, slots.slot_of[0], args),), _first, slots.shards > 1)


def _as_sweep(args: Args) -> Args:
    """A flush as a sweep. Unknown options stay, for the server to refuse."""
    options = [(word if type(word) is bytes else str(word).encode()).upper() for word in args[1:]]
    if options not in ([], [b"SYNC"], [b"ASYNC"]):
        return args
    return (args[0], SWEEP) if args[0] == "FLUSHALL" else (args[0], SWEEP, 0)


def _plan_without_keys(spec: CommandSpec, args: Args, slots: SlotMap) -> Plan:
    if spec.name in FLUSHES:
        # Also with one shard, because a replica may have several.
        return at_first(_as_sweep(args), slots)
    # PING, ECHO, TIME: every shard would say the same, so one is asked; RANDOMKEY must not miss the only key.
    one = spec.split in ("none", "values", "pairs", "shard") or (spec.split == "any" and spec.family == "server")
    if one or slots.shards == 1 or not has_arity(spec, args):
        return Plan((Part(0, slots.slot_of[0], args),), _first, may_reach_further(args, slots))
    parts = tuple(Part(shard, slot, args) for shard, slot in enumerate(slots.slot_of))
    return Plan(parts, _MERGES[spec.split])


# --- SCAN over several shards ---------------------------------------------------------------------
# The public cursor is inner cursor * shards + shard. (0, 0) is the start, and because a shard that is done
# leads to (next shard, 0), 0 is never an intermediate cursor: it ends the scan.

PRIMARY_CURSOR: Final = 1 << 44
"""This bit is set in the cursors of a scan that a replica forwards, which mean nothing in the replica's own index.

It is low enough for clients that keep a cursor in a double.
"""


def scan_cursor(args: Args) -> int | None:
    """None unless the command is a SCAN with a valid cursor."""
    return read_cursor(args[1]) if args[0] == "SCAN" and len(args) > 1 else None


def scans_primary(args: Args) -> bool:
    return (scan_cursor(args) or 0) // PRIMARY_CURSOR == 1


def unpack_cursor(cursor: int, shards: int) -> tuple[int, int]:
    """Public cursor -> (shard, inner cursor)."""
    inner, shard = divmod(cursor, shards)
    return shard, inner


def pack_cursor(shard: int, inner: int, shards: int) -> int:
    """(Shard, its next inner cursor) -> public cursor; inner 0 means that the shard is done."""
    if inner == 0:
        return shard + 1 if shard + 1 < shards else 0
    return inner * shards + shard


def scan_rest(args: Args, cursor: int, found: int, shards: int) -> Args | None:
    """The SCAN that spends the rest of COUNT in the next shard, if the valid SCAN `args` stopped at a shard's end."""
    if not 0 < cursor < shards:
        return None
    counts = [value for word, value in zip(args[2::2], args[3::2], strict=True) if word.upper() in ("COUNT", b"COUNT")]
    left = int(counts[-1] if counts else 10) - found
    return (args[0], cursor, *args[2:], "COUNT", left) if left > 0 else None


def cursor_number(cursor: Any) -> int:
    """Raises `CommandFailed` as the server does."""
    if (number := read_cursor(cursor)) is None:
        raise CommandFailed("ERR", "invalid cursor")
    return number


def _plan_cursor(args: Args, slots: SlotMap) -> Plan:
    if len(args) < 2:
        return Plan((Part(0, slots.slot_of[0], args),), _first)
    cursor, mark = cursor_number(args[1]), PRIMARY_CURSOR if slots.forwarded else 0
    # A scan may return a key twice, so one that has changed its instance can start again.
    shard, inner = unpack_cursor(cursor & ~mark if scans_primary(args) == slots.forwarded else 0, slots.shards)

    def merge(results: list[Any]) -> Any:
        result = results[0]
        if isinstance(result, ResponseError):
            return result
        following = pack_cursor(shard, int(result[0]), slots.shards)
        return [following and following | mark, result[1]]

    return Plan((Part(shard, slots.slot_of[shard], (args[0], inner, *args[2:])),), merge)
