"""The retry loop's planner for replica sets: it divides units among them, and follows WRONGSET. No I/O."""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ..errors import ResponseError, ShmcacheError, WrongSet
from .batches import Results
from .exchange import Deadline, Step, Steps
from .parallel import parallel
from .retry import Planning, Refresh, Wave, in_place, only_result, run_steps
from .routes import LocalRoute, RouterRoute
from .session import Session
from .set_plans import Division

if TYPE_CHECKING:
    from .sets import Sets

Sender = Callable[[Session, Sequence[Any], Deadline], Results]
"""Executes parts in one replica set. The session is pinned, unless the cluster has only this set."""
Divider = Callable[["Sets", list[Any]], Division | list[int]]


class SetPlanner:
    refusals: frozenset[type[ShmcacheError]] = frozenset({WrongSet})

    def __init__(self, session: Session, deadline: Deadline, divide: Divider, send: Sender) -> None:
        self._session, self._deadline, self._divide, self._send = session, deadline, divide, send
        self._route_of: Callable[[int], LocalRoute | RouterRoute]
        """Of each part of the last wave."""

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from ()
        session = self._session
        if (sets := session.sets) is None:
            return self.undivided(session, units, self._send(session, units, self._deadline))
        if isinstance(division := self._divide(sets, units), list):
            return division
        parts, names, merges = division
        sessions = {name: session.in_set(sets, name) for name in dict.fromkeys(names)}
        self._route_of = lambda part: sessions[names[part]].route
        return Wave(parts, self._send_shares(parts, names, sessions), merges)

    def undivided(self, session: Session, units: Sequence[Any], steps: Results) -> Wave:
        """The wave of `steps` that execute all units by the route of `session`."""

        def send() -> Results:
            try:
                return (yield from steps)
            except WrongSet as error:
                return [error] * len(units)

        self._route_of = lambda _part: session.route
        return Wave(units, send())

    def _send_shares(self, parts: Sequence[Any], names: list[str], sessions: dict[str, Session]) -> Results:
        """The sets work in parallel, each on its parts in order."""
        shares: dict[str, list[Any]] = {name: [] for name in sessions}
        for name, part in zip(names, parts, strict=True):
            shares[name].append(part)
        deadlines = {name: self._deadline.branch() for name in shares}
        outcomes = yield from parallel(
            [self._send(sessions[name], shares[name], deadlines[name]) for name in shares]
        )
        results = {}
        for (name, own), outcome in zip(shares.items(), outcomes, strict=True):
            found = [outcome] * len(own) if isinstance(outcome, ShmcacheError) else outcome
            self._deadline.has_doubt |= deadlines[name].has_doubt and WrongSet in map(type, found)
            results[name] = iter(found)
        return [next(results[name]) for name in names]

    def refresh(self, what: Refresh, error: ResponseError, parts: list[int], attempt: int) -> Iterable[Step]:
        return self._session.follow_steps(error, self._deadline, attempt, set(map(self._route_of, parts)))


class OneRequest(NamedTuple):
    """The planner of a unit that finds its replica sets by itself, such as a request to their hubs."""

    attempt: Callable[[], Steps]
    follow: Callable[[ResponseError, int], Iterable[Step]]
    """Prepares the retry after WRONGSET. It is also given the number of the attempt."""
    refusals: frozenset[type[ShmcacheError]] = SetPlanner.refusals

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from ()
        return Wave(units, in_place(self.attempt()))

    def refresh(self, what: Refresh, error: ResponseError, parts: list[int], attempt: int) -> Iterable[Step]:
        return self.follow(error, attempt)

    def steps(self) -> Steps:
        return only_result((yield from run_steps(self, [None])))
