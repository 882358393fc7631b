"""The storages of `shmcache.ratelimit`, through the real `limits` library."""

import asyncio
import inspect
import random
import runpy
import time

import limits
import pytest
from limits.errors import StorageError
from limits.storage import storage_from_string

import shmcache.ratelimit
import shmcache.testing
from shmcache.errors import ConfigError, InstanceNotFound
from tests.support.instance import running_instance

LIMIT = limits.parse("3/hour")


@pytest.fixture(autouse=True)
def in_memory(monkeypatch):
    """So `shm://` does not reach this machine's instance."""
    monkeypatch.setenv("SHMCACHE_URL", "memory://")
    yield
    shmcache.testing.reset()


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def check_strategies(uri):
    storage, other = (storage_from_string(uri, key_prefix=prefix, timeout=30) for prefix in ("a*", "a*:b"))
    library = limits.aio if uri.startswith("async+") else limits
    assert await done(storage.check())
    await done(other.incr("kept", 900))
    for strategy in library.strategies.STRATEGIES.values():
        limiter, began = strategy(storage), time.time()
        assert await done(limiter.hit(LIMIT, "ann", cost=2))
        reset_time, remaining = await done(limiter.get_window_stats(LIMIT, "ann"))
        assert remaining == 1 and began <= reset_time < time.time() + 3602
        assert [await done(limiter.hit(LIMIT, user)) for user in ("ann", "ann", "bob")] == [True, False, True]
        assert not await done(limiter.test(LIMIT, "ann"))
        await done(limiter.clear(LIMIT, "ann"))
        assert await done(limiter.hit(LIMIT, "ann", cost=3))
        assert await done(storage.reset()) == 2
    assert await done(other.reset()) == 1
    for one in (storage, other):
        await done(getattr(one, "bridge", one).storage.close())


@pytest.mark.parametrize("uri", ["shm://", "async+shm://"])
def test_each_strategy_in_memory(uri):
    asyncio.run(check_strategies(uri))


@pytest.mark.slow
def test_each_strategy_with_a_named_instance():
    with running_instance(workers=2) as instance:
        for uri in (instance.url, f"shm+{instance.tcp}"):
            asyncio.run(check_strategies(uri))
            asyncio.run(check_strategies(f"async+{uri}"))


@pytest.mark.parametrize("name", limits.strategies.STRATEGIES)
def test_time_frees_a_user_but_clearing_the_cache_does_not(name):
    limiter = limits.strategies.STRATEGIES[name](storage_from_string("shm://"))
    for _ in range(2):
        assert limiter.hit(LIMIT, cost=3)
        with shmcache.Cache() as cache:
            cache.clear()
        assert not limiter.hit(LIMIT, cost=2**63 - 1) and not limiter.hit(LIMIT)
        shmcache.testing.Clock(limiter.storage.storage).advance(7201)


def test_hits_do_not_prolong_a_fixed_window():
    storage, counts = storage_from_string("shm://"), []
    for _ in range(3):
        counts.append(storage.incr("k", 3600))
        shmcache.testing.Clock(storage.storage).advance(2000)
    assert counts == [1, 2, 1]


@pytest.mark.parametrize("limit", [0, 1, 7, 2500])
def test_the_moving_window_acts_like_the_script_of_the_library(limit):
    storage, pick, now = storage_from_string("shm://"), random.Random(limit), 0.5
    client = storage.storage
    theirs = client.register_script(limits.storage.RedisStorage.SCRIPT_ACQUIRE_MOVING_WINDOW)
    for _ in range(60):
        now += pick.choice([0, 300, 600])
        args = [now, limit, 900, pick.choice([1, pick.randint(0, limit + 1)])]
        assert bool(storage.lua_acquire_moving_window(["ours"], args)) == bool(theirs(["theirs"], args))
        assert client.lrange("ours", 0, -1) == client.lrange("theirs", 0, -1)


def test_each_project_has_its_own_limits(tmp_path):
    def count(project, **options):
        path = tmp_path / project / "app.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"import limits\nstorage = limits.storage.storage_from_string('shm://', **{options})")
        return runpy.run_path(str(path))["storage"].incr("k", 900)

    assert [count(project) for project in "aba"] == [1, 1, 2]
    assert [count(project, key_prefix="shop") for project in "ab"] == [1, 2]


@pytest.mark.parametrize("option", ["key_prefix", "timeout", "socket_timeout"])
def test_a_bad_option_is_named(option):
    with pytest.raises(ConfigError, match=option):
        storage_from_string("shm://", **{option: -1})


@pytest.mark.parametrize("uri", ["shm://no-such-limits", "async+shm://no-such-limits"])
def test_a_named_instance_is_not_started(uri):
    assert not asyncio.run(done(storage_from_string(uri).check()))
    for options, error in (({}, StorageError), ({"wrap_exceptions": False}, InstanceNotFound)):
        with pytest.raises(error):
            asyncio.run(done(storage_from_string(uri, **options).incr("k", 1)))


@pytest.mark.parametrize("library", [limits, limits.aio], ids=["sync", "async"])
def test_an_application_may_change_its_strategy(library):
    async def main():
        storage = storage_from_string("shm://" if library is limits else "async+shm://")
        limiters = [strategy(storage) for strategy in library.strategies.STRATEGIES.values()]
        return [await done(limiter.hit(LIMIT, cost=3)) for limiter in limiters * 2]

    assert asyncio.run(main()) == [True] * 3 + [False] * 3
