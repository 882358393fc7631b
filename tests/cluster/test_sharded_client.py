"""The native client in a cluster of two replica sets."""

import asyncio
import inspect
import os
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
import shmcache.aio
from shmcache.errors import CrossSlot, ResponseError, WatchError, WrongSet
from tests.support.instance import running_instance, wait_until
from tests.support.sharded import sharded_cluster
from tests.support.signals import stopped
from tests.support.tiers import scaled

TIMEOUT_S = 30
KEYS = [f"key{number}" for number in range(24)]
LIBRARY = "#!lua name=lib\nredis.register_function('name', function(keys) return keys[1] end)"


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, failover_after="20s") as found:
        yield found


@pytest.fixture(scope="module")
def plain():
    with running_instance(workers=1) as found:
        yield found


def url_of(cluster, way):
    first, second = cluster.running()
    return {"shm": first.url, "tcp": second.tcp, "both": [first.tcp, second.tcp]}[way]


@pytest.fixture(params=["shm", "tcp"])
def client(request, cluster):
    with shmcache.connect(url_of(cluster, request.param), timeout=TIMEOUT_S) as found:
        found.flushall()
        yield found


def random_command(chance):
    key, some = chance.choice(KEYS), chance.choices(KEYS, k=chance.randint(1, 6))
    value = chance.randrange(100)
    return chance.choice(
        [
            ("set", key, value),
            ("get", key),
            ("incr", key),
            ("hset", key, "field", value),
            ("hget", key, "field"),
            ("hscan", key),
            ("rpush", key, value),
            ("lrange", key, 0, -1),
            ("mset", {one: chance.randrange(100) for one in some}),
            ("mget", some),
            ("delete", *some[:2]),
            ("unlink", *some[:2]),
            ("exists", *some),
            ("touch", *some),
            ("copy", key, f"{{{key}}}:copy"),
            ("eval", "return redis.call('EXISTS', KEYS[1])", 1, key),
            ("dbsize",),
            ("keys", "key1*"),
            ("flushdb",) if value < 20 else ("ping",),
        ]
    )


async def settled(result):
    return await result if inspect.isawaitable(result) else result


def comparable(command, result):
    if isinstance(result, ResponseError):
        return result.code
    return sorted(result) if command[0] == "keys" else result


async def outcomes(client, commands):
    """One command directly, several as a pipeline."""
    target = client if len(commands) == 1 else client.pipeline()
    try:
        results = [await settled(getattr(target, name)(*args)) for name, *args in commands]
    except ResponseError as error:
        results = [error]
    if target is not client:
        results = await settled(target.execute(raise_on_error=False))
    return list(map(comparable, commands, results))


@pytest.mark.slow_after_first
@pytest.mark.parametrize("module", [shmcache, shmcache.aio], ids=["sync", "asyncio"])
@pytest.mark.parametrize(
    ("way", "options"),
    [("shm", {}), ("tcp", {}), ("both", {"db": 3, "decode_responses": True}), ("shm", {"db": 2})],
)
def test_random_commands_give_the_results_of_one_instance(cluster, plain, module, way, options):
    async def compare(model):
        # The first call connects, so it has to find the sets too.
        client = module.Client(url_of(cluster, way), timeout=TIMEOUT_S, **options)
        chance = random.Random(f"{module.__name__} {way} {options}")
        try:
            await outcomes(client, [("flushall",)] * chance.choice([1, 2]))
            for _ in range(scaled(40, 80)):
                commands = [random_command(chance) for _ in range(chance.choice([1, 1, 1, 2, 9]))]
                assert await outcomes(client, commands) == await outcomes(model, commands), commands
            keys = client.scan_iter(count=3)
            found = [key async for key in keys] if module is shmcache.aio else list(keys)
            assert sorted(found) == sorted(model.keys())
        finally:
            await settled(client.close())

    with shmcache.connect(plain.url, timeout=TIMEOUT_S, **options) as model:
        model.flushall()
        asyncio.run(compare(model))


def test_a_direct_client_addresses_only_its_node(cluster, client):
    client.mset(dict.fromkeys(KEYS, 1))
    node = cluster.sets["s0"].primary()
    for url in (node.url, node.tcp):
        with shmcache.connect(f"{url}?direct=true", timeout=TIMEOUT_S) as direct:
            assert 0 < direct.dbsize() < len(KEYS) == client.dbsize() == client.info()["db0"]["keys"]
            with pytest.raises(WrongSet):
                direct.get(cluster.key_in("s1"))


