"""A cache's own threads. They are daemons, start when there is work, and end soon after it."""

import atexit
import contextlib
import math
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice, repeat
from typing import Any, Final

from ..errors import ShmcacheError, Unavailable
from ..limits import RENEWAL_IDLE_S, RENEWAL_RETRY_S
from ..protocol import forks
from ..protocol.clock import real_seconds
from ..protocol.connections.plain_sockets import is_monkey_patched
from ..protocol.interrupts import Block
from ..protocol.threads import Latch, exclusive, start_sole

Command = tuple[Any, ...]
Running = dict[Any, threading.Thread]
"""The threads that `start_thread` has started, by key."""
_THREAD_END_S: Final = 1.0
"""The longest wait for a thread that was told to end."""
_WITHDRAWAL_DELAYS_S: Final = (0, 0.1, 1.0)


def run[Result](coroutine: Coroutine[Any, Any, Result]) -> Result:
    """The result of a coroutine that never suspends, such as one that uses a `ThreadDriver`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except RuntimeError as error:
        # Python turns a load's StopIteration into this error (PEP 479).
        if isinstance(error.__cause__, StopIteration) and error.args == ("coroutine raised StopIteration",):
            raise error.__cause__ from None
        raise
    raise AssertionError("a coroutine was suspended without an event loop")


def start_thread(work: Callable[[], None], name: str, running: Running, key: object = None) -> bool:
    """As `start_sole`. Also False if the process is to be forked by uWSGI."""
    if key in running:
        return True
    return not forks.is_before_fork() and start_sole(threading.Thread(target=work, name=f"shmcache {name}", daemon=True), running, key)


class Pool:
    """Runs jobs in a few threads. The standard library's pool would keep a program from ending while a load hangs."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._threads_max, self._name = threads_max, name
        self._jobs: deque[Callable[[], None]] = deque()
        self._running: Running = {}
        self._lock = threading.RLock()

    @exclusive
    def submit(self, job: Callable[[], None]) -> None:
        self._jobs.append(job)
        if len(self._running) < self._threads_max:
            key = object()
            start_thread(partial(self._work, key), self._name, self._running, key)

    @exclusive
    def _take(self, key: object) -> Callable[[], None] | None:
        if self._jobs:
            return self._jobs.popleft()
        del self._running[key]
        return None

    def _work(self, key: object) -> None:
        while job := self._take(key):
            # Jobs report their own errors; `sys.exit` in one of them must not cost the thread.
            with contextlib.suppress(BaseException):
                job()


@dataclass(eq=False, repr=False, slots=True)
class Renewal:
    """Commands that keep leases or a lock alive."""

    commands: Sequence[Command]
    every_s: float
    until: float = math.inf
    """By `real_seconds`, as is `due_at`."""
    due_at: float = 0.0
    block: Block | None = None
    """Of a hold that ends with a `with` statement. The garbage collector would skip its callback if only the hold kept it."""

    def due_commands(self) -> Sequence[Command]:
        return self.commands

    def note(self, results: Sequence[Any]) -> bool:
        """Take the result or the error of each command. True: they are to be repeated soon."""
        return False


@dataclass(eq=False, slots=True)
class _Renewer:
    """The state of a renewal thread. One that is told to end is replaced, so it cannot disturb its successor."""

    running: Running = field(default_factory=dict)
    alarm: Latch = field(default_factory=Latch)
    wakes_at: float = 0.0
    """A renewal that is due earlier has to set the alarm. 0 while the thread is going to look anyway."""
    asked_at: float = 0.0
    """When the latest renewal that has set the alarm is due."""
    is_sending: bool = False


