"""A client that records its calls for the history checker."""

import contextlib
import itertools
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field

from shmcache.errors import ShmcacheError
from tests.support import history

ACCOUNTS = 6
PAUSE_S = 0.03


@dataclass
class Results:
    counts: Counter = field(default_factory=Counter)
    errors: list = field(default_factory=list)
    faults: list = field(default_factory=list)
    transfers: list = field(default_factory=list)
    slowest: tuple = (0.0, "")
    """The seconds and the name of the slowest step."""


class Application:
    """One client in one round. A call that fails counts as one of unknown outcome.

    A subclass sets `_acked`, `counter` and `accounts`, and gives the calls to repeat in `_steps`.
    """

    ERRORS = (ShmcacheError,)

    def __init__(self, name, folder, number):
        self._name, self._folder, self._prefix = name, folder, f"r{number}."
        self.key, self.results = f"{self._prefix}{name}", Results()

    def run(self, wait):
        """Until `wait(seconds)` returns true."""
        self._recorder = history.Recorder(self._folder / f"{self._prefix}{self._name}", self._name)
        with contextlib.closing(self._recorder), self._steps() as steps:
            for number, step in enumerate(itertools.cycle(steps), 1):
                if wait(PAUSE_S):
                    return self.results
                began = time.monotonic()
                try:
                    step(number)
                    self.results.counts["calls"] += 1
                except self.ERRORS as error:
                    self.results.counts[type(error).__name__] += 1
                    self.results.errors.append(f"{step.__name__} at {time.time():.3f}: {error!r}")
                except Exception:
                    self.results.faults.append(traceback.format_exc())
                self.results.slowest = max(self.results.slowest, (time.monotonic() - began, step.__name__))

    def _write(self, number):
        with self._recorder.operation("write", self.key, session=self._name, value=number, ack=1) as call:
            self._acked.set(self.key, history.versioned(self.key, number, 200))
            call.ok()

    def _count(self, number):
        with self._recorder.operation("incr", self.counter, session=self._name, ack=1) as call:
            call.ok(self._acked.incr(self.counter))

    def _transfer(self, number):
        """A cross-shard transaction."""
        transaction = self._acked.pipeline(transaction=True)
        for key in self.accounts:
            transaction.incr(key)
        results = transaction.execute()
        assert len(set(results)) == 1, f"a transaction met part of another: {results}"
        self.results.transfers.append(results[0])

    def _read(self, number):
        """A script runs at the primary."""
        values = self._acked.eval("return redis.call('MGET', unpack(KEYS))", ACCOUNTS, *self.accounts)
        assert len(set(values)) == 1, f"a script saw part of a transaction: {values}"
