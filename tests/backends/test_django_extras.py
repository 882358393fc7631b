"""A project that comes from django-redis changes only its settings."""

import asyncio
import pickle
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta
from fractions import Fraction

import django
import pytest
import redis
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.redis import RedisSerializer
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from django_redis import get_redis_connection
from django_redis.cache import RedisCache

from shmcache.django import Cache, _shared
from shmcache.errors import LockNotOwnedError, ShmcacheError, Unsupported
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
    yield cache.set("new", 3, 500, xx=True), cache.set("no", 3, xx=True), cache.get_many(["new", "no"])
    yield hundreds("new"), cache.client.set("brief", 1), cache.set("brief", 2, 0, xx=True), cache.get("brief")
    yield cache.incr_version("new", 2), cache.get("new"), cache.decr_version("new", 2, 3), hundreds("new")
    yield cache.incr_version("user:3", version=2), cache.decr_version("user:3", version=3)
    yield cache.ttl("user:3", version=2), cache.client.get("user:3", version=2)
    made = cache.client.make_key
    yield cache.set(made("made"), 1), cache.get("made"), cache.client.delete(made("made")), cache.get("made")
    yield cache.set("made", 1), cache.delete_pattern(made("mad*")), made(made("a")), made("a", 2, "p")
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


def test_every_method_of_django_redis_works_or_names_a_remedy():
    cache = Cache("memory://", {})
    for name in dir(RedisCache):
        if not name.startswith("_") and not hasattr(cache, name):
            with pytest.raises(Unsupported, match="get_redis_connection"):
                getattr(cache.client, name)
            assert hasattr(cache.get_client(), name)
    with pytest.raises(Unsupported, match="REDIS_CLIENT_CLASS"):
        _ = cache.get_client().connection_pool


def test_options_of_transport_and_encoding_are_ignored():
    options = {
        "CLIENT_CLASS": "django_redis.client.DefaultClient",
        "SERIALIZER": "django_redis.serializers.json.JSONSerializer",
        "CONNECTION_POOL_KWARGS": {"max_connections": 5},
        "PASSWORD": "secret",
    }
    cache = Cache("memory://", {"OPTIONS": options, "REVERSE_KEY_FUNCTION": str.upper})
    assert cache.set("key", 1) and cache.keys("*") == [":1:KEY"]


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"CLIENT_CLASS": "django_redis.client.HerdClient"}, "get_or_set"),
        ({"SERIALIZER": "shop.Encrypting"}, "remove SERIALIZER, or keep"),
        ({"MIN_IDLE": 1}, "min_idle. Remove"),
        ({}, "remove DJANGO_REDIS_CONNECTION_FACTORY"),
    ],
)
def test_an_option_whose_meaning_would_be_lost_is_refused(options, remedy):
    with override_settings(DJANGO_REDIS_CONNECTION_FACTORY="shop.Factory"):
        with pytest.raises(ImproperlyConfigured, match=remedy):
            Cache("memory://", {"OPTIONS": options}).get_client()


def test_a_raw_connection_behaves_like_redis_py(url, client):
    backend = {"BACKEND": "shmcache.django.Cache", "LOCATION": url}
    options = {"CONNECTION_POOL_KWARGS": {"decode_responses": True, "db": 2}}
    with override_settings(CACHES={"default": backend, "text": backend | {"OPTIONS": options}}):
        raw, text = get_redis_connection(), get_redis_connection("text", write=False)
    assert raw is Cache(url, {}).client.get_client() and raw.info("server")["redis_version"]
    assert raw.set("key", "one") and text.set("key", "two")
    assert (client.get("key"), raw.get("key"), text.get("key")) == (b"one", b"one", "two")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        raw.lpush("key", 1)
    with pytest.raises(redis.DataError, match="transaction"):
        raw.pipeline().set("key", 1).publish("news", 1).execute()
    with raw.pipeline() as pipeline, pytest.raises(redis.WatchError):
        pipeline.watch("key")
        client.set("key", "changed")
        pipeline.multi()
        pipeline.set("key", "lost").execute()


