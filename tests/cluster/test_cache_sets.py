"""`Cache` and the frameworks' backends in a cluster of two replica sets."""

import asyncio
import contextlib
import itertools
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.conf import settings
from dogpile.cache import make_region, register_backend

import shmcache
import shmcache.aio
import shmcache.django
from shmcache._engine import key_slot
from shmcache.cache.state import MISSING, UNSURE
from shmcache.cachelib import ShmCache
from shmcache.errors import CacheTimeout, ConfigError, DataError, Unavailable
from shmcache.limits import NEAR_STALE_S_MAX, PERMIT_CLUSTER_MS
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S
from tests.support.sharded import sharded_cluster
from tests.support.signals import stopped

pytestmark = pytest.mark.slow

TIMEOUT_S = 30
SETS = ("s0", "s1")
_made = []
register_backend("sharded", "shmcache.dogpile", "Backend")


class Caches:
    """Makes caches with one prefix, and names whose keys are in a given set."""

    def __init__(self, cluster, stack):
        self.cluster, self._stack, self.prefix = cluster, stack, f"{uuid.uuid4().hex[:6]}:"

    def url(self, name, way):
        return getattr(self.cluster.sets[name].primary(), way)

    def at(self, url, **options):
        options = {"prefix": self.prefix, "timeout": TIMEOUT_S, "when_down": "raise"} | options
        return self._closing(shmcache.Cache(url, **options))

    def _closing(self, cache):
        _made.append(cache)
        return self._stack.enter_context(cache)

    def closing(self, backend):
        self._closing(getattr(backend, "backend", backend)._cache)
        return backend

    def pair(self, way):
        return [self.at(self.url(name, way)) for name in SETS]

    def set_of(self, key):
        return self.cluster.owners.by_slot[key_slot(self.prefix + key)]

    def name_in(self, name, kind="", start="n"):
        return next(one for n in itertools.count() if self.set_of(kind + (one := f"{start}{n}")) == name)

    def names(self, kind="", start="n"):
        return [self.name_in(name, kind, start) for name in SETS]


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, failover_after="20s", channels=True) as found:
        yield found
    # A renewal that was under way may have reconnected a closed cache.
    while _made:
        _made.pop().close()


@pytest.fixture
def caches(cluster):
    with contextlib.ExitStack() as stack:
        yield Caches(cluster, stack)


@pytest.fixture(params=["url", "tcp"])
def way(request):
    return request.param


def is_near(cache, read):
    before = cache.stats()["near_hits"]
    read()
    return cache.stats()["near_hits"] > before


def test_values_and_counters_of_both_sets(caches, way):
    here, there = caches.pair(way)
    for key in caches.names():
        assert (here.add(key, 1), there.add(key, 2)) == (True, False)
        assert [cache.incr(key, ttl=60) for cache in (here, there)] == [2, 3]
        assert here.touch(key, 500)
        assert there.ttl(key) > 60
        assert (here.pop(key), there.get(key), here.get(key)) == (3, None, None)
        here.set(key, b"x" * 20_000)
        assert bytes(here.view(key)) == bytes(there.view(key)) == here.get(key) == b"x" * 20_000
        assert (here.delete(key), there.delete(key), here.view(key)) == (True, False, None)
    values = {f"k{number}": [number] for number in range(40)}
    here.set_many(values)
    assert here.get_many([*values, "absent"]) == there.get_many(values) == values
    assert here.delete_many(values) == 40


def test_a_tag_of_either_set_invalidates_values_of_both(caches, way):
    here, there = caches.pair(way)
    keys, tags = caches.names(), caches.names("tag:")
    for tag, deleter in itertools.product(tags, (here, there)):
        here.set_many(dict.fromkeys(keys, b"value"), tags=tags)
        for cache, key in itertools.product((here, there), keys):
            assert cache.get(key) == bytes(cache.view(key)) == b"value"
        assert sorted(here.keys()) == sorted(keys)
        deleter.delete_tag(tag)
        for cache, key in itertools.product((here, there), keys):
            assert cache.get(key) is cache.view(key) is cache.ttl(key) is None
        assert len(there) == 0


