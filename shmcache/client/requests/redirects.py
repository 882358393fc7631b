"""The retry loop's planner for replica sets: it divides units among them, and follows WRONGSET. No I/O."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ...errors import ResponseError, ShmcacheError, WrongSet
from ..routing.exchange import Deadline, Step
from ..routing.parallel import parallel
from .batches import Results
from .retry import RULES, Planning, Refresh, Wave, run_steps
from .session import Session
from .set_plans import Division

if TYPE_CHECKING:
    from .sets import Sets


@dataclass
class SetPlanner:
    session: Session
    deadline: Deadline
    divide: Callable[["Sets", list[Any]], Division | list[int]]
    send: Callable[[Session, Sequence[Any], Deadline], Results]
    """Executes parts in one replica set. The session is pinned, unless the cluster has only this set."""
    sessions: Sequence[Session] = ()
    """Of each part of the last wave."""
    refusals = frozenset(RULES.keys() & {WrongSet})

    def steps(self, units: Sequence[Any], sent: tuple[Session, Results] | None = None) -> Results:
        """`sent`: the session whose native dispatcher has begun, and the steps that continue there."""
        if not self.session.follows_moves:
            return sent[1] if sent else self.send(self.session, units, self.deadline)
        return run_steps(self, units, sent and Wave(units, self._undivided(len(units), *sent)))

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from ()
        session = self.session
        if (sets := session.sets) is None:
            return Wave(units, self._undivided(len(units), session, self.send(session, units, self.deadline)))
        if isinstance(division := self.divide(sets, units), list):
            return division
        sessions = {name: session.in_set(sets, name) for name in set(division.names)}
        self.sessions = list(map(sessions.__getitem__, division.names))
        return Wave(division.parts, self._send_shares(division.parts), division.merges)

    def _undivided(self, units: int, session: Session, steps: Results) -> Results:
        self.sessions = [session] * units
        try:
            return (yield from steps)
        except WrongSet as error:
            return [error] * units

    def _send_shares(self, parts: Sequence[Any]) -> Results:
        """The sets work in parallel, each on its parts in order."""
        shares: dict[Session, list[Any]] = {}
        for session, part in zip(self.sessions, parts, strict=True):
            shares.setdefault(session, []).append(part)
        deadlines = [self.deadline.branch() for _ in shares]
        outcomes = yield from parallel(list(map(self.send, shares, shares.values(), deadlines)))
        results = {}
        for (session, own), deadline, outcome in zip(shares.items(), deadlines, outcomes, strict=True):
            found = [outcome] * len(own) if isinstance(outcome, ShmcacheError) else outcome
            self.deadline.has_doubt |= deadline.has_doubt and WrongSet in map(type, found)
            results[session] = iter(found)
        return [next(results[session]) for session in self.sessions]

    def refresh(self, what: Refresh, error: ResponseError, parts: list[int], attempt: int) -> Iterable[Step]:
        routes = {self.sessions[part].route for part in parts}
        return self.session.follow_steps(error, self.deadline, attempt, routes)
