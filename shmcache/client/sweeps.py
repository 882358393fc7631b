"""Commands about all keys, while slots move between replica sets (docs/internals/slot-moves.md). No I/O.

A node's reply covers the slots that it serves. The client asks for these after the reply. If they have not
changed since an earlier question, it knows which slots the reply covers.
"""

import hashlib
from collections.abc import Generator
from functools import reduce
from itertools import count
from operator import or_
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..errors import CommandFailed, ShmcacheError, WrongSet
from ..limits import CLIENT_SCAN_PASSES_MAX
from ..protocol.commands import Args, slots_of_keys
from ..protocol.wire.slot_owners import ALL_SLOTS, SlotOwners, bitmap_of
from .cursors import read_cursor
from .exchange import Deadline, Step, Steps
from .parallel import parallel
from .redirects import cutover_steps, part_steps, served_steps
from .set_plans import plan_sets

if TYPE_CHECKING:
    from .sets import Sets

_DIGEST_BYTES: Final = 6
_UNSERVED: Final = "the sets do not serve every slot exactly once"


def _covered_steps(
    sets: "Sets", parts: dict[str, Args], deadline: Deadline, is_entered: bool
) -> Generator[Step, Any, tuple[list[Any], list[int]]]:
    """The raw results or errors of the parts, and the slots that each covers; none if that is unknown."""
    known = sets.layout.served

    def ask(name: str) -> Steps:
        known[name] = served = yield from served_steps(sets.client(name)._route, deadline.branch())
        return served

    def run(name: str) -> Steps:
        before = known.get(name) or (yield from ask(name))
        client = sets.client(name)
        return before, (yield from part_steps(client, parts[name], deadline.branch(), is_entered=is_entered))

    outcomes = yield from parallel(list(map(run, parts)))
    results = [one if isinstance(one, ShmcacheError) else one[1] for one in outcomes]
    if _failures(results):
        return results, []
    masks = []
    for number, after in enumerate((yield from parallel(list(map(ask, parts))))):
        if isinstance(after, ShmcacheError):
            results[number] = after
        elif type(results[number]) is not WrongSet and outcomes[number][0] == after:
            masks.append(after.mask)
    return results, masks if len(masks) == len(parts) else []


def _failures(results: list[Any]) -> list[ShmcacheError]:
    return [one for one in results if isinstance(one, ShmcacheError) and type(one) is not WrongSet]


def sweep_steps(sets: "Sets", args: Args, deadline: Deadline, is_entered: bool) -> Steps:
    """Repeat the command in all sets until their replies cover every slot exactly once."""
    for attempt in count(1):
        plan = plan_sets(args, sets.layout.owners, sets.keyless)
        results, masks = yield from _covered_steps(sets, plan.parts, deadline, is_entered)
        if failures := _failures(results):
            raise plan.result(failures)
        if sum(masks) == reduce(or_, masks, 0) == ALL_SLOTS:
            return plan.result(results)
        sets.layout.look()
        yield from cutover_steps(attempt, deadline, _UNSERVED)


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
        digest = int.from_bytes(hashlib.blake2b(data, digest_size=_DIGEST_BYTES).digest()) | 1
        passes.pop(digest, None)
        passes[digest] = self
        for oldest in list(passes)[:-CLIENT_SCAN_PASSES_MAX]:
            passes.pop(oldest, None)
        return digest


def _resumed(sets: "Sets", cursor: Any) -> tuple[Pass, int]:
    """The pass and the set's own cursor. An unknown cursor starts the scan again."""
    cursor, owners, passes = read_cursor(cursor), sets.layout.owners, sets.layout.passes
    if type(cursor) is not int or cursor < 0:
        raise CommandFailed("ERR", "invalid cursor")
    position, digest = divmod(cursor, 1 << 8 * _DIGEST_BYTES)
    if found := passes.get(digest):
        return found, position
    # Another client's cursor is valid if no slot has moved since its scan began.
    pending = ALL_SLOTS if cursor else 0
    while pending:
        found = Pass.first(owners, pending)
        if found.remembered(passes) == digest:
            return found, position
        pending &= ~found.steady
    return Pass.first(owners, ALL_SLOTS), 0


def set_scan_steps(sets: "Sets", args: Args, deadline: Deadline, is_entered: bool) -> Steps:
    """One step of SCAN. Slots that leave a set during its pass get a later pass, at their new owner."""
    layout = sets.layout
    current, position = _resumed(sets, args[1])
    for attempt in count(1):
        if not layout.owners.mask(current.name) & current.steady:
            current, position = Pass.first(layout.owners, current.pending), 0
        parts: dict[str, Args] = {current.name: ("SCAN", position, *args[2:])}
        results, masks = yield from _covered_steps(sets, parts, deadline, is_entered)
        if failures := _failures(results):
            raise failures[0]
        if masks and masks[0] & current.steady:
            break
        layout.look()
        yield from cutover_steps(attempt, deadline, _UNSERVED)
    position, keys = int(results[0][0]), results[0][1]
    current = current._replace(steady=current.steady & masks[0])
    if masks[0] != current.steady:
        bits = bitmap_of(current.steady)
        slots = zip(keys, slots_of_keys(keys), strict=True)
        keys = [key for key, slot in slots if bits[slot // 8] >> slot % 8 & 1]
    if not position:
        if current.pending == current.steady:
            return [0, keys]
        current = Pass.first(layout.owners, current.pending & ~current.steady)
    return [position << 8 * _DIGEST_BYTES | current.remembered(layout.passes), keys]
