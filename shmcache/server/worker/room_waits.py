"""Writes that wait for room, and the later requests of their senders.

The room is in memory (docs/internals/memory-limit.md) or in a write log (docs/internals/log-and-files.md).
"""

import secrets
import time
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final

from ... import _engine
from ...limits import (
    BORROW_FREE_PAUSE_S,
    BORROW_FREE_S_MAX,
    BORROW_PAUSE_MS_PER_SHARD,
    PACING_POLL_MS,
    PACING_REPLY_S,
    ROOM_ATTEMPTS_MAX,
    ROOM_SLICE_US,
    ROOM_SPARED_KEYS_MAX,
    ROOM_WAIT_BYTES_MAX,
    ROOM_WAIT_MESSAGES_MAX,
    ROOM_WAIT_S_MAX,
)
from ...protocol.wire import frames
from .borrowing import Borrower
from .listener import Doors, Message
from .peers import PeerCalls

_PEERS: Final = bytes([_engine.PEERS_VERSION])
_DEADLINE_SHARE: Final = 0.9
"""A write waits for this part of the time to its deadline. Slices may take the first half of that."""


@dataclass(frozen=True, slots=True)
class Handlers:
    answer: Callable[[Message], None]
    resume: Callable[[Message, _engine.Suspended, bool, bool], bool]
    """Gets the flags of `Lines.resume`. False if the job is suspended again; else it has answered."""
    abandon: Callable[[Message, _engine.Suspended, str], None]
    """Refuses what has not run yet with UNAVAILABLE and this text."""
    refuse: Callable[[Message, str], None]
    """The same for a request that has not begun."""


@dataclass(slots=True)
class _Attempt:
    """What is done for a unit before it runs again. Times are monotonic seconds."""

    blocked_until: float = 0.0
    answers_missing: int = 0
    may_evict: bool = True
    may_borrow: bool = True
    obstacle: tuple[int | None, str | None] | None = None
    """As in `Suspended`."""


@dataclass(slots=True)
class _Wait:
    message: Message
    """Its payload is only the options, or empty if the engine knows them."""
    job: _engine.Suspended
    held_bytes: int
    behind: deque[Message] = field(default_factory=deque)
    position: int = -1
    """Of the unit that the following fields describe."""
    slices_until: float = 0.0
    until: float = 0.0
    attempts: int = 0
    attempt: _Attempt = field(default_factory=_Attempt)
    token: int = field(default_factory=lambda: secrets.randbits(63))
    sparing: set[int] = field(default_factory=set)
    """The other shards that were asked to spare its keys."""

    @property
    def evicts(self) -> bool:
        needed_bytes, wanted_bytes = self.job.limits
        return wanted_bytes > 0 and needed_bytes == 0


def _sender(message: Message) -> Any:
    if type(message[0]) is int:
        return _engine.sender_of(message[0], frames.request_id_of(message[-2]))
    return tuple(message[:-2])


def _cause(shard: int | None, tailer: str | None) -> str:
    if tailer is None:
        return "another command keeps the shards of this one"
    cause = "the relay to the replicas" if tailer == "relay" else "the disk"
    return f"{cause} does not keep up with the writes to shard {shard}"


