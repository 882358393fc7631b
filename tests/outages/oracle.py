"""The promise of outages: no hit returns a value that a local client has tried to replace or delete, and
all other values stay (`bystanders.py`).

Each key has a source, which a writer raises before it tells the cache. Once that call has ended, however
it has, the new number is the key's floor. A reader takes the floor, and then must not get less.

With TCP clients, reboots or failovers, marks do not suffice. There only a call that has returned normally
raises the floor.

    python -m tests.outages.oracle --rounds 20 --seed 84
"""

import argparse
import asyncio
import collections
import contextlib
import fcntl
import itertools
import logging
import multiprocessing
import os
import random
import tempfile
import time

import shmcache
from shmcache.errors import ShmcacheError
from tests.outages.bystanders import Bystanders
from tests.support.instance import remove_objects, role_of, running_instance, wait_until
from tests.support.signals import stopped

KEYS, ACTORS, TIMEOUT_S = 6, 4, 0.4
FAULTS = ("stop", "kill", "pause a worker", "kill a worker", "change the worker count")
PROCESSES = multiprocessing.get_context("spawn")
COUNTS = ("reads", "hits", "writes", "failed writes", "hits in outages")

Way = collections.namedtuple("Way", "read write")
"""`read(key, load)` returns a number or None; `write(key, number)` replaces or invalidates it."""


def _ways(url):
    """By name. Each has keys of its own."""
    import django
    import flask
    import flask_caching
    from django.conf import settings
    from dogpile.cache import make_region

    from shmcache.cachelib import ShmCache
    from shmcache.django import Cache as DjangoCache

    settings.configure(SECRET_KEY="oracle")
    django.setup()
    options, key = {"timeout": TIMEOUT_S}, ["a key of the oracle"]
    cache = shmcache.Cache(url, prefix="c:", **options)
    strict = shmcache.Cache(url, prefix="s:", when_down="raise", **options)
    awaited, loop = shmcache.aio.Cache(url, prefix="a:", **options), asyncio.new_event_loop()
    cleared = shmcache.Cache(url, prefix="x:", **options)
    backend = DjangoCache(url, {"OPTIONS": options})
    lib = ShmCache(url, **options)
    region = make_region().configure("shmcache", arguments={"url": url, "pickle": key, **options})
    config = {"CACHE_TYPE": "shmcache.flask.Cache", "CACHE_SHMCACHE_URL": url, "CACHE_OPTIONS": options}
    (app := flask.Flask(__name__)).app_context().push()
    of_flask = flask_caching.Cache(app, config=config)

    def loaded(one, **how):
        return lambda key, load: one.get_or_compute(key, load, load_timeout=1, **how)

    def memoized(**how):
        @cache.memoize(key="{key}", ignore=["load"], version=1, load_timeout=1, **how)
        def function(key, load):
            return load()

        return function

    def as_bytes(key, load):
        return None if (view := cache.view(key)) is None else int(bytes(view[:20]))

    def from_dogpile(key, _):
        return value if type(value := region.get(key)) is int else None

    plain, kept = memoized(), memoized(copy=False)
    return cache, {
        "set": Way(lambda key, _: cache.get(key), cache.set),
        "set_many": Way(
            lambda key, _: cache.get_many([key]).get(key), lambda *pair: cache.set_many(dict([pair]))
        ),
        "delete": Way(loaded(cache), lambda key, _: cache.delete(key)),
        "stale": Way(loaded(cache, ttl=0.05, stale=60, background=False), lambda key, _: cache.delete(key)),
        "touch": Way(loaded(cache), lambda key, _: cache.touch(key, 0)),
        "tag": Way(
            lambda key, load: loaded(cache, tags=[key])(key, load), lambda key, _: cache.delete_tag(key)
        ),
        "pattern": Way(loaded(cache), lambda key, _: cache.delete_matching(f"{key}*")),
        "clear": Way(loaded(cleared), lambda *_: cleared.clear()),
        "view": Way(as_bytes, lambda key, number: cache.set(key, b"%020d" % number * 4000)),
        "memoize": Way(plain, lambda key, _: plain.delete(key, None)),
        "copy=False": Way(kept, lambda *_: kept.cache_clear()),
        "raise": Way(lambda key, _: strict.get(key), strict.set),
        "asyncio": Way(
            lambda key, _: loop.run_until_complete(awaited.get(key)),
            lambda *pair: loop.run_until_complete(awaited.set(*pair)),
        ),
        "django": Way(lambda key, _: backend.get(key), backend.set),
        "django delete": Way(backend.get_or_set, lambda key, _: backend.delete(key)),
        "cachelib": Way(lambda key, _: lib.get(key), lib.set),
        "dogpile": Way(from_dogpile, region.set),
        "flask": Way(lambda key, _: of_flask.get(key), of_flask.set),
    }