def test_units_over_several_sets_are_refused_whole(cluster, client):
    one, other = cluster.key_in("s0"), cluster.key_in("s1")
    for call in (
        lambda: client.msetnx({one: 1, other: 1}),
        lambda: client.eval("return redis.call('SET', KEYS[1], 1)", 2, one, other),
        lambda: client.blpop([one, other], 1),
        lambda: client.sort(one, store=other),
        lambda: client.sort(one, by="weight_*"),
        lambda: client.pipeline(transaction=True).set(one, 1).set(other, 1).execute(),
        lambda: client.pipeline().watch(one, other),
    ):
        with pytest.raises(CrossSlot, match="hash tag"):
            call()
    with pytest.raises(CrossSlot, match="all replica sets"):
        client.pipeline(transaction=True).set(one, 1).flushall().execute()
    assert client.randomkey() is None
    refused, done = client.pipeline().rename(one, other).set(other, 1).execute(raise_on_error=False)
    assert (type(refused), done, client.randomkey()) == (CrossSlot, True, other.encode())


@pytest.mark.parametrize("name", ["s0", "s1"])
def test_units_run_at_the_set_of_their_keys(cluster, client, name):
    key, second = cluster.key_in(name), cluster.key_in(name, "second")
    assert client.pipeline(transaction=True).set(key, 1).rename(key, second).execute() == [True, True]
    with client.pipeline() as pipe:
        pipe.watch(second)
        client.incr(second)
        pipe.multi()
        with pytest.raises(WatchError):
            pipe.delete(second).execute()
    assert client.transaction(lambda pipe: (pipe.multi(), pipe.getdel(second)), second) == [b"2"]
    assert client.blpop([key, second], 0.02) is None
    with ThreadPoolExecutor(1) as pool:
        popped = pool.submit(client.blpop, [key, second], TIMEOUT_S)
        client.rpush(second, "job")
        assert tuple(popped.result()) == (second.encode(), b"job")
    client = client.with_options(ack=0)  # These sets have no standby.
    with client.lock(key, timeout=60):
        assert not client.lock(key).acquire(blocking_timeout=0.02)
    assert not client.exists(key)


def test_scripts_and_functions_reach_all_sets(cluster, client):
    sha = client.script_load("return KEYS[1]")
    client.function_load(LIBRARY, replace=True)
    for key in map(cluster.key_in, cluster.sets):
        assert client.evalsha(sha, 1, key) == client.fcall("name", 1, key) == key.encode()
    with shmcache.connect(f"{cluster.sets['s1'].primary().tcp}?direct=true", timeout=TIMEOUT_S) as direct:
        direct.script_flush()
    assert client.script_exists(sha) == [False]


def test_a_pipeline_continues_a_scan_and_is_split_beside_messages(client):
    client.mset(dict.fromkeys(KEYS, 1))
    cursor, found = client.scan(0, count=2)
    while cursor:
        ((cursor, more),) = client.pipeline().scan(cursor, count=2).execute()
        found += more
    assert set(found) == {key.encode() for key in KEYS}
    # These nodes have no hub.
    sent, values = client.pipeline().publish("news", 1).mget(KEYS).execute(raise_on_error=False)
    assert ("pub/sub" in str(sent), values) == (True, [b"1"] * len(KEYS))


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_views_forks_and_closed_clients_reach_all_sets(client):
    view = client.with_options(max_staleness=30)
    assert view.mset(dict.fromkeys(KEYS, 1))
    if not (pid := os.fork()):
        status = 1
        try:
            status = sum(map(client.incr, KEYS)) - 2 * len(KEYS)
        finally:
            os._exit(status)
    assert os.waitpid(pid, 0)[1] == 0
    client.close()
    assert view.mget(KEYS) == client.mget(KEYS) == [b"2"] * len(KEYS)


def test_pushes_wait_for_the_writes_before_them_in_another_set(cluster, client):
    data, marker, jobs = cluster.key_in("s1"), cluster.key_in("s0", "marker"), cluster.key_in("s0", "jobs")
    pipe = client.pipeline().hset(data, "field", 1).set(marker, 1).lpush(jobs, 1).lpush(jobs, 2)
    with ThreadPoolExecutor() as pool:
        with stopped(cluster.sets["s1"].primary().worker_pid()):
            call = pool.submit(pipe.execute)
            wait_until(lambda: client.get(marker))
            assert client.brpop(jobs, 0.1) is None
        assert call.result() == [1, True, 1, 2]
