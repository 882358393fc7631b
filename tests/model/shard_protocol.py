"""A model of the protocol between shards (docs/internals/transactions.md), and a search of all its interleavings.

Each shard has one key, whose value is the sequence of tokens that wrote it. A step is one store to shared memory or one
message. Memory is sequentially consistent: the `loom` models check orderings. There is no clock, so a worker may pause
anywhere, and a time limit may end at any moment. Marks, disks, replicas and the control calls are not modelled.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, NamedTuple

Value = tuple[int, ...]
Step = tuple[str, int]
"""An action, and the other shard that it concerns, if any."""


class Rule(Enum):
    """Rules that a scenario can leave out."""

    ANNOUNCE_BEFORE_PREPARE = auto()
    INTENTS_AT_PREPARE = auto()
    INTENTS_BEFORE_DECISION = auto()
    ASCENDING_ORDER = auto()
    SUCCESSOR_TAKES_DECISIONS_BACK = auto()
    ORPHAN_SERVES_NOBODY = auto()
    LIVING_DECIDER_IS_AWAITED = auto()
    HEAD_OF_DEAD_DECIDER_COUNTS = auto()
    READ_SHARDS_ARE_CONFIRMED = auto()
    RESULTS_BEFORE_DECISION = auto()
    DECIDED_ROUND_IS_NOT_RERUN = auto()
    INTENTS_UNTIL_LINKED = auto()
    CLAIM_BEFORE_FAN_OUT = auto()
    SUCCESSOR_CLEARS_CLAIM = auto()
    NO_FAN_OUT_BESIDE_OLDER_WORKERS = auto()


class Violation(Exception):
    """A broken invariant, with the shortest run that breaks it."""


class Command(NamedTuple):
    """A transaction, or a plain write if it has one shard. `at_once`: it uses ASK_AND_PREPARE, as MSET does.

    A round has `units`: the tokens of the commands that it stands for, which run singly if it aborts. The shard `refusing`
    prepares its part of the round, but with an error, or a result that was not predicted, in place of the write.
    The `undeclared` shards of a script have no say in who coordinates it.
    """

    shards: tuple[int, ...]
    only_reads: tuple[int, ...] = ()
    at_once: bool = False
    units: tuple[int, ...] = ()
    refusing: int = -1
    undeclared: tuple[int, ...] = ()

    def writes(self, shard: int) -> bool:
        return shard in self.shards and shard not in self.only_reads


@dataclass(frozen=True)
class Scenario:
    """The token of a command is its place, from 1. `faults`: the most kills, timeouts and lost claims in one run.

    The workers in `older` take no claims. A command that waits for its claim has not begun, so its worker serves others.
    """

    commands: tuple[Command, ...]
    faults: int = 0
    reader: tuple[Step, ...] = ()
    without: Rule | None = None
    older: tuple[int, ...] = ()


class Shard(NamedTuple):
    # Shared memory, which outlives the worker.
    decisions: tuple[int, ...]
    log: Value = ()
    linked: Value = ()
    intent: bool = False
    prepared: int = 0
    staged: Value = ()  # The log up to PREPARED_TO; empty if the part has no records.
    claim: tuple[int, ...] = ()
    # The worker.
    token: int = 0
    todo: tuple[Step, ...] = ()
    seen: tuple[tuple[int, Value], ...] = ()


class Line(NamedTuple):
    """Between the coordinator of one command and another worker."""

    requests: tuple[str, ...] = ()
    answer: Value | None = None
    has_coordinator: bool = False
    has_worker: bool = False


class State(NamedTuple):
    shards: tuple[Shard, ...]
    lines: tuple[Line, ...]
    unsent: frozenset[int]
    faults: int
    reader: tuple[Step, ...]
    seen: tuple[tuple[int, Value], ...] = ()
    acknowledged: frozenset[int] = frozenset()
    has_lost_claim: bool = False


def steps(actions: str, *shards: int) -> tuple[Step, ...]:
    return tuple((action, shard) for shard in shards for action in actions.split())


def local(actions: str) -> tuple[Step, ...]:
    return steps(actions, -1)


def gets(*shards: int) -> tuple[Step, ...]:
    """A lock-free reader of one key after the other (`intents.rs`)."""
    return steps("intent look", *shards) + local("in_order")


def mget(*shards: int) -> tuple[Step, ...]:
    """A lock-free reader of several keys (`reader/moment.rs`)."""
    return steps("look", *shards) + steps("intent", *shards) + steps("version", *shards) + local("together")


def put[T](items: tuple[T, ...], at: int, item: T) -> tuple[T, ...]:
    return (*items[:at], item, *items[at + 1 :])


def changed(state: State, shard: int, **fields: Any) -> State:
    return state._replace(shards=put(state.shards, shard, state.shards[shard]._replace(**fields)))


DEAD = local("restart")
COMMIT = local("move_head clear_token link clear_intent")
ABANDON = local("clear_token link clear_intent")


class Model:
    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.commands = dict(enumerate(scenario.commands, 1))
        self.count = 1 + max(max(command.shards) for command in scenario.commands)

    def keeps(self, rule: Rule) -> bool:
        return self.scenario.without is not rule

    def order(self, token: int) -> list[int]:
        """The shards in the order in which they are held; the first coordinates and decides."""
        shards, undeclared = self.commands[token].shards, self.commands[token].undeclared
        return sorted(shards, key=lambda shard: (shard in undeclared, shard)) if self.keeps(Rule.ASCENDING_ORDER) else list(shards)

    def fans_out(self, own: int) -> bool:
        older = self.scenario.older
        return not older or (own not in older and not self.keeps(Rule.NO_FAN_OUT_BESIDE_OLDER_WORKERS))

    def claimed(self, state: State, own: int, token: int) -> State | None:
        """None while the command has to wait (shm/src/claims)."""
        shards = self.commands[token].shards
        if len(shards) == 1 or own in self.scenario.older or not self.keeps(Rule.CLAIM_BEFORE_FAN_OUT):
            return state
        return None if any(set(other.claim) & set(shards) for other in state.shards) else changed(state, own, claim=shards)

    def line_at(self, token: int, shard: int) -> int:
        return (token - 1) * self.count + shard

    def with_line(self, state: State, token: int, shard: int, **fields: Any) -> State:
        at = self.line_at(token, shard)
        line = state.lines[at]._replace(**fields)
        # Messages that nobody can read would only multiply the states.
        line = line._replace(requests=line.requests if line.has_worker else (), answer=line.answer if line.has_coordinator else None)
        return state._replace(lines=put(state.lines, at, line))

    def hang_up(self, state: State, token: int) -> State:
        for shard in self.order(token)[1:]:
            state = self.with_line(state, token, shard, has_coordinator=False)
        return state

    def program(self, token: int) -> tuple[Step, ...]:
        """The coordinator's steps: `try_round` in cross/round.rs, `commit_with_others` in cross/mod.rs."""
        command, (own, *others) = self.commands[token], self.order(token)
        written = [shard for shard in others if command.writes(shard)]
        read = [shard for shard in others if shard not in written]
        announce = local("announce") if self.keeps(Rule.ANNOUNCE_BEFORE_PREPARE) else ()
        todo = steps("open", *others) + steps("hear_results", *others) if self.fans_out(own) else steps("open hear_results", *others)
        if self.keeps(Rule.READ_SHARDS_ARE_CONFIRMED):
            todo += steps("ASK hear", *read)
        if not written:
            return todo + steps("DROP", *read) + local("append link release acknowledge" if others else "append link acknowledge")
        todo = announce + todo if command.at_once else todo + announce + steps("PREPARE", *written) + steps("hear", *written)
        if command.refusing in others and self.keeps(Rule.RESULTS_BEFORE_DECISION):
            return todo + self.abort(token)
        todo += local("stage set_intent" if self.keeps(Rule.INTENTS_BEFORE_DECISION) else "stage")
        todo += steps("note_decision", *written) + local("move_head clear_token")
        todo += () if self.keeps(Rule.INTENTS_UNTIL_LINKED) else local("clear_intent")
        todo += tuple(("COMMIT" if shard in written else "DROP", shard) for shard in others)
        return todo + local("release link clear_intent") + steps("hear_commit", *written) + local("acknowledge")

    def abort(self, token: int) -> tuple[Step, ...]:
        return steps("DROP", *self.order(token)[1:]) + local("release clear_token hang_up")

    def aborted(self, state: State, own: int) -> State:
        """`drop_others`. A shard whose first answer is missing is not told: its line closes."""
        me = state.shards[own]
        action, other = me.todo[0]
        if action != "hear":
            state = self.with_line(state, me.token, other, has_coordinator=False)
        return changed(state, own, seen=(), todo=self.abort(me.token))

    def outcomes(self, state: State, own: int) -> Iterator[bool]:
        """`outcome_at` and `overdue_outcome_at` in shard_regions.py."""
        token = state.shards[own].prepared
        decider = state.shards[self.order(token)[0]]
        is_noted = decider.decisions[own] == token
        if decider.prepared != token:
            yield is_noted
        elif decider.todo == DEAD:
            yield is_noted and token in decider.log and self.keeps(Rule.HEAD_OF_DEAD_DECIDER_COUNTS)
        elif not self.keeps(Rule.LIVING_DECIDER_IS_AWAITED):
            yield False

    def stored(self, me: Shard, own: int, action: str, other: int) -> dict[str, Any] | None:
        """The change that a step makes in the worker's own regions (owner/prepared.rs); None for other steps."""
        writes = bool(me.token) and self.commands[me.token].writes(own) and self.commands[me.token].refusing != own
        match action:
            case "announce":
                return {"prepared": me.token}
            case "stage":
                return {"prepared": me.token, "staged": (*me.log, me.token) if writes else ()}
            case "set_intent":
                return {"intent": writes}
            case "note_decision":
                return {"decisions": put(me.decisions, other, me.token)}
            case "take_back":
                return {"decisions": tuple(0 if token == me.prepared else token for token in me.decisions)}
            case "move_head":
                return {"log": me.staged or me.log}
            case "append":
                return {"log": (*me.log, me.token) if writes else me.log}
            case "clear_token":
                return {"prepared": 0, "staged": ()}
            case "release":
                return {"claim": ()}
            case "link":
                return {"linked": me.log}
            case "clear_intent":
                return {"intent": False}
        return None

    def work(self, state: State, own: int) -> Iterator[State]:
        """The next step of a busy worker; none if it waits."""
        me = state.shards[own]
        (action, other), rest = me.todo[0], me.todo[1:]
        stored = self.stored(me, own, action, other)
        after = changed(state, own, todo=rest, token=me.token if rest else 0, **stored or {})
        if stored is not None:
            yield after
        elif other >= 0:
            yield from self.exchange(state, after, own)
        elif action == "listen":
            yield from self.listen(state, own, me.token)
        elif action == "answer":
            yield self.with_line(after, me.token, own, answer=me.linked, has_worker=bool(rest))
        elif action == "hang_up":
            yield self.hang_up(after, me.token)._replace(unsent=state.unsent | set(self.commands[me.token].units))
        elif action == "acknowledge":
            self.check_read(me.seen, together=True)
            yield self.hang_up(changed(after, own, seen=()), me.token)._replace(acknowledged=state.acknowledged | {me.token})
        elif action == "restart":
            yield changed(state, own, todo=self.recovery(me, own), claim=() if self.keeps(Rule.SUCCESSOR_CLEARS_CLAIM) else me.claim)
        else:
            assert action == "await_decision", action
            for commits in self.outcomes(state, own):
                yield changed(state, own, todo=COMMIT if commits else ABANDON)

    def recovery(self, me: Shard, own: int) -> tuple[Step, ...]:
        """A successor's steps: `was_decided`, `resolve`, and the redo of the log."""
        if me.prepared and self.order(me.prepared)[0] != own:
            return local("await_decision")
        if me.prepared and me.prepared not in me.log and self.keeps(Rule.SUCCESSOR_TAKES_DECISIONS_BACK):
            return local("take_back") + ABANDON
        return ABANDON

    def exchange(self, state: State, after: State, own: int) -> Iterator[State]:
        """The coordinator sends or receives (cross/peers.rs)."""
        me = state.shards[own]
        (action, other), command = me.todo[0], self.commands[me.token]
        line = state.lines[self.line_at(me.token, other)]
        if action == "open":
            first = "PREPARE" if command.at_once else "ASK"
            yield self.with_line(after, me.token, other, requests=(first,), has_coordinator=True, has_worker=True)
        elif action.isupper():
            yield self.with_line(after, me.token, other, requests=(*line.requests, action)) if line.has_coordinator else after
        elif line.answer is not None:
            if action in ("hear_results", "hear_retry") and command.only_reads:
                after = changed(after, own, seen=(*me.seen, (other, line.answer)))
            yield self.with_line(after, me.token, other, answer=None)
        elif action == "hear_retry":
            # The successor may wait for this very decision: only HOLD_TIME ends that.
            yield self.aborted(state, own)
        elif not line.has_worker:
            if action == "hear_results":
                yield changed(state, own, todo=steps("open hear_retry", other) + me.todo[1:])
            yield after if action == "hear_commit" else self.aborted(state, own)

    def listen(self, state: State, own: int, token: int) -> Iterator[State]:
        """A held worker takes the next request, or finds its line closed (cross/asked.rs)."""
        line = state.lines[self.line_at(token, own)]
        if line.requests:
            intent = "set_intent" if self.keeps(Rule.INTENTS_AT_PREPARE) else ""
            todo = {
                "ASK": local("answer listen"),
                "PREPARE": local(f"{intent} stage answer listen"),
                "COMMIT": COMMIT + local("answer"),
                "DROP": ABANDON,
            }[line.requests[0]]
            taken = self.with_line(state, token, own, requests=line.requests[1:], has_worker=todo != ABANDON)
            yield changed(taken, own, token=token, todo=todo)
        if not line.has_coordinator:
            todo = local("await_decision") if state.shards[own].prepared else ()
            yield changed(self.with_line(state, token, own, has_worker=False), own, token=0, todo=todo)

    def killed(self, state: State, own: int) -> State:
        for token in self.commands:
            is_coordinator = self.order(token)[0] == own
            state = self.hang_up(state, token) if is_coordinator else self.with_line(state, token, own, has_worker=False)
        return changed(state, own, token=0, todo=DEAD, seen=())

    def read(self, state: State) -> Iterator[State]:
        (action, shard), after = state.reader[0], state._replace(reader=state.reader[1:])
        if action == "look":
            yield after._replace(seen=(*state.seen, (shard, state.shards[shard].linked)))
        elif action == "intent":
            if not state.shards[shard].intent:
                yield after
        elif action == "version":
            is_same = (shard, state.shards[shard].linked) in state.seen
            yield after if is_same else state._replace(reader=self.scenario.reader, seen=())
        else:
            self.check_read(state.seen, together=action == "together")
            yield after._replace(seen=())

    def moves(self, state: State) -> Iterator[tuple[object, State]]:
        """All steps but faults, each with a label."""
        for own, me in enumerate(state.shards):
            if me.todo:
                yield from (((own, *me.todo[0]), after) for after in self.work(state, own))
            if not me.todo or (me.todo[0][0] == "await_decision" and not self.keeps(Rule.ORPHAN_SERVES_NOBODY)):
                for token in self.commands:
                    if token in state.unsent and self.order(token)[0] == own and (claimed := self.claimed(state, own, token)):
                        begun = changed(claimed, own, token=token, todo=self.program(token) + me.todo)
                        yield (own, "begin", token), begun._replace(unsent=state.unsent - {token})
                    if state.lines[self.line_at(token, own)].requests:
                        yield from (((own, "held by", token), after) for after in self.listen(state, own, token))
        if state.reader:
            yield from ((("reader", *state.reader[0]), after) for after in self.read(state))

    def timeouts(self, state: State) -> list[tuple[object, State]]:
        """After a lost claim, coordinators may wait for each other until HOLD_TIME has passed."""
        waiting = [own for own, me in enumerate(state.shards) if me.todo and me.todo[0][0] == "hear_results"]
        return [((own, "timeout"), self.aborted(state, own)) for own in waiting if state.has_lost_claim]

    def faults(self, state: State) -> Iterator[tuple[object, State]]:
        if not state.faults:
            return
        state = state._replace(faults=state.faults - 1)
        for own, me in enumerate(state.shards):
            if me.todo != DEAD:
                yield (own, "killed"), self.killed(state, own)
            if me.claim and sum(len(command.shards) > 1 for command in self.commands.values()) > 1:
                yield (own, "claim lost"), changed(state, own, claim=())._replace(has_lost_claim=True)
            action = me.todo[0][0] if me.todo else ""
            if action in ("hear", "hear_results"):
                yield (own, "timeout"), self.aborted(state, own)
            elif action == "hear_commit":
                rest = me.todo[1:] if self.keeps(Rule.DECIDED_ROUND_IS_NOT_RERUN) else local("hang_up")
                yield (own, "timeout"), changed(state, own, todo=rest)

    def check_read(self, seen: tuple[tuple[int, Value], ...], together: bool) -> None:
        for place, (_, tokens) in enumerate(seen):
            for shard, value in seen if together else seen[place:]:
                if any(self.commands[token].writes(shard) and token not in value for token in tokens):
                    raise Violation("a reader sees half")

    def check_end(self, state: State) -> None:
        if state.reader or state.unsent or any(shard.todo or shard.intent or shard.prepared for shard in state.shards):
            raise Violation("deadlock")
        for token, command in self.commands.items():
            times = {state.shards[shard].linked.count(token) for shard in command.shards if command.writes(shard)}
            if token in state.acknowledged and 0 in times:
                raise Violation("an acknowledged write is lost")
            if times - {0} and times != {1}:
                raise Violation("neither whole nor absent")
            if 1 in times and any(unit in shard.linked for unit in command.units for shard in state.shards):
                raise Violation("a unit takes effect twice")
            in_round = any(token in self.commands[other].units for other in state.acknowledged)
            if state.faults == self.scenario.faults and not (token in state.acknowledged or in_round or command.units):
                raise Violation("a command fails without a fault")


def explore(scenario: Scenario) -> int:
    """Visit all states, breadth first, and return their number. Raises Violation."""
    model = Model(scenario)
    shards, lines = (Shard((0,) * model.count),) * model.count, (Line(),) * model.count * len(model.commands)
    unsent = frozenset(model.commands).difference(*(command.units for command in scenario.commands))
    first = State(shards, lines, unsent, scenario.faults, scenario.reader)
    origins: dict[State, tuple[object, State] | None] = {first: None}
    queue = deque([first])
    while queue:
        state = queue.popleft()
        try:
            moves = list(model.moves(state)) or model.timeouts(state)
            if not moves:
                model.check_end(state)
        except Violation as violation:
            run = []
            while origin := origins[state]:
                label, state = origin
                run.append(str(label))
            raise Violation("\n".join([str(violation), *reversed(run)])) from None
        for label, after in (*moves, *model.faults(state)):
            if after not in origins:
                origins[after] = label, state
                queue.append(after)
    return len(origins)
