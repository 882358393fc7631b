"""What Django's own suite (scripts/test-backends) does not check."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction

import django
import pytest
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import CacheKeyWarning, caches
from django.core.exceptions import ImproperlyConfigured
from django.http import Http404, HttpResponse
from django.test import Client, override_settings
from django.urls import path
from django.views.decorators.cache import cache_page

from shmcache.django import Cache, _shared
from shmcache.errors import InstanceNotFound
from tests.metrics.test_labels import USER, functions, profile
from tests.support.instance import running_instance, wait_until


@pytest.fixture(scope="module", autouse=True)
def _django(instance):
    if not settings.configured:
        settings.configure(SECRET_KEY="first", ALLOWED_HOSTS=["*"], LOGGING_CONFIG=None, TIME_ZONE=None)
        django.setup()
    yield
    while _shared:
        _shared.popitem()[1].close()


def test_a_site_keeps_sessions_and_pages(url):
    rendered = []

    def visits(request):
        request.session["visits"] = request.session.get("visits", 0) + 1
        return HttpResponse(request.session["visits"])

    def page(request):
        rendered.append(request)
        return HttpResponse(len(rendered))

    with override_settings(
        CACHES={"default": {"BACKEND": "shmcache.django.Cache", "LOCATION": url}},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=(path("visits", visits), path("page", cache_page(600)(page))),
        USE_TZ=False,
    ):
        one, other = Client(), Client()
        assert [browser.get("/visits").content for browser in (one, one, other)] == [b"1", b"2", b"1"]
        assert [browser.get("/page").content for browser in (one, other)] == [b"1", b"1"]
        caches["default"].clear()
        assert one.get("/page").content == b"2"


def test_metrics_name_the_loader_of_get_or_set():
    with running_instance(metrics="127.0.0.1:0") as instance:
        cache = Cache(instance.url, {"KEY_PREFIX": "shop", "KEY_FUNCTION": lambda key, prefix, version: f"{version}.{key}(1)"})
        assert [cache.get_or_set(USER, profile, version=USER) for _ in range(3)] == [USER] * 3
        _shared.popitem()[1].close()
        assert [functions(instance, metric) for metric in ("loads", "hits")] == [{"django:shop:profile(*)": count} for count in (1, 2)]


@pytest.mark.parametrize("fails", [False, True])
def test_get_or_set_loads_once_unless_the_load_fails(url, fails):
    """Different options give the two backends a client each, as two processes have."""
    first, second = Cache(url, {}), Cache(url, {"OPTIONS": {"timeout": 30}})
    loading, waits = threading.Event(), second._cache.stats()["waits"]

    def load():
        loading.set()
        wait_until(lambda: second._cache.stats()["waits"] > waits)
        if fails:
            raise Http404
        return "first"

    with ThreadPoolExecutor() as pool:
        loaded = pool.submit(first.get_or_set, "key", load)
        assert loading.wait(30)
        assert second.get_or_set("key", lambda: "second") == ("second" if fails else "first")
        assert isinstance(loaded.exception(), Http404) if fails else loaded.result() == "first"


def test_a_value_that_is_set_during_the_load_wins(url):
    cache = Cache(url, {})
    assert cache.get_or_set("key", lambda: cache.set("key", "set") or "loaded") == "set"


def test_async_methods(url, client):
    cache = Cache(url, {})

    async def main():
        assert await cache.aset_many({"count": 0, "none": None}, 9000, version=2) == []
        assert sorted(await asyncio.gather(*(cache.aincr("count", version=2) for _ in range(9)))) == [*range(1, 10)]
        assert client.ttl("django:::2:count") > 8000
        assert await cache.aget_many(iter(["count", "none", "other"]), version=2) == {"count": 9, "none": None}
        assert [await cache.aget_or_set("key", load) for load in (list, dict)] == [[], []]
        await cache.adelete_many(["count"], version=2)
        assert [await cache.aget(key, "missing", 2) for key in ("count", "none")] == ["missing", None]

    asyncio.run(main())


def test_the_next_request_reads_without_connecting_and_without_a_thread(instance):
    """Under ASGI each request makes a backend and closes it. No loop runs here, so no call can wait."""
    earlier = Cache(instance.url, {})
    earlier.set("key", half := [1, 2])
    earlier.close()
    cache = Cache(instance.url, {})
    for call, expected in [
        (cache.aget("key"), half),
        (cache.ahas_key("other"), False),
        (cache.aget_many(["key", "other"]), {"key": half}),
        (cache.aget_or_set("key", list), half),
    ]:
        with pytest.raises(StopIteration) as end:
            call.send(None)
        assert end.value.value == expected


def test_secret_key_rotation(url):
    Cache(url, {}).set("old", Fraction(1, 2))
    with override_settings(SECRET_KEY="second", SECRET_KEY_FALLBACKS=["first"]):
        assert Cache(url, {}).get("old") == Fraction(1, 2)
        Cache(url, {}).set("new", Fraction(1, 3))
    with override_settings(SECRET_KEY="second"):
        assert Cache(url, {}).get_many(["old", "new"]) == {"new": Fraction(1, 3)}


def test_clear_leaves_other_keys(url, client):
    client.set("foreign", 1)
    backends = [Cache(url, {"KEY_PREFIX": prefix}) for prefix in ("", "a", "a:b", "ab")]
    for cache in backends:
        cache.set("key", 1)
    for cache in backends:
        assert "key" in cache
        cache.clear()
    assert client.keys("*") == [b"foreign"]


def test_without_a_server_a_site_loads_its_values_and_cannot_set_them(instance):
    """After a reboot, the instance may yet load the old value from disk."""
    cache = Cache(f"{instance.url}-gone", {"OPTIONS": {"timeout": 0.1, "MAX_ENTRIES": 5}})
    with pytest.raises(InstanceNotFound):
        cache.set_many({"key": 1})
    assert cache.get_or_set("key", lambda: 2) == 2


@pytest.mark.parametrize("prefix", [None, "own-sessions:"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_new_session_fails_at_once_without_a_server(instance, prefix, is_async):
    location = f"{instance.url}-gone"
    with override_settings(CACHES={"default": {"BACKEND": "shmcache.django.Cache", "LOCATION": location, "OPTIONS": {"timeout": 0.1}}}):
        session = (type("Store", (SessionStore,), {"cache_key_prefix": prefix}) if prefix else SessionStore)()
        with pytest.raises(InstanceNotFound, match="-gone"):
            asyncio.run(session.acreate()) if is_async else session.create()
        assert caches["default"].add("key", 1) is False
        assert caches["default"].get_or_set("key", 2) == 2


@pytest.mark.slow
def test_bad_settings_are_named(instance):
    with pytest.raises(ImproperlyConfigured, match="LOCATION"):
        Cache({"url": instance.url}, {})
    with pytest.raises(ImproperlyConfigured, match="colour"):
        Cache(instance.url, {"OPTIONS": {"colour": "x"}})


def test_async_hits_let_other_tasks_run(instance):
    cache = Cache(instance.url, {})
    cache.set("key", 1)

    async def repeat(call, *arguments):
        other = asyncio.create_task(asyncio.sleep(0))
        for _ in range(1_000):
            await call(*arguments)
        assert other.done(), call

    for case in [(cache.aget, "key"), (cache.aget_many, ["key"]), (cache.aget_or_set, "key", 1)]:
        asyncio.run(repeat(*case))


def test_a_tracer_of_get_sees_get_or_set(url):
    cache, found = Cache(url, {}), []
    get, misses = cache.get, cache._cache.stats()["misses"]
    cache.get = lambda *args, **kwargs: found.append(get(*args, **kwargs)) or found[-1]
    assert [cache.get_or_set("traced", load) for load in (lambda: None, lambda: 1)] == [None, None]
    assert (found, cache._cache.stats()["misses"]) == ([cache._missing_key, None], misses + 1)


@pytest.mark.parametrize("key", ["a b", "a\n", "\0", "\x7f", "k" * 248], ids=range(5))
def test_keys_that_memcached_refuses_get_djangos_warning(instance, key):
    with pytest.warns(CacheKeyWarning):
        Cache(instance.url, {}).get(key)
