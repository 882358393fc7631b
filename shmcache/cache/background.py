"""A cache's own threads. They are daemons, start when there is work, and end when there is none."""

import contextlib
import math
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain, islice, repeat
from typing import Any, Final

from .._engine import is_interrupt
from ..errors import ShmcacheError, Unavailable
from ..limits import RENEWAL_BURST_COUNT, RENEWAL_BURST_GAP_S, RENEWAL_RETRY_S
from ..protocol.clock import real_seconds

Command = tuple[Any, ...]
_THREAD_END_S: Final = 1.0
"""The longest wait for a thread that was told to end."""
_WITHDRAWAL_DELAYS_S: Final = (0, 0.1, 1.0)


def start_thread(work: Callable[[], None], name: str) -> bool:
    """False if the process has no more threads, or is ending."""
    try:
        threading.Thread(target=work, name=f"shmcache {name}", daemon=True).start()
    except RuntimeError:
        return False
    return True


class Pool:
    """Runs jobs in a few threads. The standard library's pool would keep a program from ending while a load hangs."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._free, self._name = threads_max, name
        self._jobs: deque[Callable[[], None]] = deque()
        self._lock = threading.RLock()

    def submit(self, job: Callable[[], None]) -> None:
        with self._lock:
            self._jobs.append(job)
            if self._free and start_thread(self._work, self._name):
                self._free -= 1

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._jobs:
                    self._free += 1
                    return
                job = self._jobs.popleft()
            # Jobs report their own errors; `sys.exit` in one of them must not cost the thread.
            with contextlib.suppress(BaseException):
                job()


@dataclass(eq=False, slots=True)
class Renewal:
    """Commands that keep leases or a lock alive."""

    commands: Sequence[Command]
    every_s: float
    until: float = math.inf
    """By `real_seconds`."""

    def due_commands(self) -> Sequence[Command]:
        return self.commands

    def note(self, results: Sequence[Any]) -> bool:
        """Take the result or the error of each command. True: they are to be repeated soon."""
        return False


class Renewals:
    """One thread sends them all, for asyncio too: a busy event loop loses no lock.

    The thread ends with the last renewal, because `os.fork` warns about threads since Python 3.12. Starting it costs more than
    a lock does, so during a burst it waits RENEWAL_BURST_GAP_S for the next renewal, or until the process forks.
    """

    def __init__(self, send: Callable[[Sequence[Command]], Sequence[Any]]) -> None:
        self._send = send
        self._due: dict[Renewal, float] = {}
        # Entered directly: a signal can interrupt `Condition.__enter__` after it has taken the lock.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._thread: threading.Thread | None = None
        self._ended: int | None = None
        """The kernel's id of the last thread that has ended."""
        self._wakes_at = 0.0
        self._is_sending = False
        self._burst, self._idle_since = 0, -math.inf
        _all_renewals.add(weakref.ref(self, _all_renewals.discard))

    def add(self, renewal: Renewal, *, is_due: bool = False) -> None:
        with self._lock:
            now = real_seconds()
            if not self._due:
                self._burst = self._burst + 1 if now - self._idle_since < RENEWAL_BURST_GAP_S else 0
            due = self._due[renewal] = now if is_due else now + renewal.every_s
            if self._thread is None:
                self._start()
            elif due < self._wakes_at:
                self._changed.notify_all()

    def _start(self) -> None:
        thread: threading.Thread = threading.Thread(target=lambda: self._work(thread), name="shmcache renewals", daemon=True)
        self._thread, self._wakes_at, self._is_sending = thread, 0.0, False
        try:
            thread.start()
        except BaseException as error:
            self._thread = None
            # RuntimeError: the process has no more threads, or is ending.
            if not isinstance(error, RuntimeError) or is_interrupt(error):
                raise

    def withdraw(self, commands: Sequence[Command]) -> None:
        """For a caller that was interrupted. They are repeated, since they may overtake the caller's own request."""
        for delay_s in _WITHDRAWAL_DELAYS_S:
            self.add(Renewal(commands, delay_s, 0))

    def remove(self, renewal: Renewal) -> None:
        with self._lock:
            self._due.pop(renewal, None)
            if self._due:
                return
            self._idle_since = real_seconds()
            if self._burst >= RENEWAL_BURST_COUNT:
                if self._wakes_at > self._idle_since + RENEWAL_BURST_GAP_S:
                    self._changed.notify_all()
                return
        self.end_idle_thread()

    def end_idle_thread(self) -> None:
        """End the thread if nothing is to be renewed. Waits for its end unless it is sending, which may take a timeout."""
        with self._lock:
            thread, is_sending = self._thread, self._is_sending
            if self._due or thread is None:
                return
            self._changed.notify_all()
            self._thread = None
            self._ended = None if is_sending else thread.native_id
        if not is_sending and thread is not threading.current_thread():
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

    def _work(self, thread: threading.Thread) -> None:
        while renewals := self._next(thread):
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
                self._retry(failed)

    def _retry(self, renewals: Sequence[Renewal]) -> None:
        with self._lock:
            self._changed.wait(RENEWAL_RETRY_S)
            self._due |= {renewal: 0.0 for renewal in renewals if renewal in self._due}

    def _next(self, thread: threading.Thread) -> list[Renewal]:
        """Wait for renewals that are due; none when the thread is to end."""
        found: list[Renewal] = []
        with self._lock:
            while self._thread is thread:
                now = real_seconds()
                # Those that are nearly due go along, so that many holders cost few messages.
                for renewal in [one for one, due in self._due.items() if due <= now + one.every_s / 4]:
                    found.append(renewal)
                    self._due[renewal] = now + renewal.every_s
                    if now >= renewal.until:
                        del self._due[renewal]
                self._is_sending = bool(found)
                if found:
                    break
                idle_until = self._idle_since + RENEWAL_BURST_GAP_S
                if not self._due and now >= idle_until:
                    self._thread, self._ended = None, threading.get_native_id()
                    break
                # During a burst it polls, so that `remove` need not wake it each time.
                is_burst = now < idle_until and self._burst >= RENEWAL_BURST_COUNT
                self._wakes_at = min([idle_until if is_burst or not self._due else math.inf, *self._due.values()])
                self._changed.wait(min(self._wakes_at - now, threading.TIMEOUT_MAX))
        return found


_all_renewals: "set[weakref.ref[Renewals]]" = set()


def _before_fork() -> None:
    for reference in list(_all_renewals):
        if (renewals := reference()) is not None:
            renewals.before_fork()


os.register_at_fork(before=_before_fork, after_in_child=_all_renewals.clear)