class RoomWaits:
    def __init__(
        self,
        owner: _engine.Owner,
        shard: int,
        shards: int,
        doors: Doors,
        borrower: Borrower,
        peers: PeerCalls,
        handlers: Handlers,
    ) -> None:
        self._owner, self._doors, self._borrower, self._peers, self._handlers = (
            owner,
            doors,
            borrower,
            peers,
            handlers,
        )
        self._shard, self._pause_ms = shard, BORROW_PAUSE_MS_PER_SHARD * shards
        self.waits: dict[Hashable, _Wait] = {}
        """By sender, in order of arrival."""
        self._messages = self._bytes = 0
        self._asks_for_free_at = 0.0
        self.is_paced = False
        """Whether a write waits for a tailer, or for shards that another worker has claimed."""
        self.paced_s = self._polled_at = 0.0
        _engine.allow_suspension(owner, borrower.can_borrow)

    @property
    def is_due(self) -> bool:
        """Whether `step` has work at once."""
        return any(wait.attempt.blocked_until == 0 for wait in self.waits.values())

    def takes(self, message: Message) -> bool:
        """Keep a message that the engine has suspended, or whose sender has a waiting write."""
        if (
            self.waits
            and len(message) >= 3
            and message[-2][:1] != _PEERS
            and (wait := self.waits.get(_sender(message)))
        ):
            wait.behind.append(message)
            self._hold(wait, len(message[-1]))
        elif type(job := message[-1]) is _engine.Suspended:
            self.add([*message[:-1], b""], job)
        else:
            return False
        return True

    def add(self, message: Message, job: _engine.Suspended, ticket: int = 0) -> None:
        """`ticket`: of a woken lock waiter. It waits alone, because its sender has moved on."""
        sender = ticket or _sender(message)
        wait = self.waits[sender] = _Wait(message, job, 0)
        self._hold(wait, len(job))
        self._set_waiting(sender, True)
        self._begin_attempt(wait)

    def _set_waiting(self, sender: Any, is_waiting: bool) -> None:
        if type(sender) is tuple and type(sender[0]) is int:
            self._doors.lines.set_waiting(sender, is_waiting)

    def _hold(self, wait: _Wait, size: int) -> None:
        wait.held_bytes += size
        self._messages, self._bytes = self._messages + 1, self._bytes + size

    def _begin_attempt(self, wait: _Wait) -> None:
        job, now = wait.job, time.monotonic()
        if wait.position != job.position:
            self._release_keys(wait)
            deadline_us = frames.to_host_clock(frames.unpack_header(wait.message[-2])).deadline_us
            wait_s = (
                min(ROOM_WAIT_S_MAX, (deadline_us / 1e6 - now) * _DEADLINE_SHARE)
                if deadline_us
                else ROOM_WAIT_S_MAX
            )
            wait.position, wait.attempts, wait.slices_until, wait.until = (
                job.position,
                0,
                now + wait_s / 2,
                now + wait_s,
            )
        attempt = wait.attempt = _Attempt(obstacle=job.obstacle)
        if attempt.obstacle:
            attempt.blocked_until = inf
            if not self.is_paced:
                self.is_paced, self._polled_at = True, now
            return
        wait.attempts += 1
        needed_bytes, wanted_bytes = job.limits
        answered = partial(self._answered, attempt, job.is_large)
        keys, duration_ms = job.keys, max(0, int((wait.until - now) * 1000))
        _engine.spare_keys(self._owner, wait.token, keys.pop(self._shard, []), duration_ms)
        # Without a known shortage, it has waited behind another write, or its script's key is undeclared.
        if wait.attempts > (ROOM_ATTEMPTS_MAX if wanted_bytes or job.shards else 1):
            attempt.may_evict = False
            answered("" if wait.evicts else f"{wait.attempts - 1} attempts did not make room")
        elif job.shards or needed_bytes:
            attempt.blocked_until = wait.until
            self._spare(wait, keys, duration_ms, partial(self._borrow, wait, attempt, answered))
        elif wait.evicts and self._borrower.can_borrow and now >= self._asks_for_free_at:
            attempt.blocked_until = min(wait.slices_until, now + BORROW_FREE_S_MAX)
            self._borrower.borrow(0, wanted_bytes, partial(self._offered, attempt, wanted_bytes))

    def _spare(
        self, wait: _Wait, keys: dict[int, list[bytes]], duration_ms: int, then: Callable[[], None]
    ) -> None:
        """Other shards evict for a write that borrows. First each learns which keys the write needs."""
        missing = set(keys)
        wait.sparing |= missing

        def answered(shard: int, _result: Any) -> None:
            missing.remove(shard)
            if not missing:
                then()

        if not keys:
            then()
        for shard, own in keys.items():
            arguments = {"token": wait.token, "keys": own[:ROOM_SPARED_KEYS_MAX], "duration_ms": duration_ms}
            self._peers.ask(shard, "spare", arguments, partial(answered, shard))

    def _release_keys(self, wait: _Wait) -> None:
        _engine.spare_keys(self._owner, wait.token, [], 0)
        while wait.sparing:
            arguments = {"token": wait.token, "keys": [], "duration_ms": 0}
            self._peers.ask(wait.sparing.pop(), "spare", arguments, lambda _result: None)

    def _borrow(self, wait: _Wait, attempt: _Attempt, answered: Callable[[str], None]) -> None:
        if not attempt.blocked_until:
            # The write has stopped waiting meanwhile.
            return
        shards = wait.job.shards
        attempt.answers_missing = len(shards)
        for shard in shards:
            self._peers.ask(
                shard,
                "borrow",
                {},
                lambda refusal: answered("a worker does not answer" if refusal is None else refusal),
            )
        if not shards:
            self._borrower.borrow(*wait.job.limits, answered)

    def _answered(self, attempt: _Attempt, is_large: bool, refusal: str) -> None:
        attempt.answers_missing -= 1
        if refusal:
            attempt.may_borrow = False
            # The refusal of a large write says nothing about small ones.
            _engine.note_failed_borrow(self._owner, refusal, 0 if is_large else self._pause_ms)
        if refusal or attempt.answers_missing <= 0:
            attempt.blocked_until = 0

    def _offered(self, attempt: _Attempt, wanted_bytes: int, _refusal: str) -> None:
        attempt.blocked_until = 0
        if self._owner.memory[1] < wanted_bytes:
            self._asks_for_free_at = time.monotonic() + BORROW_FREE_PAUSE_S

    def step(self) -> None:
        """Evict one slice for the oldest write that needs it, and run the writes that need wait no longer."""
        if self._messages > ROOM_WAIT_MESSAGES_MAX or self._bytes > ROOM_WAIT_BYTES_MAX:
            return self.end_all(
                f"too many requests wait for {'the write log' if self.is_paced else 'memory'}"
            )
        now, has_evicted = time.monotonic(), False
        if self.is_paced and now >= self._polled_at + PACING_POLL_MS / 1000:
            self._poll_obstacles(now)
        for sender, wait in list(self.waits.items()):
            attempt = wait.attempt
            if now < attempt.blocked_until or self.waits.get(sender) is not wait:
                continue
            attempt.blocked_until = 0
            attempt.may_evict &= now < wait.slices_until
            attempt.may_borrow &= now < wait.until
            if wait.evicts and attempt.may_evict:
                has_room = None if has_evicted else wait.job.evict(self._owner, ROOM_SLICE_US)
                has_evicted = True
                if has_room is None:
                    continue
                attempt.may_evict = has_room
            if self._handlers.resume(wait.message, wait.job, attempt.may_evict, attempt.may_borrow):
                self._release(sender)
            else:
                self._begin_attempt(wait)

    def _poll_obstacles(self, now: float) -> None:
        """Resume the paced writes in order. Once one waits again, the others with its obstacle wait too."""
        if any((one := wait.attempt.obstacle) and one[1] for wait in self.waits.values()):
            self.paced_s += now - self._polled_at
        self._polled_at, met = now, set()
        for sender, wait in list(self.waits.items()):
            obstacle = wait.attempt.obstacle
            if obstacle is None or self.waits.get(sender) is not wait:
                continue
            if obstacle not in met:
                if self._handlers.resume(wait.message, wait.job, True, True):
                    self._release(sender)
                    continue
                self._begin_attempt(wait)
                met.add(obstacle := wait.attempt.obstacle)
            if obstacle and now >= wait.until - PACING_REPLY_S:
                self._refuse(sender, _cause(*obstacle))
        self.is_paced = any(wait.attempt.obstacle for wait in self.waits.values())

    def end_all(self, reason: str) -> None:
        """Let each write evict for itself. One that has to wait is refused, with all that follows it."""
        while self.waits:
            sender, wait = next(iter(self.waits.items()))
            if self._handlers.resume(wait.message, wait.job, False, True):
                self._release(sender)
            elif not wait.evicts:
                self._refuse(sender, reason)
        self.is_paced = False

    def _refuse(self, sender: Any, reason: str) -> None:
        wait, text = self.waits[sender], f"{reason}; not executed"
        self._handlers.abandon(wait.message, wait.job, text)
        for message in self._remove(sender).behind:
            self._handlers.refuse(message, text)

    def _remove(self, sender: Any) -> _Wait:
        wait = self.waits.pop(sender)
        wait.attempt.blocked_until = 0
        self._release_keys(wait)
        self._messages, self._bytes = self._messages - 1 - len(wait.behind), self._bytes - wait.held_bytes
        self._set_waiting(sender, False)
        return wait

    def _release(self, sender: Any) -> None:
        for message in self._remove(sender).behind:
            if not self.takes(message):
                self._handlers.answer(message)