class Shared:
    def __init__(self, folder, has_marks):
        self.has_marks = has_marks
        self.sources, self.floors = (PROCESSES.RawArray("q", 32 * KEYS) for _ in range(2))
        self.counts = PROCESSES.RawArray("q", (ACTORS + 1) * len(COUNTS))
        self.keeps_hits, self.is_down, self.is_over, self.exits = (PROCESSES.RawValue("q") for _ in range(4))
        self.findings, self.lock_path = PROCESSES.SimpleQueue(), os.path.join(folder, "locks")

    def count(self, actor, name):
        self.counts[actor * len(COUNTS) + COUNTS.index(name)] += 1

    def total(self, name):
        return sum(self.counts[COUNTS.index(name) :: len(COUNTS)])


def _act(url, shared, actor, seed, calls):
    """It ends without any clean-up after so many calls."""
    logging.disable()
    exits = shared.exits.value
    chance, (cache, ways), reported = random.Random(seed), _ways(url), set()
    numbered, is_attached = list(enumerate(ways.items())), False
    locks = os.open(shared.lock_path, os.O_RDWR | os.O_CREAT)

    def report(finding):
        if finding not in reported:
            reported.add(finding)
            shared.findings.put(finding)

    for _ in itertools.takewhile(lambda _: not shared.is_over.value, calls):
        (number, (name, way)), own = chance.choice(numbered), chance.randrange(KEYS)
        key, at = f"{name.replace(' ', '_')}:{own}", number * KEYS + own
        if chance.random() < 0.08:
            with contextlib.suppress(BlockingIOError):
                fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, at)
                shared.sources[at] += 1
                try:
                    has_effect = way.write(key, shared.sources[at]) is not False or name != "touch"
                except ShmcacheError:
                    shared.count(actor, "failed writes")
                    has_effect = False
                if has_effect or shared.has_marks:
                    shared.floors[at] = shared.sources[at]
                shared.count(actor, "writes")
                fcntl.lockf(locks, fcntl.LOCK_UN, 1, at)
            continue
        floor, loads, round_number = shared.floors[at], [], shared.keeps_hits.value
        if shared.exits.value != exits:
            break
        with contextlib.suppress(ShmcacheError):
            found = way.read(key, lambda at=at, loads=loads: loads.append(0) or shared.sources[at])
            if found is not None and found < floor:
                report(f"{name}: an old value")
            if found is not None and not loads:
                shared.count(actor, "hits in outages" if shared.is_down.value else "hits")
        is_hit = cache.get("untouched") == 1
        if is_attached == round_number == shared.keeps_hits.value != 0 and not is_hit:
            report("a value that nobody has written is a miss")
        is_attached = round_number if is_hit else is_attached
        shared.count(actor, "reads")
        time.sleep(0.0005)
    os._exit(0)


@contextlib.contextmanager
def _fault(instance, name, chance):
    shard = chance.randrange(instance.options["workers"])
    if name == "pause a worker":
        with stopped(instance.worker_pid(shard)):
            yield
    elif name == "kill a worker":
        generation = instance.kill_worker(shard)
        yield
        instance.wait_healed(shard, generation)
    else:
        children = instance.child_pids()
        instance.kill() if name in ("kill", "reboot") else instance.stop()
        yield
        if name == "reboot":
            wait_until(lambda: not any(map(role_of, children)))
            remove_objects(instance.name)
        is_changed = name == "change the worker count"
        instance.start(**{"workers": 7 - instance.options["workers"]} if is_changed else {})


