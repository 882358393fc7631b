"""The calls that a link makes before it follows its upstream. Times are monotonic seconds.

replication   to the upstream's router: where is the relay?
hello         to the relay: which instance is it, and which positions do its logs still hold?
backlog       to a promoted sibling that was ahead: the missing records. Then `hello` is repeated
lineage       to a replica: does it follow this instance?
"""

import time
from collections.abc import Callable
from typing import Any

from shmcache.errors import ResponseError
from shmcache.limits import BACKLOG_ATTEMPTS_MAX, FETCH_RETRY_MS, LINK_SILENCE_MS_MAX
from shmcache.protocol.shm.replication import Identity

from ..greeting import Refusal, Welcome, check, followed_directly, on_wire, positions_to_follow, reachable
from ..lineage import Lineage
from ..siblings import CatchUp
from ..wires import Wires
from .patience import Questions


class Circle(Refusal):
    """The upstream follows this instance."""


class Handshake:
    """Of one link, for all its connections. `Link` describes the arguments."""

    def __init__(
        self,
        address: str,
        wires: Wires,
        questions: Questions,
        identity: Callable[[], Identity],
        before_hello: Callable[[], None],
        hello: dict[str, Any],
        own_heads: Callable[[], dict[int, int]],
        *,
        lineage: Lineage | None,
        merge: bool,
        objection: Callable[[Welcome, bool], str],
        has_backlog: bool,
    ) -> None:
        self._address, self._wires, self._questions = address, wires, questions
        self._identity, self._before_hello, self._hello = identity, before_hello, hello
        self._own_heads, self._lineage, self._merge, self._objection = own_heads, lineage, merge, objection
        self.welcome: Welcome | None = None
        """The latest reply to `hello` that was acceptable."""
        self._relay = ""
        """The relay's endpoint, once the router has named it."""
        self._asked_at = 0.0
        self._timeout_s = FETCH_RETRY_MS / 1000
        """For one call. It doubles after each call that times out."""
        self._catch_up: CatchUp | None = None
        self._catch_ups_left = BACKLOG_ATTEMPTS_MAX if has_backlog else 0
        self._refusal = ""
        """Why the upstream is refused even if `lineage` finds no circle."""

    def start(self, now: float) -> None:
        self._asked_at, self._relay = now, ""
        self._questions.forget()
        self._questions.asked(self._wires.ask_router("replication", {}), "replication", now)

    def cancel(self) -> None:
        self._catch_up = None

    def excuse(self, seconds: float, now: float) -> None:
        """This process did not run for so long."""
        self._asked_at = self._asked_at and min(now, self._asked_at + seconds)

    def tick(self, now: float) -> str:
        """Returns the error if a call has timed out."""
        if not self._asked_at:
            self.start(now)
        elif now - self._asked_at > self._timeout_s:
            self._timeout_s = min(2 * self._timeout_s, LINK_SILENCE_MS_MAX / 1000)
            advice = "open that port, or choose one with --relay-listen on that instance"
            where = f" at its relay address {self._relay}: {advice}" if self._relay else ""
            return f"{self._address} does not answer{where}"
        return ""

    def resolved(self, result: dict[str, str]) -> None:
        """Take the router's reply."""
        self._relay = reachable(result["relay"], self._address)
        self._wires.open(self._relay, reachable(result["log"], self._address))
        self.greet()

    def greet(self) -> None:
        self._before_hello()
        own = self._identity()
        fields = {"replica": own.replica_id, "history": own.history, "epoch": own.epoch, "merge": self._merge}
        if not self._merge and (followed := followed_directly(own)) is not None:
            fields["followed"] = on_wire(followed)
        self._ask("hello", self._hello | fields)

    def answer(self, call: str, result: Any) -> Welcome | CatchUp | None:
        """Take the relay's reply. Raises Refusal.

        Returns the Welcome when the link may follow, or a complete CatchUp: apply it, then call `greet`.
        """
        if call == "hello":
            return self._greeted(result)
        return self._take_backlog(result) if call == "backlog" else self._traced(result)

    def _ask(self, call: str, arguments: dict[str, Any]) -> None:
        self._asked_at = time.monotonic()
        self._questions.asked(self._wires.ask(call, arguments), call, self._asked_at)

    def _greeted(self, result: Any) -> Welcome | CatchUp | None:
        if isinstance(result, Exception):
            if not isinstance(result, ResponseError) or result.code != "FENCED" or self._lineage is None:
                raise Refusal(str(result))
            # Its epoch may be older because it has just begun to follow this instance.
            self._refusal = str(result)
            self._ask("lineage", self._lineage.question())
            return None
        welcome, own = Welcome.read(result), self._identity()
        check(welcome, own, merge=self._merge)
        is_full_sync = len(positions_to_follow(welcome, own, self._own_heads())) < welcome.shards
        self._catch_up = CatchUp.plan(welcome, own) if is_full_sync and self._catch_ups_left > 0 else None
        if reason := self._objection(welcome, is_full_sync and self._catch_up is None):
            raise Refusal(reason)
        if self._catch_up is not None:
            self._catch_ups_left -= 1
            return self._ask_backlog(self._catch_up)
        self.welcome, self._refusal = welcome, ""
        if welcome.role != "replica" or self._merge or self._lineage is None:
            return self._accept()
        self._ask("lineage", self._lineage.question())
        return None

    def _ask_backlog(self, catch_up: CatchUp) -> CatchUp | None:
        if (arguments := catch_up.question()) is not None:
            self._ask("backlog", arguments)
            return None
        self._catch_up = None
        return catch_up

    def _take_backlog(self, result: Any) -> CatchUp | None:
        assert self._catch_up is not None
        if isinstance(result, Exception):
            self._catch_ups_left = 0
            self.greet()
            return None
        self._catch_up.take(result)
        return self._ask_backlog(self._catch_up)

    def _traced(self, result: Any) -> Welcome:
        """An older release does not know `lineage`. Its error is no objection."""
        assert self._lineage is not None
        if reason := self._lineage.objection(self._address, result):
            raise Circle(reason)
        if self._refusal:
            raise Refusal(self._refusal)
        return self._accept()

    def _accept(self) -> Welcome:
        assert self.welcome is not None
        self._timeout_s = FETCH_RETRY_MS / 1000
        return self.welcome
