"""A pipeline divided among replica sets, such that retries keep the order of each key's commands. No I/O."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ..errors import CrossSlot, ResponseError, WrongSet
from ..protocol.commands import READ_ONLY, SINGLE_KEY, Args, slots_of_keys
from ..protocol.wire.slot_owners import SlotOwners
from .set_plans import SetPlan, concerns_all_sets, keys_of, plan_sets, word


class Division(NamedTuple):
    parts: list[Args]
    names: list[str]
    """The set of each part."""
    plans: list[SetPlan | ResponseError | None]
    """For each command: how it is split, or why it cannot be sent. None: it is one part."""

    @classmethod
    def of(cls, commands: Sequence[Args], owners: SlotOwners, keyless: str) -> "Division":
        if _have_one_key(commands):
            names = list(map(owners.by_slot.__getitem__, slots_of_keys([args[1] for args in commands])))
            return cls(list(commands), names, [None] * len(commands))
        division = cls([], [], [])
        for args in commands:
            try:
                plan = plan_sets(args, owners, keyless)
            except ResponseError as error:
                division.plans.append(error)
                continue
            division.parts.extend(plan.parts.values())
            division.names.extend(plan.parts)
            division.plans.append(plan if plan.merge else None)
        return division

    @property
    def sole_set(self) -> str | None:
        """The set that gets all commands unchanged, if there is one."""
        return self.names[0] if not any(self.plans) and len(set(self.names)) == 1 else None

    def merged(self, results: Sequence[Any]) -> list[Any]:
        """The commands' results from those of the parts."""
        left = iter(results)
        return [
            plan.result([next(left) for _ in plan.parts]) if isinstance(plan, SetPlan) else plan or next(left)
            for plan in self.plans
        ]


def _have_one_key(commands: Sequence[Args]) -> bool:
    return SINGLE_KEY.issuperset({args[0] for args in commands}) and min(map(len, commands)) > 1


def _keys(args: Args) -> list[bytes]:
    try:
        return list(map(word, keys_of(args)))
    except CrossSlot:
        return []


class _Uses:
    """The keys of some commands."""

    def __init__(self) -> None:
        self._used: set[bytes] = set()
        self._written: set[bytes] = set()

    def add(self, args: Args, keys: list[bytes]) -> None:
        self._used.update(keys)
        if args[0] not in READ_ONLY:
            self._written.update(keys)

    def conflicts(self, args: Args, keys: list[bytes]) -> bool:
        """Whether the order of this command and those commands matters."""
        return not (self._written if args[0] in READ_ONLY else self._used).isdisjoint(keys)


def runs_of(commands: Sequence[Args]) -> list[Sequence[Args]]:
    """Groups that are sent one after the other. A command for all sets is a group by itself.

    A command with several slots can be refused because of one. A later command on another of its keys would
    be executed before the retry, so it begins a new group.
    """
    if _have_one_key(commands):
        return [commands]
    runs: list[list[Args]] = [[]]
    uses = _Uses()
    for args in commands:
        keys, is_alone = _keys(args), concerns_all_sets(args)
        if is_alone or uses.conflicts(args, keys):
            runs.append([])
            uses = _Uses()
        runs[-1].append(args)
        if is_alone:
            runs.append([])
        elif len(keys) > 1 and len(set(slots_of_keys(keys))) > 1:
            uses.add(args, keys)
    return [run for run in runs if run]


def to_repeat(commands: Sequence[Args], results: Sequence[Any]) -> list[int]:
    """The places of the refused commands. One that a later command has overtaken keeps its error."""
    if WrongSet not in map(type, results):
        return []
    places, later = [], _Uses()
    for place in reversed(range(len(commands))):
        args, keys = commands[place], _keys(commands[place])
        if type(results[place]) is not WrongSet:
            later.add(args, keys)
        elif not later.conflicts(args, keys):
            places.append(place)
    return places[::-1]
