"""Clients that write and read while the faults strike, and a thread that watches the leases."""

import contextlib
import itertools
import threading
import time

import shmcache
from shmcache.errors import ShmcacheError
from tests.cluster.rounds.data import names
from tests.cluster.rounds.machine import REDIS_PORT
from tests.support.library import LocalWire

CALL_TIMEOUT_S = 1.5
PADDING = bytes(5000)
"""Longer than a page, so that each write needs new space on the disk."""
_COUNTERS = 3
_PAUSE_S = 0.1
_INCREMENT_ALL = """
    local all = {}
    for at, key in ipairs(KEYS) do all[at] = redis.call('INCR', key) end
    return all
"""


class Writer:
    """Increments its counters, which may be in several shards, in one transaction."""

    def __init__(self, url, prefix, sets, sets_of, ack):
        """`sets`: the owner of its slots, and their target if they move. `sets_of` gives them for a slot."""
        self.sets, self.ack = sets, ack
        keys = names(f"{prefix}{type(self).__name__}", lambda slot: sets_of(slot) == sets)
        self.key, *self.counters = itertools.islice(keys, 1 + _COUNTERS)
        self.attempts, self.slowest_s = 0, 0.0
        self.results = []
        """Of each acknowledged call, the numbers that must exceed all earlier ones."""
        self.client = self._client(url)

    def __str__(self):
        return f"the {type(self).__name__} of {' to '.join(self.sets)}"

    def step(self):
        self.attempts += 1
        began = time.monotonic()
        with contextlib.suppress(ShmcacheError):
            self.results.append(self._write())
        self.slowest_s = max(self.slowest_s, time.monotonic() - began)

    def _client(self, url):
        return shmcache.Client(url, timeout=CALL_TIMEOUT_S)

    def _write(self):
        transaction = self.client.with_options(ack=self.ack, ack_timeout=1).pipeline(transaction=True)
        transaction.set(self.key, PADDING)
        for key in self.counters:
            transaction.incr(key)
        return transaction.execute()[1:]


class LocalWriter(Writer):
    """Runs a script through `shm://`. At a replica, that is a forwarded write."""

    def __init__(self, machine, *common):
        self._machine = machine
        super().__init__(machine.node.url, *common)

    def _write(self):
        with self._machine.inside():
            client = self.client.with_options(ack=self.ack, ack_timeout=1)
            return client.eval(_INCREMENT_ALL, _COUNTERS, *self.counters)


class LockHolder(Writer):
    """Takes a new lock each time, because a release may fail. Fencing tokens grow within a slot."""

    def __init__(self, *common):
        super().__init__(*common)
        self.counters = []

    def _client(self, url):
        return shmcache.Cache(url, start=False, when_down="raise", timeout=CALL_TIMEOUT_S, ack=self.ack)

    def _write(self):
        with self.client.lock(f"{{{self.key}}}{self.attempts}", ttl=1, timeout=0.1) as lock:
            return [lock.token]


class LocalReader:
    """Reads at one node through libshmcache, between two reads of the same key at its Redis port."""

    def __init__(self, machine, keys):
        self._machine, self._keys = machine, itertools.cycle(keys)
        self._opened, self._wires = contextlib.ExitStack(), None
        self.served = self.local = 0
        """Reads that the port has answered twice with the same value, and how many of them were local."""
        self.differences = []

    def step(self):
        command = [b"GET", next(self._keys).encode()]
        try:
            with self._machine.inside():
                self._wires = self._wires or [self._connect(greets) for greets in (False, True)]
                port, library = self._wires
                before, (reply, is_local), after = (
                    port.ask(command),
                    library.traced(command),
                    port.ask(command),
                )
        except OSError:
            return self.close()
        if before == after:
            self.served += not str(before).startswith("-")
            self.local += is_local
            if is_local and reply != before:
                self.differences.append(f"{self._machine} reads {reply} locally, and {before} at its port")

    def _connect(self, greets):
        wire = LocalWire(REDIS_PORT, host=self._machine.host.address, timeout_s=CALL_TIMEOUT_S, greets=greets)
        return self._opened.enter_context(wire)

    def close(self):
        self._opened.close()
        self._wires = None


class Traffic:
    def __init__(self, site, writers):
        self.writers, self.double_leases, self.crashes = writers, [], []
        counters = [one.counters[0] for one in writers if one.counters]
        self.readers = [LocalReader(machine, counters) for machine in site.machines.values()]
        self._site, self._done = site, threading.Event()
        steps = [self._watch_leases, *(one.step for one in (*writers, *self.readers))]
        self._threads = [threading.Thread(target=self._repeat, args=[step], daemon=True) for step in steps]
        for thread in self._threads:
            thread.start()

    def stop(self):
        self._done.set()
        while self._threads:
            self._threads.pop().join()
        for writer in self.writers:
            writer.client.close()
        for reader in self.readers:
            reader.close()

    def _repeat(self, step):
        try:
            while not self._done.is_set():
                step()
                self._done.wait(_PAUSE_S)
        except Exception as error:
            self.crashes.append(error)

    def _watch_leases(self):
        """All nodes share the clock of leases."""
        for name in self._site.layout.sets:
            holders = [one for one in self._site.members(name) if one.has_lease()]
            # The first may have handed over between the two reads.
            if len(holders) > 1 and all(one.has_lease() for one in holders):
                self.double_leases.append(holders)