class Renewals:
    """One thread sends them all, for asyncio too: a busy event loop loses no lock.

    Callers share no lock with the thread, so nothing that happens to a caller can stop it. A caller changes `_due` and then
    looks at the thread's state. The thread changes its state and then looks at `_due`. So one of them sees the other.

    Starting or waking the thread costs more than a lock does. It therefore stays for RENEWAL_IDLE_S after the last renewal,
    and never sleeps longer than that. A fork ends an idle thread, because `os.fork` warns about threads.
    """

    def __init__(self, send: Callable[[Sequence[Command]], Sequence[Any]]) -> None:
        self._send = send
        self._due: dict[Renewal, None] = {}
        self._renewer = _Renewer()
        self._ended: int | None = None
        """The kernel's id of the last thread that has ended."""
        self._may_stay, self._stays_until = True, 0.0
        _all_renewals.add(weakref.ref(self, _all_renewals.discard))

    def add(self, renewal: Renewal, *, is_due: bool = False) -> None:
        renewal.due_at = due_at = real_seconds() + (0 if is_due else renewal.every_s)
        self._due[renewal] = None
        self._wake_by(due_at)

    def _wake_by(self, due_at: float) -> None:
        renewer = self._renewer
        if not renewer.running:
            # A greenlet stops for good with the thread that runs it.
            self._may_stay = (not is_monkey_patched() or threading.get_native_id() == os.getpid()) and not forks.is_before_fork()
            start_sole(threading.Thread(target=self._work, args=[renewer], name="shmcache renewals", daemon=True), renewer.running)
        elif due_at < renewer.wakes_at:
            renewer.asked_at = due_at
            renewer.alarm.set()

    def withdraw(self, commands: Sequence[Command]) -> None:
        """For a caller that was interrupted. They are repeated, since they may overtake the caller's own request."""
        for delay_s in () if forks.is_before_fork() else _WITHDRAWAL_DELAYS_S:
            self.add(Renewal(commands, delay_s, 0))

    def remove(self, renewal: Renewal) -> None:
        self._stays_until = real_seconds() + RENEWAL_IDLE_S
        self._due.pop(renewal, None)
        if not self._may_stay:
            self.end_idle_thread()

    def end_idle_thread(self, *, waits: bool = True) -> None:
        """End the thread if nothing is to be renewed. Waits for its end unless it is sending, which may take a timeout."""
        renewer, self._stays_until = self._renewer, 0.0
        if self._due or (thread := renewer.running.get(None)) is None:
            return
        self._renewer = _Renewer()
        renewer.alarm.set()
        if self._due:
            self._wake_by(0)
        if not renewer.is_sending and thread.is_alive():
            self._ended = thread.native_id
            if waits and thread is not threading.current_thread():
                thread.join(_THREAD_END_S)

    def before_fork(self) -> None:
        """Python counts the kernel's threads, and a joined thread stays there for a moment."""
        self.end_idle_thread()
        ended, self._ended, until = self._ended, None, real_seconds() + _THREAD_END_S
        # A greenlet has the id of the thread that runs it.
        if ended in (None, os.getpid(), threading.get_native_id()):
            return
        while os.path.exists(f"/proc/self/task/{ended}") and real_seconds() < until:
            time.sleep(0.0001)

    def _work(self, renewer: _Renewer) -> None:
        while renewals := self._next(renewer):
            parts = [renewal.due_commands() for renewal in renewals]
            commands = list(chain.from_iterable(parts))
            try:
                results = iter(self._send(commands))
            except (ShmcacheError, OSError) as error:
                # A holder learns at its end that its lease or lock was lost.
                results = repeat(Unavailable(str(error)))
            failed = []
            for renewal, part in zip(renewals, parts, strict=True):
                if renewal.note(list(islice(results, len(part)))):
                    failed.append(renewal)
            if failed:
                renewer.alarm = Latch()
                renewer.alarm.wait(RENEWAL_RETRY_S)
            for renewal in failed:
                renewal.due_at = 0.0
        self._ended = threading.get_native_id()
        renewer.running.clear()
        if self._due:
            self._wake_by(0)

    def _next(self, renewer: _Renewer) -> list[Renewal]:
        """Wait for renewals that are due; none when the thread is to end."""
        renewer.is_sending = False
        while True:
            renewer.alarm, renewer.wakes_at = Latch(), math.inf
            now, renewals = real_seconds(), self._due.copy()
            if self._renewer is not renewer or (not renewals and now >= self._stays_until):
                return []
            # Those that are nearly due go along, so that many holders cost few messages.
            if found := [one for one in renewals if one.due_at <= now + one.every_s / 4]:
                renewer.is_sending, renewer.wakes_at = True, 0.0
                for renewal in found:
                    renewal.due_at = now + renewal.every_s
                    if now >= renewal.until:
                        self._due.pop(renewal, None)
                return found
            wakes_at = min([now + RENEWAL_IDLE_S, *(one.due_at for one in renewals)]) if renewals else self._stays_until
            # The time that `add` has asked for stands even if its renewal is gone, so that the next ones need no wake-up.
            renewer.wakes_at = min(wakes_at, renewer.asked_at) if renewer.asked_at > now else wakes_at
            del renewals
            renewer.alarm.wait(renewer.wakes_at - now)


_all_renewals: "set[weakref.ref[Renewals]]" = set()


def _end_idle_threads() -> None:
    for reference in list(_all_renewals):
        if (renewals := reference()) is not None:
            renewals.before_fork()


atexit.register(_end_idle_threads)
os.register_at_fork(before=_end_idle_threads)
forks.after_fork(_all_renewals.clear)
