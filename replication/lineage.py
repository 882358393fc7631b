"""Whom an instance follows, up to the primary: so that no circle arises, in which nobody takes writes.

Who is told to follow another asks it first. The question is passed up from upstream to upstream, and each adds its own id to the answer. An instance counts as
following from the moment that it was told to, before it asks: so of two that are told to follow each other at the same time at least one hears of it.
"""

from collections.abc import Callable, Sequence
from typing import Any

from shmcache.errors import ConfigError, ResponseError
from shmcache.limits import CHAIN_MAX, LINEAGE_MS_MAX

from .fencing import Ask


class Lineage:
    """One instance's part in it."""

    def __init__(self, own_id: str, upstream: Callable[[], str], ask: Ask) -> None:
        """`upstream`: the address of whom this instance follows; empty: nobody."""
        self._own_id, self._upstream, self._ask = own_id, upstream, ask
        self.intended = ""
        """Whom it has been told to follow, while that is being looked into."""

    def answer(self, path: Sequence[str], patience_ms: int, reply: Callable[[Any], None]) -> None:
        """The ids from here up. `path`: of those who pass the question on."""
        upstream = self.intended or self._upstream()
        if not upstream or self._own_id in path or len(path) >= CHAIN_MAX:
            return reply({"ids": [self._own_id]})

        def take(result: Any) -> None:
            reply({"ids": [self._own_id, *_ids(result)]})

        # Each has less time than the one who asks it.
        self._ask(upstream, "lineage", {"path": [*path, self._own_id], "patience_ms": patience_ms * 3 // 4}, take)

    def question(self) -> dict[str, Any]:
        """The arguments of the call `lineage` to somebody who may be followed."""
        return {"path": [self._own_id], "patience_ms": LINEAGE_MS_MAX * 3 // 4}

    def objection(self, address: str, answer: Any) -> str:
        """Why `address`, which answered that, must not be followed; empty if nothing is known against it."""
        ids = _ids(answer)
        if self._own_id not in ids:
            return ""
        return f"{address} is this instance's own address" if ids[0] == self._own_id else f"{address} is a replica of this instance; use switchover"

    def look_into(self, address: str, take: Callable[[Exception | None], None]) -> None:
        """Whether this instance can follow `address`: `take` hears of the error if it cannot. One that does not answer may be followed. Raises ConfigError."""
        if self.intended:
            raise ConfigError(f"this instance is already becoming a replica of {self.intended}")

        def answered(result: Any) -> None:
            self.intended = ""
            if isinstance(result, ConfigError):
                return take(result)
            reason = self.objection(address, result)
            take(ResponseError("ERR", reason) if reason else None)

        self.intended = address
        self._ask(address, "lineage", self.question(), answered)


def _ids(answer: Any) -> list[str]:
    """Of an answer; none if it was not reached, or knows no such question."""
    return list(map(str, answer.get("ids", []))) if isinstance(answer, dict) else []
