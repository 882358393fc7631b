"""A program: forked readers load two keys from a source that changes, and are killed, as are workers. Prints counts."""

import collections
import contextlib
import json
import mmap
import os
import random
import signal
import sys
import time
import traceback

import shmcache
from shmcache.protocol.shm.directory import Directory
from tests.support.seeds import run_seed

KEYS = ("b", "a")
"""Of shard 0 and 1."""
LOAD_TIMEOUT_S = 10
COUNTS = ("reads", "loads", "waits", "outdated", "errors", "long waits")


def shared(length):
    return memoryview(mmap.mmap(-1, 8 * length)).cast("q")


class Stampede:
    def __init__(self, name, tcp, processes):
        self.directory = Directory.open(name)
        self.caches = [shmcache.Cache(url, when_down="raise", timeout=30) for url in (f"shm://{name}", tcp)]
        self.source, self.deleted, self.loader = shared(2), shared(2), shared(2)
        self.counts = {what: shared(processes) for what in COUNTS}
        self.pause_s = processes / 400
        self.chance = random.Random(run_seed())
        self.pids = [self.fork(place) for place in range(processes)]

    def fork(self, place):
        parent, chance = os.getpid(), random.Random(self.chance.random())
        if pid := os.fork():
            return pid
        try:
            while os.getppid() == parent:
                time.sleep(chance.random() * self.pause_s)
                self.read(place, chance.randrange(2))
        except Exception:
            self.counts["errors"][place] += 1
            traceback.print_exc()
        finally:
            os._exit(0)

    def read(self, place, number):
        def load():
            self.counts["loads"][place] += 1
            self.loader[number], version = place, self.source[number]
            time.sleep(0.05)
            return version

        cache = self.caches[place % 8 == 0]
        least, began, waits = self.deleted[number], time.monotonic(), cache.stats()["waits"]
        self.counts["outdated"][place] += cache.get_or_compute(KEYS[number], load, load_timeout=LOAD_TIMEOUT_S) < least
        self.counts["long waits"][place] += time.monotonic() - began > LOAD_TIMEOUT_S + 1
        self.counts["waits"][place] += cache.stats()["waits"] - waits
        self.counts["reads"][place] += 1

    def end(self, place):
        os.kill(self.pids[place], signal.SIGKILL)
        os.waitpid(self.pids[place], 0)

    def strike(self, what, number):
        if what == "deletions":
            self.source[number] += 1
            self.caches[0].delete(KEYS[number])
            self.deleted[number] = self.source[number]
        elif what == "killed workers":
            record = self.directory.snapshot().shards[number]
            with contextlib.suppress(ProcessLookupError):
                if record.state == "serving" and record.owner_pid:
                    os.kill(record.owner_pid, signal.SIGKILL)
        else:
            place = self.loader[number] if what == "killed loaders" else self.chance.randrange(len(self.pids))
            self.end(place)
            self.pids[place] = self.fork(place)


def main(name, tcp, processes, seconds):
    stampede, struck, chance = Stampede(name, tcp, int(processes)), collections.Counter(), random.Random(1)
    until = time.monotonic() + float(seconds)
    try:
        while time.monotonic() < until or len(struck) < 4:
            number = chance.randrange(2)
            for what in ("deletions", *chance.choices(("deletions", "killed loaders", "killed others", "killed workers"), (3, 3, 3, 1))):
                stampede.strike(what, number)
                struck[what] += 1
                time.sleep(chance.random() * 0.06)
            time.sleep(0.1)
    finally:
        for place in range(int(processes)):
            stampede.end(place)
    counts = {what: sum(found) for what, found in stampede.counts.items()}
    print(json.dumps({**counts, **struck, "allowed loads": len(KEYS) + struck.total()}))


if __name__ == "__main__":
    main(*sys.argv[1:])
