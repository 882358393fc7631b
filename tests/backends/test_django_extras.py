"""A project that comes from django-redis changes only its settings."""

import time
from datetime import UTC, datetime, timedelta

import django
import pytest
from django.conf import settings
from django_redis.cache import RedisCache

from shmcache.django import Cache, _shared
from shmcache.errors import ShmcacheError
from tests.support.instance import running_instance


@pytest.fixture(scope="module", autouse=True)
def _django():
    if not settings.configured:
        settings.configure(SECRET_KEY="first", ALLOWED_HOSTS=["*"], LOGGING_CONFIG=None, TIME_ZONE=None)
        django.setup()
    yield
    while _shared:
        _shared.popitem()[1].close()


def results_of(cache):
    def hundreds(key):
        return round(cache.ttl(key) / 100), round(cache.pttl(key) / 100_000)

    cache.set_many({"user:1": 1, "user:2": {"a": 2}, "other": bytearray(b"x")}, 1000)
    cache.set("user:3", 3, None, version=2)
    yield sorted(cache.keys("user:*")), list(cache.iter_keys("*", version=2)), type(cache.get("other"))
    yield hundreds("user:1"), cache.ttl("missing"), cache.ttl("user:3", version=2)
    yield cache.persist("user:1"), cache.persist("user:1"), cache.persist("missing"), cache.ttl("user:1")
    for change, argument in (
        (cache.expire, 500),
        (cache.expire, timedelta(seconds=700)),
        (cache.pexpire, 900_000),
        (cache.expire_at, datetime.now(UTC) + timedelta(seconds=1100)),
        (cache.pexpire_at, int(time.time() + 1300) * 1000),
    ):
        yield change("user:1", argument), change("missing", argument), hundreds("user:1")
    yield cache.set("new", 1, nx=True), cache.set("new", 2, nx=True), cache.get("new")
    yield cache.incr("counter", 2, ignore_key_check=True), cache.ttl("counter")
    yield cache.set("gone", 1), cache.delete_many(["gone", "missing"])
    yield cache.expire("new", 0), cache.get("new")
    with cache.lock("job", timeout=100) as lock:
        yield lock.locked(), lock.owned(), cache.lock("job").acquire(blocking=False), lock.extend(100)
    yield cache.lock("job").locked()
    yield cache.delete_pattern("user:*"), cache.get("user:2"), cache.get("user:3", version=2)
    yield cache.delete_pattern("*", version=2), sorted(cache.keys("*"))


def test_the_extras_give_the_results_of_django_redis(url):
    params = {"KEY_PREFIX": "s[h]op"}
    with running_instance(resp="127.0.0.1:0") as other:
        peer = RedisCache(f"redis://127.0.0.1:{other.resp_port}", params)
        assert list(results_of(Cache(url, params))) == list(results_of(peer))
        peer.client.get_client().connection_pool.disconnect()


def test_get_or_set_keeps_the_whole_timeout(url):
    cache = Cache(url, {})
    for key in map(str, range(10)):
        assert cache.get_or_set(key, int, 100_000) == 0 and cache.ttl(key) > 99_900
    assert cache._cache.stats()["hits"] == 0


def test_a_lock_is_neither_a_hit_nor_a_miss(url, client):
    def lookups():
        return client.info()["keyspace_hits"], client.info()["keyspace_misses"]

    before = lookups()
    with Cache(url, {}).lock("job", timeout=100) as lock:
        assert lock.owned() and lock.extend(1)
    assert not lock.locked() and lookups() == before


def test_ignore_exceptions():
    with running_instance(ephemeral=False) as instance:
        options = {"timeout": 0.3}
        strict, lenient = (
            Cache(instance.url, {"OPTIONS": options | more}) for more in ({}, {"IGNORE_EXCEPTIONS": True})
        )
        patient = Cache(instance.url, {})
        patient.set_many({"counter": 1, "key": 1})
        instance.kill()
        calls = (
            ("incr", "counter"),
            ("delete", "key"),
            ("delete_many", ["key"]),
            ("delete_pattern", "k*"),
            ("clear",),
        )
        for name, *arguments in calls:
            assert getattr(lenient, name)(*arguments) is None
            with pytest.raises(ShmcacheError):
                getattr(strict, name)(*arguments)
        assert patient.get("key") is None
