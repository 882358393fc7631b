"""The client's retry loop: plan a wave of units, send it, and repeat those that were refused. No I/O.

A unit is what is executed atomically: a command, a script or a transaction. The loop repeats a unit only
after a refusal in `RULES`, each of which means that nothing of it was executed. What becomes of a request
without a reply is decided by `exchange`. See docs/internals/client.md.
"""

import math
from collections.abc import Generator, Iterable, Sequence, Set
from enum import Enum, auto
from itertools import accumulate, groupby, pairwise
from typing import Any, Final, NamedTuple, Protocol

from ...errors import (
    Moved,
    NotReached,
    OutcomeUnknown,
    ResponseError,
    ShmcacheError,
    StalePlan,
    Wider,
    WrongSet,
)
from ...protocol.commands import READ_ONLY
from ..routing.exchange import Step, Steps
from .batches import Merge, Results, merged
from .ordering import Uses, keys_used


class Refresh(Enum):
    """What the client does before it repeats a unit."""

    NOTHING = auto()
    PAUSE = auto()
    """Wait with a growing delay, from the second refusal on."""
    SLOT_MAP = auto()
    """Fetch the map from slots to shards."""
    NEW_SLOT_MAP = auto()
    """Fetch it, and wait with a growing delay if it is still the one that was used."""
    SLOT_OWNERS = auto()
    """Ask the refusing node which replica sets own the slots."""


class Rule(NamedTuple):
    refresh: Refresh
    to_first_shard: bool = False
    """The unit goes there from now on. Otherwise it is planned as before, with what was refreshed."""
    repeats_max: float = math.inf
    """In a row, while no other unit finishes. The deadline applies in any case."""
    may_be_overtaken: bool = False
    """Later commands of its batch run despite this refusal. If one conflicts, the unit keeps its error."""


RULES: Final[dict[type[ShmcacheError], Rule]] = {
    Moved: Rule(Refresh.SLOT_MAP, repeats_max=2, may_be_overtaken=True),
    Wider: Rule(Refresh.NOTHING, to_first_shard=True, repeats_max=2),
    StalePlan: Rule(Refresh.NEW_SLOT_MAP),
    NotReached: Rule(Refresh.PAUSE),
    WrongSet: Rule(Refresh.SLOT_OWNERS, may_be_overtaken=True),
}


class Wave(NamedTuple):
    """Units that are in flight together."""

    parts: Sequence[Any]
    steps: Results
    """They send the parts, and return the result of each."""
    merges: Sequence[Merge] | None = None
    """For each unit, how its parts' results become its own. None: the parts are the units."""


Planning = Generator[Step, Any, Wave | list[int]]


class Planner(Protocol):
    """Divides the units of one call among the shards of an instance, or among replica sets."""

    refusals: frozenset[type[ShmcacheError]]
    """The rows of `RULES` that apply."""

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        """One wave of all these units, or else the lengths of runs to plan one after the other.

        `at_first`: the only unit goes to the first shard.
        """

    def refresh(self, what: Refresh, error: ResponseError, parts: list[int], attempt: int) -> Iterable[Step]:
        """Prepare the retry of these parts of the last wave. Raises ShmcacheError at the deadline."""


def run_steps(
    planner: Planner, units: Sequence[Any], sent: Wave | None = None, retry_writes: bool = True
) -> Results:
    """Execute the units in order. `sent`: a wave of the first units that is in flight already.

    An error in planning or sending the first wave is raised. Later ones are the results of all unfinished
    units.
    """
    call = _Call(units, retry_writes)
    runs: list[Sequence[int]] = [range(len(units))]
    """The places of the unfinished units. The last run is the next."""
    if sent is not None:
        runs = _cut(runs[0], [len(sent.parts), len(units) - len(sent.parts)])
    repeats: dict[type, int] = {}
    has_results = False
    try:
        while runs:
            places = runs[-1]
            own = call.units if len(places) == len(call.units) else [call.units[at] for at in places]
            wave = sent or (yield from planner.plan(own, places[0] in call.at_first))
            if isinstance(wave, list):
                runs[-1:] = _cut(places, wave)
                continue
            answers = yield from wave.steps
            sent, has_results = None, True
            runs.pop()
            kinds = RULES.keys() & map(type, answers)
            if not kinds and wave.merges is None and own is call.units:
                return answers
            if WrongSet in kinds and WrongSet not in planner.refusals:
                # The caller repeats these in another replica set, and nothing may overtake them.
                error = held_back()
                call.take(places, wave, [error if type(one) in planner.refusals else one for one in answers])
                return call.finish(runs, error)
            kinds = {one for one in kinds & planner.refusals if repeats.get(one, 0) < RULES[one].repeats_max}
            refused = to_repeat(wave.parts, answers, kinds) if kinds else []
            runs += call.take(places, wave, answers, refused)
            if len(refused) < len(answers):
                repeats.clear()
            for kind in kinds:
                if parts := [part for part in refused if type(answers[part]) is kind]:
                    repeats[kind] = repeats.get(kind, 0) + 1
                    yield from planner.refresh(RULES[kind].refresh, answers[parts[0]], parts, repeats[kind])
    except ShmcacheError as error:
        if not has_results:
            raise
        # Its traceback refers to the results, which would then wait for the garbage collector.
        return call.finish(runs, error.with_traceback(None))
    return call.finish(runs, None)


