"""The application's code runs in Django's thread, also for async methods, so it sees the request's tenant."""

import asyncio
import threading

import pytest
from asgiref.sync import sync_to_async
from django.utils.functional import SimpleLazyObject, lazystr

from shmcache.django import Cache
from tests.backends.test_django import _django  # noqa: F401

# As a database connection, it belongs to one thread.
connection = threading.local()


def tenant():
    return getattr(connection, "tenant", "public")


def tenant_key(key, prefix, version):
    return f"{tenant()}:{prefix}:{version}:{key}"


class Tenant:
    def __str__(self):
        return tenant()


class TenantCache(Cache):
    def make_key(self, key, version=None):
        return tenant_key(key, self.key_prefix, version)


def patched(url, name, value):
    cache = Cache(url, {})
    setattr(cache, name, value)
    return cache


WAYS = {
    "key function": lambda url: (Cache(url, {"KEY_FUNCTION": tenant_key}), "page", None),
    "assigned key function": lambda url: (patched(url, "key_func", tenant_key), "page", None),
    "subclass": lambda url: (TenantCache(url, {}), "page", None),
    "patch": lambda url: (
        patched(url, "make_key", lambda key, version: tenant_key(key, "", 1)),
        "page",
        None,
    ),
    "lazy prefix": lambda url: (patched(url, "key_prefix", lazystr(Tenant())), "page", None),
    "lazy key": lambda url: (Cache(url, {}), lazystr(Tenant()), None),
    "lazy version": lambda url: (Cache(url, {}), "page", Tenant()),
}


@pytest.mark.parametrize("way", WAYS)
def test_tenants_have_their_own_values_and_deletions(instance, way):
    cache, key, version = WAYS[way](instance.url)

    async def request(name):
        await sync_to_async(setattr)(connection, "tenant", name)
        assert await cache.aget(key, None, version) is None
        assert await cache.aadd(key, 1, 60, version)
        assert await cache.aincr(key, 1, version) == 2
        assert await cache.atouch(key, 90, version)
        assert await cache.adelete(key, version)
        assert await cache.aget_or_set(key, lambda: name, 60, version) == name
        await cache.aset(key, f"page of {name}", 60, version)
        assert await sync_to_async(cache.get)(key, None, version) == f"page of {name}"
        assert await cache.aget_or_set(key, "other", 60, version) == f"page of {name}"
        assert [*(await cache.aget_many([key], version)).values()] == [f"page of {name}"]

    # The event loop's thread has no tenant.
    cache.set(key, "public page", 60, version)
    for name in ("ann", "bob"):
        asyncio.run(request(name))
    assert cache.get(key, None, version) == "public page"


unpickled_in = set()


def note_thread():
    unpickled_in.add(threading.current_thread())
    return 7


@pytest.mark.parametrize("size", [1, 1000, 100_000])
def test_no_value_is_unpickled_in_the_event_loop(instance, size):
    class Loader:
        def __reduce__(self):
            return note_thread, ()

    cache, value = Cache(instance.url, {}), [Loader(), bytes(size)]
    cache.set("row", value)
    unpickled_in.clear()

    async def main():
        assert (await cache.aget("row"))[0] == (await cache.aget_or_set("row", 1))[0] == 7
        assert (await cache.aget_many(["row"]))["row"][0] == 7
        assert await cache.ahas_key("row") and await cache.atouch("row") and not await cache.aadd("row", 1)
        with pytest.raises(TypeError):
            await cache.aincr("row")

    asyncio.run(main())
    assert unpickled_in and threading.current_thread() not in unpickled_in


def test_lazy_keys_and_timeouts_are_evaluated_in_the_thread(instance):
    cache, threads = Cache(instance.url, {}), set()

    class Timeout:
        def __float__(self):
            threads.add(threading.current_thread())
            return 60.0

    def keys():
        threads.add(threading.current_thread())
        return ["key"]

    async def main():
        await cache.aset("key", 1, Timeout())
        assert await cache.atouch("key", Timeout())
        assert await cache.aget_many(SimpleLazyObject(keys)) == {"key": 1}

    cache.set("key", 0)
    asyncio.run(main())
    assert threads and threading.current_thread() not in threads


@pytest.mark.parametrize("method", ["get", "get_many", "get_or_set"])
def test_a_replaced_read_sees_the_call(instance, method):
    cache = patched(instance.url, method, lambda *_: "traced")
    cache.set("key", 1)
    assert (
        asyncio.run(getattr(cache, f"a{method}")(["key"] if method == "get_many" else "key", 1)) == "traced"
    )
