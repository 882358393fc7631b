"""Transactions and scripts are atomic at the memory limit, and with SCRIPT and FUNCTION commands in them."""

import asyncio
import contextlib
import itertools
import threading

import pytest
import redis

import shmcache
import shmcache.aio
from shmcache.errors import OutOfMemory
from shmcache.protocol.commands import slot_of_key
from tests.resp.conftest import Wire
from tests.resp.test_short_way import request
from tests.resp.test_whole_transactions import ask, whole
from tests.support.instance import running_instance, wait_until

VALUE = bytes(200_000)
BODY = "redis.call('INCR', KEYS[1]) return redis.call('SET', KEYS[2], ARGV[1])"
LIBRARY = f"#!lua name=both\nredis.register_function('both', function(KEYS, ARGV) {BODY} end)"


@pytest.fixture(scope="module", params=[1, 3], ids=["1 worker", "3 workers"])
def server(request):
    options = {"memory": f"{4 * request.param}MB", "policy": "noeviction", "notify": "Ex", "channels": True}
    with running_instance(
        workers=request.param, fixed_shares=True, resp="127.0.0.1:0", **options
    ) as instance:
        yield instance


@pytest.fixture
def client(server):
    with redis.Redis(port=server.resp_port) as client:
        client.flushall()
        client.function_flush()
        yield client


@pytest.fixture(scope="module")
def tags(server):
    """A hash tag of the first shard, and another one of the last."""
    slots = memoryview(server.snapshot().slots).cast("B").cast("H")
    names = [f"{{{number}}}" for number in range(100)]
    first = next(name for name in names if slots[slot_of_key(name)] == 0)
    return first, next(name for name in reversed(names) if slots[slot_of_key(name)] == max(slots))


def fill(client, tag, sizes=(200_000,)):
    numbers = itertools.count()
    for size in sizes:
        with contextlib.suppress(redis.OutOfMemoryError):
            while True:
                client.set(f"{tag}fill{next(numbers)}", bytes(size))


def by_multi(client, count, key):
    client.pipeline().incr(count).set(key, VALUE).execute()


def by_multi_with_watch(client, count, key):
    with client.pipeline() as pipe:
        pipe.watch(count)
        pipe.multi()
        pipe.set(key, VALUE).incr(count).execute()


def by_script(client, count, key):
    client.register_script(BODY)([count, key], [VALUE])


def by_script_that_ignores_errors(client, count, key):
    client.eval(BODY.replace("return redis.call", "redis.pcall"), 2, count, key, VALUE)


def by_script_with_shebang(client, count, key):
    client.eval(f"#!lua\n{BODY}", 2, count, key, VALUE)


def by_script_in_multi(client, count, key):
    client.pipeline().eval("redis.call('SET', KEYS[1], ARGV[1])", 1, key, VALUE).incr(count).execute()


def by_function(client, count, key):
    client.function_load(LIBRARY, replace=True)
    client.fcall("both", 2, count, key, VALUE)


def by_mset_in_script(client, count, key):
    script = "return redis.call('MSET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1, KEYS[2], ARGV[1])"
    client.eval(script, 2, count, key, VALUE)


WAYS = [by_multi, by_multi_with_watch, by_script, by_script_that_ignores_errors, by_script_with_shebang]
WAYS += [by_script_in_multi, by_function, by_mset_in_script]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", WAYS)
def test_a_counter_and_its_values_stay_equal(client, tags, way):
    for of_count, of_values in (tags, tags[::-1]):
        client.flushall()
        fill(client, of_values)
        client.delete(f"{of_values}fill0", f"{of_values}fill1")
        done = 0
        with pytest.raises(redis.OutOfMemoryError):
            while done < 40:
                way(client, f"{of_count}count", f"{of_values}value{done}")
                done += 1
        assert done >= 2
        assert int(client.get(f"{of_count}count")) == len(client.keys("*value*")) == done


@pytest.mark.parametrize("transport", ["url", "tcp"])
def test_native_transactions(server, client, tags, transport):
    fill(client, tags[1])
    count, key, url = f"{tags[0]}count", f"{tags[1]}value", getattr(server, transport)
    with shmcache.connect(url) as native, pytest.raises(OutOfMemory):
        native.pipeline(transaction=True).incr(count).set(key, VALUE).execute()

    async def with_asyncio():
        async with shmcache.aio.connect(url) as native:
            await native.pipeline(transaction=True).incr(count).set(key, VALUE).execute()

    with pytest.raises(OutOfMemory):
        asyncio.run(with_asyncio())
    assert client.exists(count, key) == 0


def test_a_discarded_transaction_publishes_and_loads_nothing(client, tags):
    fill(client, tags[1])
    with client.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.subscribe("news")
        wait_until(lambda: client.pubsub_numsub("news")[0][1])
        with pytest.raises(redis.OutOfMemoryError):
            client.pipeline().function_load(LIBRARY).publish("news", 1).set(tags[1], VALUE).execute()
        client.publish("news", 2)
        assert wait_until(lambda: subscriber.get_message(timeout=1))["data"] == b"2"
    assert client.function_list() == []