def test_patterns_and_collisions_in_both_sets(caches, way):
    here, there = caches.pair(way)
    keys, tags = caches.names(), caches.names("tag:")
    here.set_many(dict.fromkeys([*keys, "other"], 1), tags=tags)
    for tag in tags:
        with pytest.raises(DataError, match="for a tag"):
            there.get(f"tag:{tag}")
    assert sorted(there.keys("n*")) == sorted(keys)
    assert (there.delete_matching("[nt]*"), list(here.keys())) == (2, ["other"])
    for name in caches.names("lock:"):
        here.set(f"lock:{name}", [])
        with pytest.raises(DataError, match="for a lock"):
            there.lock(name, timeout=1).acquire()


def test_check_reads_the_policy_of_each_set(caches, way):
    cache = caches.at(caches.url("s0", way), pickle="key")
    cache.check()
    with shmcache.connect(caches.url("s1", "tcp") + "?direct=true") as other:
        other.config_set("maxmemory-policy", "noeviction")
        try:
            with pytest.raises(ConfigError, match="noeviction"):
                cache.check()
        finally:
            other.config_set("maxmemory-policy", "allkeys-density")


def test_shared_memory_answers_only_for_its_own_set(caches):
    cache = caches.at(caches.url("s0", "url"))
    (own, other), (own_tag, other_tag) = caches.names(), caches.names("tag:")
    cache.set(own, 1, tags=[own_tag])
    assert (cache._state.fetch(own), cache._state.fetch(other)) == (1, UNSURE)
    cache.set(own, b"2", tags=[other_tag])
    assert cache._state.fetch(own) is cache._state.view(own) is UNSURE
    cache.delete(own)
    assert cache._state.fetch(own) is MISSING


@pytest.mark.parametrize("name", SETS)
def test_misses_at_all_nodes_share_one_load(caches, name):
    callers, loads = caches.pair("url") + caches.pair("tcp"), []
    key, tags = caches.name_in(name), caches.names("tag:")

    def load():
        loads.append(1)
        wait_until(lambda: sum(cache.stats()["waits"] for cache in callers) == 3, SETTLE_S, "three waiters")
        return "value"

    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda cache: cache.get_or_compute(key, load, tags=tags), callers))
    assert (found, loads) == (["value"] * 4, [1])


def test_many_loads_and_a_deletion_during_them(caches, way):
    here, there = caches.pair(way)
    keys = caches.names() + caches.names(start="m")

    def load(missing):
        there.delete_many(keys[2:])
        return missing

    assert here.get_or_compute_many(keys, load) == {key: key for key in keys}
    assert there.get_many(keys) == {key: key for key in keys[:2]}


def test_a_memoized_result_needs_only_its_own_set(caches, way):
    def memoized(cache):
        return cache.memoize(key="{key}")(lambda key: uuid.uuid4().hex)

    here, there = caches.pair(way)
    keys, first, second = caches.names(), memoized(here), memoized(there)
    results = list(map(first, keys))
    assert list(map(second, keys)) == results
    for local, key, result in zip(caches.pair("url"), keys, results, strict=True):
        local.get("connects")
        assert local._state.fetch(key) == result
    # This cache does not know the sets yet.
    memoized(caches.at(caches.url("s0", way))).cache_clear()
    assert there.get_many(keys) == {}
    assert set(map(second, keys)).isdisjoint(results)
    first.cache_clear()
    assert there.get_many(keys) == {}


def test_clear_and_listing_cover_all_sets(caches, way, monkeypatch):
    monkeypatch.setattr("shmcache.cache.scans.CACHE_SCAN_KEYS", 50)
    here, there = caches.pair(way)
    other, keys = caches.at(caches.url("s0", way), prefix="other:"), [f"k{number}" for number in range(150)]
    for cache in (there, other):
        cache.set_many(dict.fromkeys(keys, 0))
    assert sorted(here.keys()) == sorted(keys)
    for key in caches.names():
        # `clear` also voids a load that is under way.
        assert there.get_or_compute(key, lambda: here.clear() or 1) == 1
        assert (len(there), there.get(key)) == (0, None)
    assert len(other) == 150
    caches.at(caches.url("s0", way), prefix="").clear()
    assert other.get_many(keys) == {}


