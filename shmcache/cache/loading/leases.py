"""One caller's load leases: asked for, kept alive, and ended whatever happens (docs/internals/leases.md)."""

import os
import sys
import time
from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Final, Self

from ...errors import NotDurable, NotEnoughReplicas, ReadOnly, ShmcacheError
from ...limits import LEASE_MS_MAX, LEASE_REMOTE_MS, LEASE_RENEW_MS
from ...protocol.clock import real_seconds
from ..background import Command, Renewal
from ..drivers import Driver
from ..outages.outage import UNREACHED
from ..replica_sets.sets import writes_by_line
from .nesting import asking_tasks, current_runner

HIT, LOAD, BUSY, FAILED = "HIT", "LOAD", "BUSY", "FAILED"
"""The server's answers."""
DOWN: Final = "DOWN"
"""No lease is to be had, and nothing can be stored."""
_KEYS_PER_RENEWAL: Final = 1_000
"""So many leases can be renewed in time. More are held longer, and renewed less often."""
_SPARE_FRAMES: Final = 40
"""A caller asks for a lease only if so many frames still fit on its stack."""
_DEEP_FRAMES: Final = 500
"""Fewer frames do not fill a thread's native stack, so a shallow caller does not pay for `_descend`."""


def _descend(frames: int) -> None:
    """It recurses through `map`, so that it meets the end of the native stack as well as the recursion limit."""
    if frames:
        next(map(_descend, [frames - 1]))


def new_holder() -> bytes:
    return os.urandom(12).hex().encode()


_numbers = count(int.from_bytes(os.urandom(12)))
"""With the pid, a cheaper holder for each load. uWSGI forks without Python's handlers."""