@contextlib.contextmanager
def _actors(urls, has_marks, chance, calls, findings):
    """Yields the shared state, and a function that waits for so many more writes."""
    with tempfile.TemporaryDirectory(prefix="shmc-") as folder:
        shared, actors = Shared(folder, has_marks), {}

        def has_written(goal):
            for actor in range(ACTORS):
                if actor not in actors or actors[actor].exitcode is not None:
                    assert actor not in actors or actors[actor].exitcode == 0
                    # The first two stay, and the others are writers that exit.
                    lasts = range(1 << 60 if actor < 2 else chance.randrange(200, 1500))
                    arguments = urls[actor % len(urls)], shared, actor, chance.random(), lasts
                    (process := PROCESSES.Process(target=_act, args=arguments, daemon=True)).start()
                    actors[actor] = process
            while not shared.findings.empty():
                findings[shared.findings.get()] += 1
            return shared.total("writes") >= goal

        def go_on():
            goal = shared.total("writes") + calls
            wait_until(lambda: has_written(goal), 180, "writes")

        try:
            yield shared, go_on
            go_on()
        finally:
            shared.is_over.value = 1
            for process in actors.values():
                process.join(30)
                process.kill()


def run(faults, seed, calls=150):
    """The findings, and counts. Each outage, and each time between two, lasts for so many writes."""
    chance, findings = random.Random(seed), collections.Counter()
    with (
        running_instance(workers=4, ephemeral=False, worker_timeout=0) as instance,
        contextlib.closing(Bystanders(instance, TIMEOUT_S, lambda one: findings.update([one]))) as bystanders,
        _actors([instance.url], True, chance, calls, findings) as (shared, go_on),
    ):
        with shmcache.connect(instance.url) as client:
            client.set("c:untouched", 1)
        for number, name in enumerate(faults, 1):
            go_on()
            # Readers have to leave the regions that a change of the worker count replaces.
            shared.keeps_hits.value = 0 if name == "change the worker count" else number
            bystanders.store(number)
            go_on()
            with _fault(instance, name, chance):
                shared.is_down.value = 1
                bystanders.call(number, floods=number % 3 == 2)
                go_on()
                shared.is_down.value = 0
            bystanders.check(number)
    return dict(findings), {name: shared.total(name) for name in COUNTS}


def run_without_marks(urls, outages, seed, calls=150):
    """As `run`, for clients of these addresses. `outages` are context managers."""
    findings = collections.Counter()
    with shmcache.connect(urls[-1], timeout=60) as client:
        client.set("c:untouched", 1)
        with _actors(urls, False, random.Random(seed), calls, findings) as (shared, go_on):
            for outage in outages:
                go_on()
                with outage:
                    # No local client survives a reboot, and no writer stays to repair its failed writes.
                    shared.exits.value += str(urls[0]).startswith("shm://")
                    go_on()
                    shared.exits.value += 1
        if client.get("c:untouched") != b"1":
            findings["a value that nobody has written is lost"] += 1
    return dict(findings), {name: shared.total(name) for name in COUNTS}


def run_with_reboots(faults, seed, calls=150):
    with (
        tempfile.TemporaryDirectory(prefix="shmc-") as folder,
        running_instance(workers=2, ephemeral=False, data_dir=folder, aof="always") as instance,
    ):
        outages = (_fault(instance, name, random.Random(seed)) for name in faults)
        return run_without_marks([instance.url, instance.tcp], outages, seed, calls)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--reboots", action="store_true", help="with a data directory and TCP clients")
    given = parser.parse_args()
    if given.reboots:
        found, counts = run_with_reboots(("reboot", "kill", "stop") * given.rounds, given.seed)
    else:
        found, counts = run(FAULTS * given.rounds, given.seed)
    print(counts, *[f"{count} x {text}" for text, count in found.items()] or ["no findings"], sep="\n")
    raise SystemExit(bool(found))
