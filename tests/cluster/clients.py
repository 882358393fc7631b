"""Applications on every node of a set and on another host during a round of faults, and what must hold."""

import contextlib
import itertools
import json
import multiprocessing
import threading
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field

import shmcache
from shmcache.errors import ShmcacheError
from tests.support import history
from tests.support.history_checks import assert_correct

ACCOUNTS = 6
PAUSE_S = 0.03


@dataclass
class Results:
    counts: Counter = field(default_factory=Counter)
    errors: list = field(default_factory=list)
    faults: list = field(default_factory=list)
    unreplicated: list = field(default_factory=list)
    transfers: list = field(default_factory=list)
    locks: list = field(default_factory=list)
    """When each acquisition began and ended, and its fencing token."""
    slowest: tuple = (0.0, "")
    """The seconds and the name of the slowest step."""


class Application:
    """One client in one round. A call that fails counts as one of unknown outcome."""

    ERRORS = (ShmcacheError,)

    def __init__(self, name, url, folder, number):
        self._name, self._url, self._folder, self._prefix = name, url, folder, f"r{number}."
        self.key, self.counter = f"{self._prefix}{name}", f"{self._prefix}counter"
        self.accounts, self.results = accounts_of(self._prefix), Results()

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

    @contextlib.contextmanager
    def _steps(self):
        """Connects, and yields the calls to repeat."""
        with (
            shmcache.Client(self._url, timeout=6) as self._client,
            shmcache.Cache(self._url, start=False, when_down="raise") as self._cache,
        ):
            self._acked = self._client.with_options(ack=1, ack_timeout=3)
            yield self._write, self._count, self._transfer, self._write_unreplicated, self._read, self._lock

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

    def _write_unreplicated(self, number):
        key = f"{self._prefix}async:{self._name}:{number}"
        self._client.set(key, 1)
        self.results.unreplicated.append(key)

    def _lock(self, number):
        began = time.monotonic()
        with self._cache.lock(f"{self._prefix}lock", ttl=1, timeout=0.1) as lock:
            self.results.locks.append((began, time.monotonic(), lock.token))


def accounts_of(prefix):
    return [f"{prefix}account:{number}" for number in range(ACCOUNTS)]


def serve_rounds(pipe, url, folder):
    """In a process on another host. A round's number starts it, and any message ends it."""
    with contextlib.suppress(EOFError):
        while True:
            results = Application("remote", url, folder, pipe.recv()).run(pipe.poll)
            pipe.recv()
            pipe.send(results)


def start_remote(host, url, folder):
    """Returns the pipe to `serve_rounds`."""
    pipe, other_end = multiprocessing.Pipe()
    with other_end:
        host.process(serve_rounds, other_end, url, folder)
    return pipe


class Workload:
    """One thread per node through `shm://`, and the remote client, which has all addresses."""

    def __init__(self, nodes, remote, folder, number):
        self._nodes, self._remote, self._folder, self._number = nodes, remote, folder, number
        self._prefix, self._done = f"r{number}.", threading.Event()
        local = [Application(name, node.url, folder, number) for name, node in nodes.items()]
        self._threads = [threading.Thread(target=one.run, args=[self._done.wait]) for one in local]
        self._results = [one.results for one in local]

    def __enter__(self):
        self._remote.send(self._number)
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._done.set()
        self._remote.send(None)
        for thread in self._threads:
            thread.join()
        self._results.append(self._remote.recv())

    def _all(self, name):
        return [item for results in self._results for item in getattr(results, name)]

    def check(self, primary, *, has_lost_memory):
        """After the set has healed. Returns the round's counts."""
        assert not self._all("faults"), self._all("faults")[0]
        keys = [f"{self._prefix}{name}" for name in (*self._nodes, "remote")]
        counter, transfers = f"{self._prefix}counter", self._all("transfers")
        with shmcache.connect(primary.url, timeout=30) as client:
            final = {key: history.version_of(key, client.get(key)) for key in keys}
            final[counter] = int(client.get(counter) or 0)
            accounts = {int(value or 0) for value in client.mget(accounts_of(self._prefix))}
            lost = {key for key in self._all("unreplicated") if not client.exists(key)}
        assert_correct(history.load(self._folder.glob(f"{self._prefix}*")), final)
        assert len(accounts) == 1, f"a transaction is applied in part: {accounts}"
        assert len(set(transfers)) == len(transfers), "two transactions had the same result"
        assert accounts.pop() >= max(transfers, default=0), "an acknowledged transaction is lost"
        for one, later in itertools.permutations(self._all("locks"), 2):
            assert later[0] < one[1] or one[2] < later[2], f"a fencing token did not grow: {one}, {later}"
        unsaved = lost - self._saved() if lost else lost
        assert has_lost_memory or not unsaved, f"lost writes were not saved: {sorted(unsaved)}"
        counts = Counter({"asynchronous writes lost": len(lost), "of them saved": len(lost - unsaved)})
        return sum((results.counts for results in self._results), counts)

    def _saved(self):
        files = (
            path for node in self._nodes.values() for path in node.folder.glob("shmcache/*/lost-writes/*")
        )
        return {json.loads(line)["key"] for path in files for line in path.read_text().splitlines()}
