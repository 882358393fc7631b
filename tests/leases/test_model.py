"""Hypothesis drives the engine and the worker's waiters against a model with a clock."""

import time
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgpack
import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test

from shmcache.server.worker.waiters import Waiters
from tests.engine.regions import new_regions, unpack

TICK_MS = 100_000
"""The model's unit of time: the real time that an example takes is less."""
KEY = "k"
WANTS = st.sampled_from(["load", "load", "load", "permit", "lock"])
HOLDERS = st.integers(1, 4)
"""Each has the line of its number."""
MOST = {"load": 1, "permit": 2}


@dataclass
class Ask:
    want: str
    holder: int
    hold: int
    until: int
    seen: int
    replies: list[Any] = field(default_factory=list)


class Machine(RuleBasedStateMachine):
    """One key, which is loaded, locked and a semaphore's name at once."""

    def __init__(self) -> None:
        super().__init__()
        self.regions = new_regions()
        self.owner = self.regions.create(16 << 20, log_bytes=1 << 20)
        self.now = self.source = 0
        self.value: bytes | None = None
        self.given: dict[int, tuple[Ask, int]] = {}
        """Every token, with the source's version at its time."""
        self._start()

    def _start(self) -> None:
        self.waiters = Waiters(self.owner, lambda old, _: old[1].replies.append("superseded"))
        self.ends: dict[int, int] = {}
        self.queue: list[Ask] = []
        self.has_failed = False

    def teardown(self) -> None:
        self.owner.close()
        self.regions.close()

    def _answer(self, message: list[Any], ticket: int = 0) -> None:
        run = partial(self.owner.execute_for, message[-1], 0, message[0] if type(message[0]) is int else 0)
        if (reply := self.waiters.execute(message, run, ticket)) is not None:
            message[1].replies += unpack(reply)

    def _tokens(self, want: str) -> list[int]:
        return [token for token in self.ends if self.given[token][0].want == want]

    def _write(self, value: bytes | None) -> None:
        self.value, self.has_failed = value, False
        for token in self._tokens("load"):
            del self.ends[token]

    def _expected(self, ask: Ask) -> list[Any]:
        """The replies that a request in the queue has by now; the model takes their effect."""
        is_next = ask is next(other for other in self.queue if other.want == ask.want)
        if ask.want == "lock":
            if self.value is None and is_next:
                self._write(b"%d" % ask.holder)
            return ["OK"] if self.value == b"%d" % ask.holder else [None] * (ask.until <= self.now)
        stamp = self.owner.command("KEYSTAMP", KEY)
        if ask.want == "load" and self.value is not None and stamp != ask.seen:
            return [["HIT", stamp, self.value]]
        if ask.want == "load" and self.has_failed:
            return [["FAILED", b"why"]]
        tokens = self._tokens(ask.want)
        token = next((token for token in tokens if self.given[token][0].holder == ask.holder), None)
        if token is None and is_next and len(tokens) < MOST[ask.want]:
            assert ask.replies, "it is not woken"
            token = ask.replies[0][-1]
            assert token not in self.given
            self.given[token] = ask, self.source
        if token is None:
            return [["BUSY"]] * (ask.until <= self.now)
        self.ends[token] = self.now + ask.hold
        return [["LOAD", token]]

    def _check(self, ask: Ask) -> None:
        assert ask.replies == self._expected(ask)
        if ask.replies:
            self.queue = [other for other in self.queue if other is not ask]

    def _wake(self, message: list[Any], ticket: int) -> None:
        self._answer(message, ticket)
        if any(ask is message[1] for ask in self.queue):
            self._check(message[1])

    def _dismiss(self, asks: list[Ask], reply: Any) -> None:
        self.queue = [ask for ask in self.queue if ask not in asks]
        self.waiters.wake(self._wake)
        assert [ask.replies for ask in asks] == [[None if ask.want == "lock" else reply] for ask in asks]

    @rule(want=WANTS, holders=st.lists(HOLDERS, min_size=1, max_size=3), hold=st.integers(1, 2), wait=st.integers(0, 3), sees=st.booleans())
    def ask(self, want: str, holders: list[int], hold: int, wait: int, sees: bool) -> None:
        for holder in holders:
            ask = Ask(want, holder, hold, self.now + wait, self.owner.command("KEYSTAMP", KEY) * sees)
            options = ["SEEN", ask.seen] if want == "load" else ["PERMITS", MOST["permit"]]
            command = ["SET", KEY, holder, "NX"] if want == "lock" else ["LEASE", KEY, holder, hold * TICK_MS, *options]
            former = next((old for old in self.queue if (old.want, old.holder) == (want, holder)), None)
            self.queue.append(ask)
            self._wake([holder, ask, msgpack.packb([[*command, "WAIT", wait * TICK_MS]])], 0)
            if former is not None and not ask.replies:
                assert former.replies == ["superseded"]
                self.queue = [ask if old is former else old for old in self.queue[:-1]]
            self.agrees()

    @rule(age=st.integers(0, 2), how=st.sampled_from(["fill", "fill", "renew", "leave", "fail", "fail for long"]))
    def use_token(self, age: int, how: str) -> None:
        if age >= len(self.given):
            return
        token, (ask, version) = list(self.given.items())[-1 - age]
        is_held, is_load = token in self.ends, token in self._tokens("load")
        if how == "fill":
            stamp = self.owner.command("FILL", KEY, token, b"v%d" % version)
            assert stamp is None or version == self.source, "a stale value is stored"
            assert (stamp is not None) == is_load
            if is_load:
                self._write(b"v%d" % version)
        elif how == "renew":
            assert self.owner.command("LEASE", KEY, ask.holder, 2 * TICK_MS, "RENEW", token) == (["LOAD", token] if is_held else ["VOID"])
            if is_held:
                self.ends[token] = self.now + 2
        else:
            error = [] if how == "leave" else ["ERROR", "why", 0 if how == "fail" else 60_000]
            assert self.owner.command("LEAVE", KEY, token, *error) == is_held
            self.ends.pop(token, None)
            if error and is_load:
                self.has_failed = how != "fail"
                self._dismiss([ask for ask in self.queue if ask.want == "load"], ["FAILED", b"why"])

    @rule(command=st.sampled_from([("DEL", KEY), ("UNLINK", "other", KEY), ("GETDEL", KEY), ("FLUSHALL",), ("SET", KEY, "vv")]))
    def change_source(self, command: tuple[str, ...]) -> None:
        self.source += 1
        self.invalidate(command)
        self._write(b"vv" if command[0] == "SET" else None)

    def invalidate(self, command: tuple[str, ...]) -> None:
        self.owner.command(*command)

    @rule()
    def expire_value(self) -> None:
        if self.owner.command("PEXPIRE", KEY, 1):
            time.sleep(0.002)
        self.value = None

    @rule()
    def tick(self) -> None:
        self.owner.advance_leases(TICK_MS)
        self.now, self.has_failed = self.now + 1, False
        self.ends = {token: end for token, end in self.ends.items() if end > self.now}

    @rule(holder=HOLDERS, how=st.sampled_from(["leaves", "line ends", "worker dies"]))
    def end(self, holder: int, how: str) -> None:
        if how == "worker dies":
            self.owner = self.regions.attach()
            return self._start()
        if how == "leaves":
            self.owner.command("LEAVE", KEY, 0, "HOLDER", holder)
        else:
            self.owner.end_line(holder)
        self.ends = {token: end for token, end in self.ends.items() if self.given[token][0].holder != holder}
        self._dismiss([ask for ask in self.queue if ask.holder == holder], ["BUSY"])

    @invariant()
    def agrees(self) -> None:
        self.waiters.wake(self._wake)
        for ask in self.queue:
            self._check(ask)
        assert self.owner.command("GET", KEY) == self.value
        assert (self.owner.leases, len(self.waiters.parked)) == (len(self.ends) + self.has_failed, len(self.queue))


class DeafToMissingKeys(Machine):
    def invalidate(self, command: tuple[str, ...]) -> None:
        if command[0] != "DEL" or self.value is not None:
            super().invalidate(command)


def run(machine: type[Machine], examples: int) -> None:
    chosen = settings(
        max_examples=examples, stateful_step_count=40, deadline=None, derandomize=True, database=None,
        phases=[Phase.generate], report_multiple_bugs=False, suppress_health_check=list(HealthCheck),
    )  # fmt: skip
    run_state_machine_as_test(machine, settings=chosen)  # type: ignore[no-untyped-call]


@pytest.mark.slow
@pytest.mark.parametrize("examples", [60, pytest.param(600, marks=pytest.mark.long)])
def test_the_engine_agrees_with_the_model(examples: int) -> None:
    run(Machine, examples)


def test_the_model_notices_an_ignored_deletion_of_a_missing_key() -> None:
    with pytest.raises(AssertionError):
        run(DeafToMissingKeys, 60)
