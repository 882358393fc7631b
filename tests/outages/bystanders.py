"""The other half of the outage oracle: a value that no failed call has made outdated is still there.

Each round stores some values, makes calls that concern other values or bring no news, and then checks the
values of all rounds so far.
"""

import contextlib

import shmcache
from shmcache import _engine
from shmcache.errors import ShmcacheError, Unavailable
from shmcache.protocol.shm.names import caches_name
from shmcache.protocol.shm.regions import opened
from tests.support.instance import wait_until

PREFIX, PATTERNS, NEW_KEYS, TTL_S = "b:", 12, 40_000, 7200


def has_marks(instance):
    with opened(caches_name(instance), writable=True) as fd:
        return _engine.has_marks(fd)


class Bystanders:
    def __init__(self, instance, timeout_s, report):
        self._instance, self._report = instance, report
        self._patient = shmcache.Cache(instance.url, prefix=PREFIX, timeout=60)
        self._hasty = shmcache.Cache(instance.url, prefix=PREFIX, timeout=timeout_s)
        self._values, self._raw, self._outdated = {}, {}, []

    def close(self):
        self._patient.close()
        self._hasty.close()

    def store(self, number):
        """The round's patterns match the names of its lock, tag, hash and tuple, but must spare them."""
        cache, rights = self._patient, f"rights:{number}"
        values = {f"{name}:{number}": number for name in ("popped", "touched", "added", "counter")}
        values |= {f"session:{number}:{user}": user for user in range(40)} | {(f"{rights}:0:tuple",): 1}
        victims = [f"{rights}:{user}:page" for user in range(PATTERNS)] + [f"shortened:{number}"]
        cache.set_many(values | dict.fromkeys(victims, "old"), ttl=TTL_S)
        cache.set(f"tagged:{number}", 1, tags=[f"{rights}:0:tag"])
        cache.client.hset(f"{PREFIX}{rights}:0:hash", "field", 1)
        cache.client.set(f"{PREFIX}lock:{rights}:0:lock", "0" * 24)
        self._values |= values | {f"tagged:{number}": 1}
        self._raw |= {f"{PREFIX}{rights}:0:hash": "a hash", f"{PREFIX}lock:{rights}:0:lock": "a lock"}
        self._outdated += victims[:-1]
        self._hasty.get("attached")

    def call(self, number, *, floods):
        """During an outage, which may spare some shards."""
        cache = self._hasty
        for key, call in [("popped", cache.pop), ("counter", cache.incr)]:
            try:
                call(f"{key}:{number}")
            except Unavailable:
                continue
            except ShmcacheError:
                pass
            # It has been executed, or may have been.
            del self._values[f"{key}:{number}"]
        calls = [(cache.touch, f"touched:{number}", 2 * TTL_S), (cache.add, f"added:{number}", "other")]
        calls += [(cache.touch, f"shortened:{number}", 600)]
        calls += [(cache.delete_matching, f"*rights:{number}:{user}:*") for user in range(PATTERNS)]
        calls += [(cache.set_many, {f"new:{key}": 1 for key in range(NEW_KEYS if floods else 10)}, 5)]
        for method, *arguments in calls:
            with contextlib.suppress(ShmcacheError):
                method(*arguments)

    def check(self, number):
        """After the outage."""
        cache, report = self._patient, self._report
        cache.set_many({f"every shard:{key}": 1 for key in range(50)})
        if cache.get_many(self._outdated):
            report("a deleted value is a hit")
        if (cache.ttl(f"shortened:{number}") or 0) > 600:
            report("a value outlives its new TTL")
        try:
            wait_until(lambda: not has_marks(self._instance.name), 10)
        except AssertionError:
            report("marks stay after the outage")
        if cache.client.exists(*[PREFIX + key for key in self._outdated]):
            report("a deleted value is still stored")
        found = cache.get_many(self._values)
        for key in [key for key, value in self._values.items() if found.get(key) != value]:
            report(f"lost: {key.split(':')[0] if isinstance(key, str) else 'a tuple key'}")
            del self._values[key]
        for key in [key for key in self._raw if not cache.client.exists(key)]:
            report(f"lost: {self._raw.pop(key)}")
