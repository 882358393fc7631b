"""Both Python clients over TCP, plain and with CURVE: bundles, late replies, shared clients."""

import asyncio
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

import shmcache
from shmcache._engine import open_lines
from shmcache.client.routing import exchange, router_route
from shmcache.client.transport import liveness
from tests.security.conftest import router_figures
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.tiers import scaled

KEYS = [f"key{number}" for number in range(200)]
both_clients = pytest.mark.parametrize("module", [shmcache, shmcache.aio], ids=["sync", "asyncio"])


@pytest.fixture(scope="module", params=["plain", "curve"])
def site(request, keys):
    is_secured = request.param == "curve"
    options = {"curve": "on", **keys.of_server} if is_secured else {}
    with (
        running_instance(workers=scaled(4, 64), memory="1GB", **options) as found,
        shmcache.connect(found.url, timeout=30) as local,
    ):
        own = {"timeout": 30} | (keys.of_client() if is_secured else {})
        yield SimpleNamespace(instance=found, local=local, options=own)


@contextlib.contextmanager
def connected(module, url, **options):
    """A client, and a function that makes a call's result from what its method returns."""
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        client = module.connect(url, **options)
        result = loop.run_until_complete if module is shmcache.aio else lambda found: found
        try:
            for _ in range(2):
                result(client.ping())
            yield client, result
        finally:
            result(client.close())


def counting(client):
    pipeline = client.pipeline()
    for number, key in enumerate(KEYS):
        pipeline.incrby(key, number)
    return pipeline


@both_clients
def test_a_pipeline_is_one_message(site, module, monkeypatch):
    monkeypatch.setattr(liveness, "CLIENT_PING_AFTER_S", 60)
    site.local.delete(*KEYS)
    with connected(module, site.instance.tcp, **site.options) as (client, result):
        mixed = client.pipeline().set(KEYS[1], "a").mget(KEYS[:9]).delete(*KEYS).get(KEYS[2])
        of_mixed = [True, [b"0", b"a", *(b"%d" % number for number in range(2, 9))], len(KEYS), None]
        for pipeline, expected in ((counting(client), list(range(len(KEYS)))), (mixed, of_mixed)):
            before = router_figures(site.instance)["requests"]
            assert result(pipeline.execute()) == expected
            assert router_figures(site.instance)["requests"] == before + 2, "with the request for this figure"


@pytest.mark.slow_after_first
@both_clients
def test_pipelines_with_large_requests_and_replies(site, module):
    values = {key: key.encode() * (1 << number) for number, key in enumerate(KEYS[:21])}
    with connected(module, site.instance.tcp, **site.options) as (client, result):
        pipeline = client.pipeline()
        for key, value in values.items():
            pipeline.set(key, value).getdel(key)
        assert result(pipeline.execute())[1::2] == list(values.values())


def waiters(client):
    yield from exchange.exchange(
        client._route, [request := exchange.calling("leases")], client._deadline(None)
    )
    return exchange.sole(request)["waiters"]


@both_clients
@pytest.mark.slow_after_first
def test_a_request_that_a_killed_router_has_lost_is_repeated(site, module):
    site.local.delete("lost")
    with (
        connected(module, site.instance.tcp, **site.options) as (client, result),
        ThreadPoolExecutor(1) as pool,
    ):
        router = psutil.Process(site.instance.router_pid())
        with contextlib.suppress(ProcessLookupError), stopped(router.pid):
            is_set = pool.submit(lambda: result(client.set("lost", "found")))
            with pytest.raises(TimeoutError):
                is_set.result(0.1)
            router.kill()
        assert (is_set.result(), site.local.get("lost")) == (True, b"found")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("address", ["tcp", "url"])
def test_threads_with_loops_of_their_own_share_an_asyncio_client(site, address):
    client = shmcache.aio.connect(getattr(site.instance, address), **site.options)
    site.local.delete(*KEYS)
    before = open_lines()

    async def count(key):
        return [await client.incr(key) for _ in range(50)]

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda key: asyncio.run(count(key)), KEYS[:20])) == [list(range(1, 51))] * 20
    asyncio.run(client.aclose())
    assert open_lines() <= before


@pytest.mark.parametrize("address", ["tcp", "url"])
def test_a_call_in_flight_gets_its_reply_after_aclose(site, address):
    async def run():
        before = open_lines()
        client = await shmcache.aio.connect(getattr(site.instance, address), **site.options)
        await client.set("", 1)
        with stopped(site.instance.worker_pid(0)):
            counted = asyncio.create_task(client.incr(""))
            await asyncio.sleep(0)
            await client.aclose()
        assert await counted == 2
        assert open_lines() <= before

    asyncio.run(run())


@pytest.mark.slow_after_first
def test_a_burst_of_first_calls_shares_the_topology_and_waits_at_the_routers_limit(site, monkeypatch):
    asked, calling = [], router_route.calling
    monkeypatch.setattr(
        router_route, "calling", lambda *call, **more: asked.append(call) or calling(*call, **more)
    )
    site.local.delete("")

    async def run():
        async with contextlib.aclosing(shmcache.aio.connect(site.instance.tcp, **site.options)) as client:
            refused = router_figures(site.instance)["refused"]
            with stopped(site.instance.worker_pid(0)):
                counts = asyncio.gather(*(client.incr("") for _ in range(1100)))
                await asyncio.to_thread(
                    wait_until, lambda: router_figures(site.instance)["refused"] > refused
                )
            return await counts

    assert sorted(asyncio.run(run())) == list(range(1, 1101))
    assert len(asked) < 500


def test_concurrent_calls_survive_a_wrong_idea_of_the_servers_clock(site):
    async def run():
        async with shmcache.aio.connect(site.instance.tcp, **site.options) as client:
            channel = client._channels.channel(site.instance.tcp)
            now = time.monotonic()
            channel._connection.peer.clock.learn(int((now - 100) * 1e6), now, now)
            channel._advance()
            return await asyncio.gather(*(client.set(key, 1) for key in KEYS[:10]))

    assert all(asyncio.run(run()))