def to_repeat(parts: Sequence[Any], answers: Sequence[Any], kinds: Set[type[ShmcacheError]]) -> list[int]:
    """The numbers of the parts with one of these refusals, except those that a later part has overtaken."""
    refused, executed = [], Uses()
    for number in reversed(range(len(parts))):
        kind = type(answers[number])
        if kind not in kinds:
            executed.add(parts[number])
        elif not (RULES[kind].may_be_overtaken and executed.conflicts(parts[number])):
            refused.append(number)
    return refused[::-1]


def held_back() -> WrongSet:
    """The result of commands after a refused one. They could overtake its retry if they were sent."""
    return WrongSet(WrongSet.default_code, "not executed: an earlier command belongs to another replica set")


def in_place(steps: Steps) -> Results:
    """The steps of a wave with one part: its result, or the error that it raises."""
    try:
        return [(yield from steps)]
    except ShmcacheError as error:
        return [error]


def only_result(results: list[Any]) -> Any:
    """The reverse of `in_place`."""
    if isinstance(results[0], ShmcacheError):
        raise results[0]
    return results[0]


def _cut(places: Sequence[int], lengths: list[int]) -> list[Sequence[int]]:
    """Runs of these lengths, last first."""
    return [places[start:end] for start, end in pairwise([0, *accumulate(lengths)]) if start < end][::-1]


class _Call:
    """The units of a call and their results, by place.

    If only some parts of a command are refused, all its parts are appended as units of their own, so that
    the executed ones are not sent again.
    """

    def __init__(self, units: Sequence[Any], retry_writes: bool) -> None:
        self.units, self._count, self._retry_writes = list(units), len(units), retry_writes
        self._results: list[Any] = [None] * len(units)
        self._splits: list[tuple[int, Merge]] = []
        self.at_first: set[int] = set()
        """The places of the units that go to the first shard."""

    def take(
        self, places: Sequence[int], wave: Wave, answers: list[Any], refused: Sequence[int] = ()
    ) -> list[Sequence[int]]:
        """Note a wave's results. Returns the runs that repeat its `refused` parts, last first."""
        results, again = self._results, []
        if wave.merges is None:
            for place, answer in zip(places, answers, strict=True):
                results[place] = answer
            again = [places[part] for part in refused]
        else:
            is_refused = set(refused).__contains__
            for place, (merge, parts) in zip(places, wave.merges, strict=True):
                own = list(filter(is_refused, parts))
                args = self.units[place]
                if not own:
                    results[place] = merged(merge, answers, parts)
                elif len(own) < len(parts) and keys_used(args):
                    moved_by = len(results) - parts[0]
                    self.units += [wave.parts[part] for part in parts]
                    results += [answers[part] for part in parts]
                    self._splits.append((place, (merge, [part + moved_by for part in parts])))
                    again += [part + moved_by for part in own]
                elif (
                    len(own) < len(parts)
                    and type(answers[own[0]]) is StalePlan
                    and (len(places) > 1 or not (self._retry_writes or args[0] in READ_ONLY))
                ):
                    # Later commands have run in the other shards, and repeating a flush would undo them.
                    text = f"the slot map changed during {args[0]}: only some shards have executed it"
                    results[place] = OutcomeUnknown(text)
                else:
                    results[place] = answers[own[0]]
                    again.append(place)
        self.at_first.update(place for place in again if RULES[type(results[place])].to_first_shard)
        runs = groupby(again, lambda place: place if place in self.at_first else None)
        return [*reversed([list(run) for _, run in runs])]

    def finish(self, unfinished: list[Sequence[int]], error: ShmcacheError | None) -> list[Any]:
        results = self._results
        for run in unfinished:
            for place in run:
                results[place] = error
        for place, (merge, parts) in reversed(self._splits):
            results[place] = merged(merge, results, parts)
        del results[self._count :]
        return results