def test_locks_and_permits_exclude_callers_at_other_nodes(caches, way):
    here, there = caches.pair(way)
    for name in caches.names("lock:"):
        with here.lock(name, 60) as lock:
            token = lock.token
            assert not there.lock(name).acquire(blocking=False)
        with there.lock(name, 60) as lock:
            assert lock.token > token
    for name in caches.names("limit:"):
        with here.semaphore(name, 2, ttl=60), there.semaphore(name, 2, ttl=60):
            assert not here.semaphore(name, 2).acquire(blocking=False)


def test_a_local_caller_renews_its_leases_at_other_sets(caches):
    """Only the workers of its own node notice its end, so elsewhere its holds must be short."""
    cache, sent = caches.at(caches.url("s0", "url")), []
    send = cache._state.renewals._send
    cache._state.renewals._send = lambda commands: (send(commands), sent.append(commands))[0]
    own, other = caches.names()
    cache.get(own)

    def is_renewed():
        return any(command[:2] == ("LEASE", cache._state.name(other)) for part in sent for command in part)

    cache.get_or_compute_many([own, other], lambda keys: wait_until(is_renewed, SETTLE_S) and keys)
    assert all(len({caches.set_of(one[1].decode().partition(":")[2]) for one in part}) == 1 for part in sent)


def test_asyncio(caches, way):
    keys, tags = caches.names(), caches.names("tag:")

    async def use(url):
        options = {"prefix": caches.prefix, "timeout": TIMEOUT_S, "when_down": "raise"}
        async with shmcache.aio.Cache(url, **options) as cache:
            for key, lock, permit in zip(keys, caches.names("lock:"), caches.names("limit:"), strict=True):
                async with cache.semaphore(permit, 1, ttl=60), cache.lock(lock, 60):
                    assert await cache.get_or_compute(key, lambda: 7, tags=tags) == 7
            assert await cache.get_many(keys) == dict.fromkeys(keys, 7)
            await cache.delete_tag(tags[1])
            assert await cache.get_many(keys) == {}
            for key in keys:
                await cache.set(key, 8)
            assert await cache.count() == 2
            await cache.clear()
            assert await cache.count() == 0

    asyncio.run(use(caches.url("s0", way)))


def test_the_near_cache_follows_the_hub_of_each_set(caches):
    cache, writer = caches.at(caches.url("s0", "tcp"), near=10), caches.at(caches.url("s1", "url"))
    keys, tags, mixed = caches.names(), caches.names("tag:"), caches.name_in("s0", start="m")
    writer.set(mixed, "old", tags=[tags[1]])
    for key, tag in zip(keys, tags, strict=True):
        writer.set(key, "old", tags=[tag])

    def are_near():
        assert not is_near(cache, lambda: cache.get(mixed))
        return [is_near(cache, lambda key=key: cache.get(key)) for key in keys] == [True, True]

    wait_until(are_near, SETTLE_S, "near hits")
    writer.set(keys[0], "new")
    writer.delete_tag(tags[1])
    due = time.monotonic() + NEAR_STALE_S_MAX
    assert cache.get(mixed) is None
    while (began := time.monotonic()) and cache.get_many(keys) != {keys[0]: "new"}:
        assert began < due, "a stale value"


def test_backends(caches, way):
    if not settings.configured:
        settings.configure(SECRET_KEY="first", ALLOWED_HOSTS=["*"], LOGGING_CONFIG=None, TIME_ZONE=None)
    options, urls = {"prefix": caches.prefix, "timeout": TIMEOUT_S}, [caches.url(name, way) for name in SETS]
    values = {f"k{number}": number for number in range(20)}
    here, there = (caches.closing(shmcache.django.Cache(url, {"OPTIONS": options})) for url in urls)
    assert here.set_many(values) == []
    assert [there.incr(key) for key in values] == [number + 1 for number in values.values()]
    there.clear()
    assert [here.get_or_set(key, lambda: "loaded") for key in values] == ["loaded"] * 20
    here, there = (caches.closing(ShmCache(url, **options)) for url in urls)
    assert here.set_many(values) == list(values)
    assert there.get_dict(*values) == values
    there.clear()
    here, there = (
        caches.closing(make_region().configure("sharded", arguments={"url": url, **options})) for url in urls
    )
    for key in caches.names():
        assert here.get_or_create(key, lambda: "first") == there.get_or_create(key, pytest.fail) == "first"


