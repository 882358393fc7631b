"""A `set` that the server did not get returns normally only if the old value can never be read again."""

import asyncio
import contextlib
import time

import pytest
from dogpile.cache import make_region

import shmcache
from shmcache.cachelib import ShmCache
from shmcache.django import Cache as DjangoCache
from shmcache.errors import InstanceNotFound, Unavailable
from tests.backends.test_django_extras import _django  # noqa: F401
from tests.outages import oracle
from tests.outages.conftest import TIMEOUT_S
from tests.support.instance import running_instance, wait_until
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

OUTAGE = (Unavailable, TimeoutError, InstanceNotFound)


def writes(url, stack):
    """Every way to replace a value."""
    options = {"timeout": TIMEOUT_S}
    cache, loop_cache = shmcache.Cache(url, **options), shmcache.aio.Cache(url, **options)
    site, lib = DjangoCache(url, {"OPTIONS": options}), ShmCache(url, **options)
    region = make_region().configure("shmcache", arguments={"url": url, **options})
    role = cache.memoize(lambda: "guest", key="role")
    run = stack.enter_context(asyncio.Runner()).run
    stack.callback(lambda: run(loop_cache.close()))
    for one in (cache, site.shmcache, lib._cache, region.backend._cache):
        stack.callback(one.close)
    return {
        "set": lambda: cache.set("role", "guest"),
        "ttl=0": lambda: cache.set("role", "guest", 0),
        "tags": lambda: cache.set("role", "guest", tags=["user"]),
        "view": lambda: cache.set("role", b"guest", view=True),
        "set_many": lambda: cache.set_many({"role": "guest"}),
        "refresh": role.refresh,
        "asyncio": lambda: run(loop_cache.set("role", "guest")),
        "django": lambda: site.set("role", "guest"),
        "django xx": lambda: site.set("other", "guest", xx=True),
        "django set_many": lambda: site.set_many({"role": "guest"}),
        "django aset": lambda: run(site.aset("role", "guest")),
        "cachelib": lambda: lib.set("role", "guest"),
        "dogpile": lambda: region.set("role", "guest"),
    }


def succeeds(write):
    with contextlib.suppress(*OUTAGE):
        write()
        return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "stop"])
@pytest.mark.parametrize("copy", ["none", "over TCP", "data directory", "ephemeral with a disk", "replica"])
def test_a_dropped_set_raises_unless_its_mark_lasts_as_long_as_the_data(copy, fault, tmp_path):
    options = {"data_dir": tmp_path} if copy in ("data directory", "ephemeral with a disk") else {}
    options |= {"relay_listen": "tcp://127.0.0.1:0"} if copy == "replica" else {}
    with running_instance(ephemeral="ephemeral" in copy, **options) as node, contextlib.ExitStack() as stack:
        ways = writes(node.tcp if copy == "over TCP" else node.url, stack)
        for write in ways.values():
            wait_until(lambda write=write: succeeds(write))
        getattr(node, fault)()
        # The first call of a cache meets the outage, and the later ones know of it.
        assert {name: succeeds(write) for name, write in ways.items()} == dict.fromkeys(ways, copy == "none")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_no_old_value_returns_after_a_reboot_or_a_tcp_writer_s_exit():
    findings, counts = oracle.run_with_reboots(
        scaled(["reboot"], ["reboot", "kill", "stop"] * 4), run_seed(), calls=60
    )
    assert not findings and counts["failed writes"] and counts["hits"]


def test_loads_do_not_raise_and_django_can_ignore_the_error(instance, make):
    cache, options = make(instance.tcp), {"timeout": TIMEOUT_S, "IGNORE_EXCEPTIONS": True}
    site = DjangoCache(instance.tcp, {"OPTIONS": options})
    instance.kill()
    assert cache.get_or_compute("key", lambda: 1) == cache.memoize(lambda: 1)() == 1
    assert cache.get_or_compute_many([2], lambda numbers: numbers) == {2: 2}
    assert site.set("key", 1) is site.set_many({"key": 1}) is asyncio.run(site.aset("key", 1)) is None


@pytest.mark.parametrize("is_async", [False, True])
def test_the_client_of_a_cache_knows_of_its_outage(instance, is_async):
    cache = (shmcache.aio.Cache if is_async else shmcache.Cache)(instance.url, timeout=TIMEOUT_S)
    with asyncio.Runner() as runner:

        def done(result):
            return runner.run(result) if is_async else result

        wait_until(lambda: succeeds(lambda: done(cache.client.rpush("jobs", "a"))))
        instance.kill()
        done(cache.set("key", 1))
        began = time.monotonic()
        with pytest.raises(Unavailable):
            done(cache.client.execute_command("RPUSH", "jobs", "b", timeout=60))
        with pytest.raises(Unavailable):
            done(cache.client.pipeline().rpush("jobs", "b").execute(timeout=60))
        assert time.monotonic() - began < 30
        assert done(cache.client.pipeline().lindex("jobs", -1).execute()) == [b"a"]
        assert done(cache.client.lindex("jobs", -1)) == b"a"
        instance.start()
        wait_until(lambda: succeeds(lambda: done(cache.client.set("key", 2))))
        done(cache.close())