def test_redis_py_catches_the_errors_of_a_lock():
    cache = Cache("memory://", {})
    with pytest.raises(redis.exceptions.LockNotOwnedError) as raised, cache.lock("job"):
        with pytest.raises(redis.exceptions.LockError), cache.lock("job", blocking=False):
            pass
        cache.delete("job")
    copy = pickle.loads(pickle.dumps(raised.value))
    assert isinstance(copy, LockNotOwnedError) and (repr(copy), vars(copy)) == (
        repr(raised.value),
        vars(raised.value),
    )
    program = "import sys, shmcache.errors as e; e.LockError(); sys.exit('redis' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_signed_value_changes_its_version_with_its_ttl(url):
    cache = Cache(url, {"KEY_PREFIX": "versions"})
    cache.set("key", Fraction(1, 2), 9000)
    assert (
        asyncio.run(cache.aincr_version("key", 2)),
        asyncio.run(cache.adecr_version("key", version=3)),
    ) == (3, 2)
    assert cache.get("key", version=2) == Fraction(1, 2) and cache.ttl("key", version=2) > 8000
    with pytest.raises(ValueError, match="not found"):
        cache.incr_version("key")


def test_get_or_set_keeps_the_whole_timeout(url):
    cache = Cache(url, {})
    for key in map(str, range(10)):
        assert cache.get_or_set(key, int, 100_000) == 0 and cache.ttl(key) > 99_900
    assert cache._cache.stats()["hits"] == 0


def test_a_lock_is_neither_a_hit_nor_a_miss(url, client):
    def lookups():
        return client.info()["keyspace_hits"], client.info()["keyspace_misses"]

    def is_uncounted():
        before = lookups()
        with Cache(url, {}).lock("job", timeout=100) as lock:
            assert lock.owned() and lock.extend(1)
        return not lock.locked() and lookups() == before

    # A TCP cache of an earlier test may report its counts at any time.
    assert any(is_uncounted() for _ in range(5))


def test_a_failed_call_invalidates_only_what_it_made_outdated():
    with running_instance(ephemeral=False) as instance:
        cache = Cache(instance.url, {"OPTIONS": {"timeout": 0.3}})
        cache.set_many({"kept": 1, "replaced": 1})
        cache.set("kept", 2, version=2)
        instance.kill()
        assert not cache.set("replaced", 2, xx=True) and not cache.set("kept", 3, nx=True)
        with pytest.raises(ShmcacheError):
            cache.incr_version("kept")
        for url in (instance.url, f"{instance.url}-gone"):
            with pytest.raises(redis.ConnectionError):
                Cache(url, {"OPTIONS": {"timeout": 0.3}}).get_client().set("raw", 1)
        other = Cache(instance.url, {})
        assert (other.get("replaced"), other.get("kept"), other.get("kept", version=2)) == (None, 1, 2)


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


def test_aliases_that_have_lost_their_database_numbers_are_refused():
    def alias(**more):
        options = {"CLIENT_CLASS": "django_redis.client.DefaultClient"}
        return {"BACKEND": "shmcache.django.Cache", "LOCATION": "memory://", "OPTIONS": options, **more}

    with override_settings(CACHES={"default": alias(), "sessions": alias(), "pages": alias(KEY_PREFIX="p")}):
        assert caches["pages"].get("key") is None
        with pytest.raises(ImproperlyConfigured, match="own KEY_PREFIX"):
            caches["sessions"]


def test_redis_py_catches_replies_and_outages(url):
    raw = Cache(url, {}).get_client()
    with pytest.raises(redis.exceptions.NoScriptError):
        raw.evalsha("0" * 40, 0)
    results = raw.pipeline().set("text", "a").incr("text").execute(raise_on_error=False)
    assert isinstance(results[1], redis.ResponseError)
    away = Cache("shm://never-ran", {})
    with away._cache, pytest.raises(redis.ConnectionError):
        away.delete("key")


def test_the_options_of_django_s_redis_backend_are_accepted(instance):
    options = {
        "db": 1,
        "socket_timeout": 3,
        "pool_class": redis.BlockingConnectionPool,
        "ssl_cert_reqs": None,
    }
    for serializer in (
        RedisSerializer,
        RedisSerializer(),
        "django.core.cache.backends.redis.RedisSerializer",
    ):
        cache = Cache(instance.url, {"OPTIONS": options | {"serializer": serializer}})
        assert cache.set("key", 1) and cache.delete_many([]) is None and cache.delete_many(["key"]) == 1
    with pytest.raises(ImproperlyConfigured, match="remove serializer"):
        Cache(instance.url, {"OPTIONS": {"serializer": "shop.Encrypting"}})


def test_the_backend_offers_tags_and_memoize(instance):
    cache = Cache(instance.url, {"KEY_PREFIX": "shop"})
    square = cache.shmcache.memoize(tags=["maths"])(lambda number: Fraction(number) ** 2)
    assert square(3) == square(3) == 9 and square.cache_info().hits == 1
    cache.shmcache.delete_tag("maths")
    assert square(3) == 9 and square.cache_info().misses == 2
    cache.clear()
    assert not cache.get_client().keys()
