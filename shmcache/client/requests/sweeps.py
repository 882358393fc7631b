"""Commands about all keys, while slots move between replica sets (docs/internals/slot-moves.md). No I/O.

A node's reply covers the slots that it serves. The client asks for these after the reply. If they have not
changed since an earlier question, it knows which slots the reply covers.
"""

from collections.abc import Generator
from functools import reduce
from itertools import count
from operator import or_
from typing import TYPE_CHECKING, Any, Final

from ...errors import CommandFailed, OutcomeUnknown, ShmcacheError, WrongSet
from ...protocol.commands import READ_ONLY, Args, slots_of_keys
from ...protocol.wire.slot_owners import ALL_SLOTS, bitmap_of
from ..routing.exchange import Deadline, Step, Steps
from ..routing.layout import DIGEST_BYTES, Pass
from ..routing.parallel import parallel
from .cursors import read_cursor
from .instance import own_command_steps
from .session import Session, cutover_steps, served_steps
from .set_plans import plan_sets

if TYPE_CHECKING:
    from .sets import Sets

_UNSERVED: Final = "the sets do not serve every slot exactly once"


def _covered_steps(
    session: Session, sets: "Sets", parts: dict[str, Args], deadline: Deadline
) -> Generator[Step, Any, tuple[list[Any], list[int]]]:
    """The raw results or errors of the parts, and the slots that each covers; none if that is unknown."""
    known = sets.layout.served

    def ask(name: str) -> Steps:
        known[name] = served = yield from served_steps(sets.route(name), deadline.branch())
        return served

    def run(name: str) -> Steps:
        before = known.get(name) or (yield from ask(name))
        return before, (
            yield from own_command_steps(session.in_set(sets, name), parts[name], deadline.branch())
        )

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


def sweep_steps(session: Session, sets: "Sets", args: Args, deadline: Deadline) -> Steps:
    """Repeat the command in all sets until their replies cover every slot exactly once."""
    for attempt in count(1):
        plan = plan_sets(args, sets.layout.owners, sets.keyless)
        results, masks = yield from _covered_steps(session, sets, plan.parts, deadline)
        if failures := _failures(results):
            raise plan.result(failures)
        if sum(masks) == reduce(or_, masks, 0) == ALL_SLOTS:
            return plan.result(results)
        if not session.options.retry_writes and args[0] not in READ_ONLY:
            raise OutcomeUnknown(f"slots moved during {args[0]}: it may have missed some of them")
        sets.layout.look()
        yield from cutover_steps(attempt, deadline, _UNSERVED)


def _resumed(sets: "Sets", cursor: Any) -> tuple[Pass, int]:
    """The pass and the set's own cursor. An unknown cursor starts the scan again."""
    cursor, owners, passes = read_cursor(cursor), sets.layout.owners, sets.layout.passes
    if type(cursor) is not int or cursor < 0:
        raise CommandFailed("ERR", "invalid cursor")
    position, digest = divmod(cursor, 1 << 8 * DIGEST_BYTES)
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


def set_scan_steps(session: Session, sets: "Sets", args: Args, deadline: Deadline) -> Steps:
    """One step of SCAN. Slots that leave a set during its pass get a later pass, at their new owner."""
    layout = sets.layout
    current, position = _resumed(sets, args[1])
    for attempt in count(1):
        if not layout.owners.mask(current.name) & current.steady:
            current, position = Pass.first(layout.owners, current.pending), 0
        parts: dict[str, Args] = {current.name: ("SCAN", position, *args[2:])}
        results, masks = yield from _covered_steps(session, sets, parts, deadline)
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
    return [position << 8 * DIGEST_BYTES | current.remembered(layout.passes), keys]
