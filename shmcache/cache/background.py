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
from dataclasses import dataclass
from itertools import chain, islice, repeat
from typing import Any, Final

from .._engine import is_interrupt
from ..errors import ShmcacheError, Unavailable
from ..limits import RENEWAL_IDLE_S, RENEWAL_RETRY_S
from ..protocol import forks
from ..protocol.clock import real_seconds
from ..protocol.connections.plain_sockets import is_monkey_patched

Command = tuple[Any, ...]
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


def start_thread(work: Callable[[], None], name: str) -> bool:
    """False if the process has no more threads, is ending, or is to be forked by uWSGI."""
    if forks.is_before_fork():
        return False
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


@dataclass(eq=False, repr=False, slots=True)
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

    Starting or waking the thread costs more than a lock does. It therefore stays for RENEWAL_IDLE_S after the last renewal,
    and never sleeps longer than that. A fork ends an idle thread, because `os.fork` warns about threads.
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
        self._may_stay, self._stays_until = True, 0.0
        _all_renewals.add(weakref.ref(self, _all_renewals.discard))

    def add(self, renewal: Renewal, *, is_due: bool = False) -> None:
        with self._lock:
            now = real_seconds()
            due = self._due[renewal] = now if is_due else now + renewal.every_s
            if self._thread is None:
                self._start()
            elif due < self._wakes_at:
                self._changed.notify_all()
                self._wakes_at = due

    def _start(self) -> None:
        thread: threading.Thread = threading.Thread(target=lambda: self._work(thread), name="shmcache renewals", daemon=True)
        self._thread, self._wakes_at, self._is_sending = thread, 0.0, False
        # A greenlet stops for good with the thread that runs it.
        self._may_stay = (not is_monkey_patched() or threading.get_native_id() == os.getpid()) and not forks.is_before_fork()
        try:
            thread.start()
        except BaseException as error:
            self._thread = None
            # RuntimeError: the process has no more threads, or is ending.
            if not isinstance(error, RuntimeError) or is_interrupt(error):
                raise

    def withdraw(self, commands: Sequence[Command]) -> None:
        """For a caller that was interrupted. They are repeated, since they may overtake the caller's own request."""
        for delay_s in () if forks.is_before_fork() else _WITHDRAWAL_DELAYS_S:
            self.add(Renewal(commands, delay_s, 0))

    def remove(self, renewal: Renewal) -> None:
        with self._lock:
            self._due.pop(renewal, None)
            self._stays_until = real_seconds() + RENEWAL_IDLE_S
        if not self._may_stay:
            self.end_idle_thread()

    def end_idle_thread(self, *, waits: bool = True) -> None:
        """End the thread if nothing is to be renewed. Waits for its end unless it is sending, which may take a timeout."""
        with self._lock:
            thread, is_sending = self._thread, self._is_sending
            self._stays_until = 0.0
            if self._due or thread is None:
                return
            self._changed.notify_all()
            self._thread = None
            self._ended = None if is_sending else thread.native_id
        if waits and not is_sending and thread is not threading.current_thread():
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
                if not self._due and now >= self._stays_until:
                    self._thread, self._ended = None, threading.get_native_id()
                    break
                # The time that `add` has set stands even if its renewal is gone, so that the next ones need no wake-up.
                if self._wakes_at <= now:
                    self._wakes_at = now + RENEWAL_IDLE_S if self._due else self._stays_until
                self._wakes_at = min([self._wakes_at, *self._due.values()])
                self._changed.wait(self._wakes_at - now)
        return found


_all_renewals: "set[weakref.ref[Renewals]]" = set()


def _end_idle_threads() -> None:
    for reference in list(_all_renewals):
        if (renewals := reference()) is not None:
            renewals.before_fork()


atexit.register(_end_idle_threads)
os.register_at_fork(before=_end_idle_threads)
forks.after_fork(_all_renewals.clear)