@pytest.mark.parametrize(("way", "silent"), [("url", "s1"), ("tcp", "s1"), ("tcp", "s0")])
def test_an_outage_concerns_only_its_set(caches, cluster, way, silent):
    (healthy,) = set(SETS) - {silent}
    cache = caches.at(caches.url("s0", way), timeout=3, when_down="load")
    rival = caches.at(caches.url(healthy, "url"))
    kept, lost, tagged = caches.name_in(healthy), caches.name_in(silent), caches.name_in(healthy, start="t")
    permit, lost_permit = (cache.semaphore(caches.name_in(name, "limit:"), 1) for name in (healthy, silent))
    cache.set_many({kept: "old", lost: "old"})
    cache.set(tagged, "old", tags=[caches.name_in(silent, "tag:")])
    assert lost_permit.acquire()
    with permit, stopped(cluster.sets[silent].primary().child_pid("router")):
        assert cache.get_many([kept, lost, tagged]) == {kept: "old"}
        began = time.monotonic()
        with pytest.raises((Unavailable, CacheTimeout)):
            cache.set_many({kept: "new", lost: "new"})
        assert (cache.get_or_compute(lost, lambda: "loaded"), cache.get(tagged)) == ("loaded", None)
        assert (cache.get(kept), rival.get(kept)) == ("new", "new")
        with cache.lock(caches.name_in(healthy, "lock:")):
            assert time.monotonic() - began < 3
        waiter = rival.semaphore(caches.name_in(healthy, "limit:"), 1)
        assert not waiter.acquire(timeout=PERMIT_CLUSTER_MS / 1000)
        with pytest.raises((Unavailable, CacheTimeout)):
            cache.clear()
    wait_until(lambda: not cache._state.is_degraded, SETTLE_S, "the end of the outage")
    with contextlib.suppress(shmcache.errors.LockLost):
        lost_permit.release()
    stored = caches.at(caches.url(healthy, "tcp")).get_many([kept, lost, tagged])
    assert stored == {kept: "new", tagged: "old"}
    # A local client's failed `clear` hides the values on its host.
    assert rival.get_many([kept, lost, tagged]) == ({} if way == "url" else stored)


def test_a_silent_hub_ends_only_the_copies_of_its_set(caches, cluster):
    cache, writer = caches.at(caches.url("s0", "tcp"), near=10), caches.at(caches.url("s1", "url"))
    kept, changed = keys = caches.names()
    writer.set_many(dict.fromkeys(keys, "old"))
    for key in keys:
        wait_until(lambda key=key: is_near(cache, lambda: cache.get(key)), SETTLE_S, "a near hit")
    with stopped(cluster.sets["s1"].primary().child_pid("hub")):
        writer.set(changed, "new")
        time.sleep(NEAR_STALE_S_MAX)
        assert cache.get(changed) == "new"
        wait_until(lambda: is_near(cache, lambda: cache.get(kept)), SETTLE_S, "a hit of the other set")
    wait_until(lambda: is_near(cache, lambda: cache.get(changed)), SETTLE_S, "a hit after the pause")


def test_holds_at_a_replica_survive_the_failover_of_another_set(etcd):
    with (
        sharded_cluster(etcd, ((1, 2), (2, 1)), failover_after="3s") as found,
        contextlib.ExitStack() as stack,
    ):
        caches, failing = Caches(found, stack), found.sets["s1"]
        here, there = caches.at(found.sets["s0"].settle()[1].url), caches.at(found.sets["s0"].primary().tcp)
        keys, tags, lock = caches.names(), caches.names("tag:"), caches.name_in("s1", "lock:")
        here.set_many(dict.fromkeys(keys, 1), tags=tags)
        assert here.get_many(keys) == dict.fromkeys(keys, 1)
        with here.lock(lock, 60), here.semaphore(caches.name_in("s1", "limit:"), 1):
            here.delete_tag(tags[1])
            failing.kill_host(failing.primary())
            assert not there.lock(lock).acquire(blocking=False)
            assert here.get_many(keys) == {}
        assert [here.get_or_compute(key, lambda: 2, tags=tags) for key in keys] == [2, 2]
        here.clear()
        assert len(there) == 0