class Leases:
    """A context manager: at its end the caller holds no lease and waits in no queue."""

    are_direct = False
    """Whether the workers on this host have granted them."""

    def __init__(self, driver: Driver, load_timeout_ms: int) -> None:
        """Raises RecursionError if the rest of the stack might not suffice to end a lease."""
        # This is None for a frame that does not exist, where `_getframe` would spend a microsecond on an exception.
        if sys._getframemodulename(min(_DEEP_FRAMES, sys.getrecursionlimit() - _SPARE_FRAMES)):
            _descend(_SPARE_FRAMES)
        self._driver, self._state = driver, driver.state
        self._load_timeout_ms = load_timeout_ms
        self._pid, self.began = os.getpid(), time.monotonic()
        self._holder = b"%x.%x" % (next(_numbers), self._pid)
        self._open: set[bytes] = set()
        """Keys at which the server may know this holder."""
        self.tokens: dict[bytes, int] = {}
        self._renewals: list[Renewal] = []

    async def ask(self, seen: Mapping[bytes, int]) -> list[list[Any]]:
        """The answer for each key, of which the caller has seen this stamp."""
        self.are_direct, scale = writes_by_line(self._driver.client, seen), 1 + len(seen) // _KEYS_PER_RENEWAL
        self.tokens = {}
        commands = [self._request(name, stamp, scale) for name, stamp in seen.items()]
        try:
            results = await self._driver.each(commands)
        except ShmcacheError as error:
            results = [error] * len(seen)
        answers = list(map(self._note, seen, results))
        if self.tokens:
            self._renew(commands[0][3], scale)
        return answers

    async def ask_one(self, name: bytes, stamp: int, wait_ms: int = 0) -> list[Any]:
        """As `ask`. The server may wait so long for another caller's load."""
        driver = self._driver
        self.are_direct = writes_by_line(driver.client, (name,))
        command = self._request(name, stamp, 1)
        try:
            if wait_ms:
                wait_ms = min(wait_ms, LEASE_MS_MAX)
                result = await driver.call(*command, "WAIT", wait_ms, wait_ms=wait_ms)
            else:
                result = await (driver.call(*command) if self._state.is_degraded else driver.send(command))
        except ShmcacheError as error:
            result = error
        if (answer := self._note(name, result))[0] == LOAD and command[3] < self._load_timeout_ms:
            self._renew(command[3], 1)
        return answer

    def _request(self, name: bytes, stamp: int, scale: int) -> Command:
        if (outage := self._state.outage).down is None or outage.error_for(name) is None:
            self._open.add(name)
        # A worker notices the end of a process at its line. All other holders have to renew.
        # KEEP: the end of the hold lets the next waiter load, but only a write or deletion voids the token.
        if self.are_direct:
            hold_ms = min(self._load_timeout_ms, LEASE_MS_MAX)
            return "LEASE", name, self._holder, hold_ms, "SEEN", stamp, "NOVALUE", "KEEP", "DETAIL"
        hold_ms = min(self._load_timeout_ms, scale * LEASE_REMOTE_MS)
        return "LEASE", name, self._holder, hold_ms, "SEEN", stamp, "KEEP", "DETAIL"

    def _note(self, name: bytes, result: Any) -> list[Any]:
        answer: list[Any] = [self._refusal(result)] if isinstance(result, ShmcacheError) else result
        if answer[0] == LOAD:
            self.tokens[name] = answer[1]
        elif answer[0] != DOWN:
            self._open.discard(name)
        return answer

    def _renew(self, hold_ms: int, scale: int) -> None:
        if hold_ms < self._load_timeout_ms:
            renew = [
                ("LEASE", name, self._holder, hold_ms, "RENEW", token) for name, token in self.tokens.items()
            ]
            until = real_seconds() + (self._load_timeout_ms - hold_ms) / 1000
            self.repeat(
                Renewal(renew, (hold_ms / 4 if self.are_direct else scale * LEASE_RENEW_MS) / 1000, until)
            )

    def repeat(self, renewal: Renewal) -> None:
        """Send its commands again and again until this context ends."""
        self._renewals.append(renewal)
        self._state.renewals.add(renewal)

    def _refusal(self, error: ShmcacheError) -> str:
        """Raises the error if the caller is not to load by itself."""
        if isinstance(error, UNREACHED):
            self._state.tolerate(error)
            return DOWN
        if isinstance(error, ReadOnly | NotEnoughReplicas | NotDurable):
            self._state.warn("the server refuses writes; loaded values are not stored", error)
            return DOWN
        raise error

    def leave(self, name: bytes, text: str, lasts_ms: int = 0, detail: bytes = b"") -> Command:
        """The command that ends a lease, and gives this text to all who wait."""
        options = ("DETAIL", detail) if detail else ()
        return ("LEAVE", name, self.tokens[name], "ERROR", text, lasts_ms, *options)

    async def end(self, commands: Sequence[Command]) -> list[Any]:
        """Send a FILL, LEAVE or DEL for each lease. Returns the result or the error of each."""
        try:
            results = await self._driver.each(commands)
        except ShmcacheError as error:
            results = [error] * len(commands)
        for at, command in enumerate(commands):
            if not isinstance(results[at], ShmcacheError):
                self._open.discard(command[1])
        return results

    async def fill(self, name: bytes, arguments: Command) -> Any:
        """As `end`, for one FILL."""
        driver, command = self._driver, ("FILL", name, self.tokens[name], *arguments)
        try:
            result = await (driver.call(*command) if self._state.is_degraded else driver.send(command))
        except ShmcacheError as error:
            return error
        self._open.discard(name)
        return result

    def __enter__(self) -> Self:
        if self._driver._suspends:
            thread, task = current_runner()
            asking_tasks[self._holder] = thread, id(task)
        return self

    def __exit__(self, *_: object) -> None:
        asking_tasks.pop(self._holder, None)
        for renewal in self._renewals:
            self._state.renewals.remove(renewal)
        if self._open and os.getpid() == self._pid:
            self._state.renewals.withdraw([("LEAVE", name, 0, "HOLDER", self._holder) for name in self._open])
            self._open.clear()
