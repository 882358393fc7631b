"""A dropped write never leaves its old value readable, and an outage concerns only its shard."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from unittest import mock

import pytest
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE

import shmcache
from shmcache import django
from shmcache.cache.drivers import run
from shmcache.cache.outages.repair import repair_key
from shmcache.cachelib import ShmCache
from shmcache.errors import ShmcacheError
from shmcache.protocol.commands import slot_of_key
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

TIMEOUT_S = 1


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, worker_timeout=0) as found:
        yield found


def keys_of(client, shard, prefix):
    shard_of = client.attachment.slots.shard_of
    return (key for key in map(str, count()) if shard_of[slot_of_key(prefix + key)] == shard)


def dropping(cache):
    return contextlib.nullcontext() if cache._state.is_local else pytest.raises(ShmcacheError)


@pytest.mark.alone
def test_a_stopped_worker_costs_only_its_own_writes(make, instance, client, prefix):
    cache = make(when_down="load", timeout=TIMEOUT_S)
    healthy, down = keys_of(client, 0, prefix), keys_of(client, 1, prefix)
    a, b, c, d, x, y, z = (next(keys) for keys in [healthy] * 4 + [down] * 3)
    client.mset({prefix + key: "old" for key in (a, b, x, y)})
    assert wait_until(lambda: cache.get(x)) == "old"
    with stopped(instance.worker_pid(1)):
        with dropping(cache):
            cache.set_many({a: "new", x: "new"})
        cache.set(b, "new")
        with dropping(cache):
            cache.set(y, "new")
        assert cache.get_many([a, b, x, y]) == {a: "new", b: "new"}
        assert (cache.view(x), cache.ttl(x), cache.add(c, 1)) == (None, None, True)
        assert cache.get_or_compute_many([z, d], list) == {z: z, d: d}
        assert client.exists(prefix + d) and cache.stats()["dropped"] == (3 if cache._state.is_local else 1)
    wait_until(lambda: cache._state.outage.down is None)
    assert (cache.get(x), cache.incr(y)) == (None, 1)
    wait_until(lambda: not client.exists(prefix + x), 30)
    wait_until(lambda: cache.set(x, "newer") or cache.get(x), 30)
    assert cache.get(y) == 1


class Writer:
    """One way to write a value that is dropped, and to read it."""

    def __init__(self, cache, write, read, first=None):
        self.cache, self.write, self.read, self.first = cache, write, read, first or write


def django_writer(url):
    with mock.patch.object(django, "_secrets", list), mock.patch.object(django, "_shared", {}):
        backend = django.Cache(url, {"OPTIONS": {"timeout": TIMEOUT_S}})
    return Writer(backend._cache, lambda value: backend.set("k", value), lambda: backend.get("k"))


def writers_of(instance):
    def cache(name, url=instance.url, **options):
        return shmcache.Cache(url, prefix=name, timeout=TIMEOUT_S, **options)

    def setter(one, write=None, read=None):
        def put(value):
            with contextlib.suppress(*[ShmcacheError] * (not one._state.is_local)):
                one.set("k", value, tags=["t"] * (one is tagged))

        return Writer(one, write or put, read or (lambda: one.get("k")), put)

    def failing(invalidate, name):
        def write(_):
            with pytest.raises(ShmcacheError):
                invalidate(name)

        return write

    tagged, viewed, zero, touched, deleted, memo = map(cache, "abcdef")
    source, reader = ["old"], cache("shared")

    @memo.memoize(key="k")
    def function():
        return source[0]

    def refresh(value):
        source[0] = value
        function.refresh()

    lib = ShmCache(instance.url, timeout=TIMEOUT_S)
    region = make_region().configure("shmcache", arguments={"url": instance.url, "timeout": TIMEOUT_S})
    return {
        "set": setter(cache("set")),
        "near": setter(cache("near", instance.tcp, near=10)),
        "another object": setter(cache("shared"), read=lambda: reader.get("k")),
        "view": setter(viewed, read=lambda: (view := viewed.view("k")) and str(view, "utf-8")),
        "ttl=0": setter(zero, lambda value: zero.set("k", value, 0)),
        "touch": setter(touched, lambda _: touched.touch("k", 0)),
        "delete": setter(deleted, failing(deleted.delete, "k")),
        "delete_tag": setter(tagged, failing(tagged.delete_tag, "t")),
        "refresh": Writer(memo, refresh, lambda: memo.get("k")),
        "django": django_writer(instance.url),
        "cachelib": Writer(lib._cache, lambda value: lib.set("k", value), lambda: lib.get("k")),
        "dogpile": Writer(
            region.backend._cache,
            lambda value: region.set("k", value),
            lambda: None if (value := region.get("k")) is NO_VALUE else value,
        ),
    }


def test_no_old_value_is_read_during_an_outage_or_after_the_warm_restart():
    with running_instance(workers=1) as instance, contextlib.ExitStack() as stack:
        writers = writers_of(instance)
        pool = stack.enter_context(ThreadPoolExecutor(len(writers)))

        def read_all():
            return dict(zip(writers, pool.map(lambda writer: writer.read(), writers.values()), strict=True))

        for writer in writers.values():
            stack.callback(writer.cache.close)
            wait_until(lambda writer=writer: (writer.first("old"), writer.read())[1] == "old", 30)
        (plain := writers["set"].cache).set("untouched", "old")
        instance.kill()
        list(pool.map(lambda writer: writer.write("new"), writers.values()))
        assert read_all() == dict.fromkeys(writers)
        instance.start()
        assert read_all() == dict.fromkeys(writers)
        wait_until(lambda: plain.get("untouched") == "old" and not plain.client.exists("setk"), 30)
        assert read_all() == dict.fromkeys(writers)


def test_more_dropped_writes_than_the_list_holds(instance, client, prefix, monkeypatch):
    monkeypatch.setattr("shmcache.cache.outages.dropped.DROPPED_KEYS_MAX", 5)
    down = keys_of(client, 1, prefix)
    *keys, untouched = (next(down) for _ in range(51))
    with shmcache.Cache(instance.tcp, prefix=prefix, timeout=TIMEOUT_S) as cache:
        client.mset({prefix + key: "old" for key in (*keys, untouched)})
        wait_until(lambda: cache.get(untouched))
        with stopped(instance.worker_pid(1)):
            with pytest.raises(ShmcacheError):
                cache.set_many(dict.fromkeys(keys, "new"))
            assert cache.get_many(keys) == {} and len(cache._state.dropped.versions) == 5
        wait_until(lambda: cache._state.outage.down is None)
        assert cache.get_many(keys) == {} and cache.incr(keys[-1]) == 1
        wait_until(lambda: not cache._state.is_degraded, 30)
        assert cache.get_many([*keys, untouched]) == {keys[-1]: 1, untouched: "old"}


def test_a_late_repair_spares_the_next_write(local, prefix):
    driver, dropped, name = local._threads.driver, local._state.dropped, f"{prefix}k".encode()
    for overtaken in ("KEYSTAMP", "CHECKSTAMP"):

        async def send(*commands, overtaken=overtaken):
            if commands[0][0] == overtaken:
                local.set("k", "new")
            return await driver.send(*commands)

        local.set("k", "old")
        dropped.add([name])
        run(repair_key(send, dropped, name))
        assert local.get("k") == "new"