def test_scripts_follow_the_rules_of_redis_at_the_limit(client, tags):
    """Only the first write of a script is refused; `allow-oom` lifts that, and a shebang alone does not."""
    queue, other = f"{tags[0]}queue", f"{tags[1]}other"
    client.rpush(queue, *range(9))
    for tag in tags:
        fill(client, tag, (200_000, 5000, 100))
    push = "return redis.call('RPUSH', KEYS[2], string.rep('x', 1000))"
    pop = "redis.call('LPOP', KEYS[1]) "
    for refused in (push, f"#!lua\n{pop}{push}"):
        with pytest.raises(redis.OutOfMemoryError):
            client.eval(refused, 2, queue, other)
    handled = push.replace("return redis.call", "local reply = redis.pcall")
    assert client.eval(f"{handled} {pop} return reply.err", 2, queue, other).startswith(b"OOM")
    assert client.eval(pop + push, 2, queue, other) == 1
    assert client.eval(f"#!lua flags=allow-oom\n{push}", 2, queue, other) == 2
    assert client.llen(queue) == 7


def test_commands_that_free_memory_are_served_over_the_limit(client, tags):
    first, last = tags
    client.sadd(f"{first}set", "a", *range(299))
    client.xadd(f"{last}jobs", {"f": "v"}, id="1-1")
    client.xgroup_create(f"{last}jobs", "g", 0)
    client.config_set("maxmemory", 1)
    try:
        assert client.smove(f"{first}set", f"{last}done", 1)
        assert client.rename(f"{first}set", f"{last}set")
        assert client.swapdb(0, 1) and client.swapdb(0, 1)
        assert client.xreadgroup("g", "me", {f"{last}jobs": ">"})
        pipe = client.pipeline().xack(f"{last}jobs", "g", "1-1").xgroup_destroy(f"{last}jobs", "g")
        assert pipe.spop(f"{last}done").scard(f"{last}set").execute() == [1, 1, b"1", 299]
    finally:
        client.config_set("maxmemory", 0)


def test_an_overwritten_key_is_notified_as_expired(client):
    with client.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.subscribe("__keyevent@0__:expired")
        wait_until(lambda: client.pubsub_numsub("__keyevent@0__:expired")[0][1])
        for _ in range(30):
            client.set("key", "v", px=2)
            while client.get("key"):
                pass
        client.set("key", "v")
        for _ in range(30):
            assert wait_until(lambda: subscriber.get_message(timeout=1))["data"] == b"key"


LOADING = [("SCRIPT", "LOAD", "return 1"), ("SCRIPT", "FLUSH"), ("SCRIPT", "EXISTS", "0" * 40)]
LOADING += [("FUNCTION", "LOAD", "REPLACE", LIBRARY), ("FUNCTION", "LIST"), ("FUNCTION", "FLUSH")]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("command", LOADING, ids=lambda command: " ".join(command[:2]))
def test_a_multi_with_a_script_command_is_one_transaction(server, client, tags, command):
    keys = [f"{tag}count" for tag in tags]
    seen, is_done = set(), threading.Event()

    def observe():
        while not is_done.is_set():
            first, last = client.mget(keys)
            seen.add(first == last)

    observer = threading.Thread(target=observe)
    observer.start()
    try:
        for number in range(1, 21):
            replies = client.pipeline().incr(keys[1]).execute_command(*command).incr(keys[0]).execute()
            assert replies[::2] == [number, number]
    finally:
        is_done.set()
        observer.join()
    assert seen == {True}


def test_what_a_multi_loads_and_flushes_holds_in_all_shards(server, client, tags):
    old = client.script_load("return 'old'")
    assert [client.evalsha(old, 1, tag) for tag in tags] == [b"old"] * 2
    new = client.register_script("return 'new'").sha
    steps = [("SCRIPT", "FLUSH"), ("SCRIPT", "LOAD", "return 'new'"), ("EVALSHA", new, 1, tags[1])]
    steps += [("FUNCTION", "LOAD", LIBRARY), ("FCALL", "both", 2, f"{tags[1]}a", f"{tags[1]}b", "v")]
    with contextlib.closing(Wire(server.resp_port)) as wire:
        replies = ask(wire, whole(*(request(*step) for step in steps)), len(steps) + 2)
    assert replies[-1] == ["+OK", new.encode(), b"new", b"both", "+OK"]
    for tag in tags:
        assert client.evalsha(new, 1, tag) == b"new"
        assert client.fcall("both", 2, f"{tag}a", f"{tag}b", "v") == b"OK"
        with pytest.raises(redis.exceptions.NoScriptError):
            client.evalsha(old, 1, tag)
