"""Coordinators claim their shards, ask them all at once, and block no shard while they wait."""

import contextlib
import itertools
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache.errors import CacheTimeout, ShmcacheError, Unavailable
from shmcache.protocol.attach import open_reader
from shmcache.protocol.commands import slot_of_key
from shmcache.protocol.wire import control
from shmcache.server.common import running_script
from tests.support.instance import running_instance, wait_until
from tests.support.seeds import run_seed
from tests.support.signals import stopped
from tests.support.tiers import scaled
from tests.support.wire import wire

WORKERS = scaled(8, 64)
ENDLESS = "for _, key in ipairs(ARGV) do redis.call('GET', key) end while true do end"
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', ARGV[1])"


@pytest.fixture(scope="module")
def instance():
    with running_instance(
        workers=WORKERS, memory="1GB", resp="127.0.0.1:0", script_time="60s", stay_awake="on"
    ) as found:
        yield found


@pytest.fixture(scope="module")
def keys(instance):
    """One of each shard."""
    table = instance.snapshot().table
    names = (f"k{number}" for number in itertools.count())
    return [
        next(key for key in names if table.shard_of(slot_of_key(key)) == shard) for shard in range(WORKERS)
    ]


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=60) as found:
        found.flushall()
        yield found


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as found:
        yield found


def stats_of(instance, shard):
    return control.call(instance.snapshot().shards[shard].endpoints[0], "stats", {}, 30)


def counts(instance, shards=range(WORKERS)):
    found = Counter()
    for shard in shards:
        stats = stats_of(instance, shard)
        found.update({name[6:]: value for name, value in stats.items() if name.startswith("cross_")})
    return found


@contextlib.contextmanager
def long_script(instance, client, pool, declared, touched):
    with redis.Redis(port=instance.resp_port) as port:
        port.config_set("busy-reply-threshold", 0)
        script = pool.submit(client.eval, ENDLESS, len(declared), *declared, *touched)
        wait_until(lambda: running_script.find(Path(instance.folder), instance.name))
        try:
            yield
        finally:
            with contextlib.suppress(redis.ResponseError):
                port.script_kill()
            assert isinstance(script.exception(), ShmcacheError)


def waiting(instance, pool, shard, call, *args):
    """Returns once the call waits for its claim at this shard."""
    before, result = counts(instance, [shard])["claim_waits"], pool.submit(call, *args)
    wait_until(lambda: counts(instance, [shard])["claim_waits"] > before)
    return result


def test_a_command_for_all_shards_takes_three_round_trips_at_most(instance, client, keys):
    for call in (lambda: client.mset(dict.fromkeys(keys, 1)), client.flushdb):
        before = counts(instance)
        assert call()
        spent = counts(instance) - before
        assert spent["locks"] >= WORKERS - 1 and spent["round_trips"] <= 3 * spent["transactions"]


def test_a_script_locks_only_the_shards_that_it_touches(instance, client, keys):
    before = counts(instance)
    assert client.eval(TRANSFER, 4, *keys[4:8], keys[1]) == 1
    assert (counts(instance) - before)["locks"] == 1
    assert client.mget(keys[1], keys[4]) == [b"1", b"-1"]


def test_a_stopped_worker_keeps_no_other_from_preparing(instance, client, keys, pool):
    reader, prepared = open_reader(instance.snapshot()), set()
    client.mset(dict.fromkeys(keys, 0))
    # The coordinator gives up after 100 ms, which a busy machine can miss.
    for _ in range(20):
        with stopped(instance.worker_pid(1)):
            wide, until = pool.submit(client.mset, dict.fromkeys(keys, 1)), time.monotonic() + 0.5
            while len(prepared) < WORKERS - 2 and time.monotonic() < until:
                prepared |= {shard for shard in range(2, WORKERS) if reader.prepared(shard)}
        assert wide.result()
    assert prepared == set(range(2, WORKERS))


@pytest.mark.slow
def test_a_long_wait_ends_with_its_cause(instance, client, keys, pool):
    with (
        long_script(instance, client, pool, [keys[6], keys[7]], []),
        pytest.raises(Unavailable, match="another command"),
    ):
        client.mset({keys[1]: 1, keys[7]: 1}, timeout=2)


def test_a_waiting_command_blocks_no_shard(instance, client, keys, pool):
    with redis.Redis(port=instance.resp_port, socket_timeout=30) as port:
        with long_script(instance, client, pool, [keys[7]], [keys[6]]):
            wide = waiting(instance, pool, 1, port.mset, dict.fromkeys([*keys[1:4], keys[6]], "late"))
            assert all(port.set(key, "early") and client.set(key, "early") for key in keys[:6])
            assert port.mset(dict.fromkeys(keys[3:6], "beside"))
            assert client.delete(f"{{{keys[1]}}}", f"{{{keys[2]}}}") == 0, "the same coordinator"
            assert not wide.done()
        assert wide.result()
    assert client.mget(keys[:7]) == [b"early", *[b"late"] * 3, b"beside", b"beside", b"late"]


def test_every_kind_of_command_waits_for_its_claim(instance, client, keys, pool):
    library = "#!lua name=claims\nredis.register_function('one', function() return 1 end)"
    client.rpush(keys[6], "first", "second")
    with long_script(instance, client, pool, [keys[6], keys[7]], []):
        results = [
            waiting(instance, pool, 1, client.blpop, [keys[1], keys[6]], 0),
            waiting(instance, pool, 2, client.eval, TRANSFER, 1, keys[2], keys[7]),
            waiting(
                instance, pool, 3, client.with_options(ack=0, ack_timeout=7).delete, keys[3], f"{{{keys[7]}}}"
            ),
            waiting(instance, pool, 0, client.pipeline(True).function_load(library).execute),
        ]
    assert [result.result() for result in results] == [(keys[6].encode(), b"first"), 1, 0, [b"claims"]]
    assert (client.get(keys[2]), client.llen(keys[6])) == (b"-1", 1)


def test_a_consumer_has_to_repeat_a_try_that_waits_long(instance, client, keys, pool):
    """The router cannot tell that the consumer has died meanwhile."""
    with long_script(instance, client, pool, [keys[6], keys[7]], []), wire(instance.tcp) as consumer:
        assert (
            consumer.ask(["BLPOP", keys[1], keys[7], 0], slot=slot_of_key(keys[1]))[0].code == "UNAVAILABLE"
        )


@pytest.mark.slow
def test_consumers_do_not_starve_between_slow_scripts(instance, client, keys, pool):
    """Each script's successor is waiting already, and every try meets one of them."""
    is_over = threading.Event()

    def hold(key):
        while not is_over.is_set():
            client.eval("for _ = 1, 5e7 do end", 2, key, keys[7])

    def consume(own):
        with own:
            return [time.sleep(0.15) or own.blpop([keys[1], keys[7]], 0)[1] for _ in range(3)]

    client.rpush(keys[1], *range(9))
    consumers = [
        redis.Redis(port=instance.resp_port),
        *(shmcache.connect(url, timeout=30) for url in (instance.url, instance.tcp)),
    ]
    scripts = [pool.submit(hold, key) for key in keys[5:7]]
    try:
        assert sorted(map(int, itertools.chain(*pool.map(consume, consumers)))) == [*range(9)]
    finally:
        is_over.set()
    assert [script.result() for script in scripts] == [None, None]


@pytest.mark.slow
def test_consumers_that_left_while_their_worker_was_busy_take_no_element(instance, client, keys):
    lists = [f"{{{keys[7]}}}{number}" for number in range(20)]
    consumers = [redis.Connection(port=instance.resp_port) for _ in lists]
    for consumer, name in zip(consumers, lists, strict=True):
        consumer.send_command("BLPOP", keys[1], name, 0)
    wait_until(lambda: stats_of(instance, 1)["blocked_commands"] == len(lists))
    worker = instance.worker_pid(1)
    with redis.Redis(port=instance.resp_port) as port, stopped(worker):
        for consumer in consumers:
            consumer.disconnect()
        # Each thread of the port answers CLIENT LIST, so after the second one all have seen the disconnects.
        assert port.client_list() and port.client_list()
        for name in reversed(lists):
            client.rpush(name, "element")
    wait_until(lambda: not stats_of(instance, 1)["blocked_commands"])
    assert client.exists(*lists) == len(lists)
    assert instance.worker_pid(1) == worker, "a restart would have ended the waits anyway"


def test_client_unblock_needs_no_claim(instance, client, keys, pool):
    with redis.Redis(port=instance.resp_port) as port, redis.Redis(port=instance.resp_port) as admin:
        number, popped = port.client_id(), pool.submit(port.blpop, [keys[1], keys[7]], 0)
        wait_until(lambda: stats_of(instance, 1)["blocked_commands"])
        with long_script(instance, client, pool, [keys[6], keys[7]], []):
            assert admin.client_unblock(number)
            assert popped.result(30) is None


@pytest.mark.slow
def test_a_waiter_whose_element_has_come_does_not_time_out_for_lack_of_its_claim(
    instance, client, keys, pool
):
    with redis.Redis(port=instance.resp_port, socket_timeout=30) as port:
        # The element has to come before this timeout, also on a busy machine.
        moved = pool.submit(port.blmove, keys[1], keys[7], 8)
        wait_until(lambda: stats_of(instance, 1)["blocked_commands"])
        with long_script(instance, client, pool, [keys[6], keys[7]], []):
            client.rpush(keys[1], "element")
            with pytest.raises(TimeoutError):
                moved.result(8.5)
            # The port has repeated the command, which now waits for its claim.
            wait_until(lambda: stats_of(instance, 1)["blocked_commands"] == 1)
        assert moved.result() == b"element"


def test_a_command_is_not_executed_after_its_timeout(instance, client, keys, pool):
    with (
        long_script(instance, client, pool, [keys[6], keys[7]], []),
        pytest.raises((Unavailable, CacheTimeout)),
    ):
        client.mset({keys[1]: 1, keys[7]: 1}, timeout=0.2)
    assert client.msetnx({keys[1]: 2, keys[7]: 2})


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["stopped", "killed"])
def test_the_claim_of_a_worker_that_does_not_run_ends(instance, client, keys, pool, fault):
    with long_script(instance, client, pool, [keys[6], keys[7]], []), contextlib.ExitStack() as faults:
        wide = waiting(instance, pool, 1, client.mset, {keys[1]: 1, keys[7]: 1})
        if fault == "stopped":
            faults.enter_context(stopped(instance.worker_pid(6)))
        else:
            instance.wait_healed(6, instance.kill_worker(6))
        assert wide.result(30)


@pytest.mark.slow
def test_contending_scripts_transactions_and_blocked_moves_lose_nothing(instance, client, keys, pool):
    lists, rounds = [f"{{{key}}}list" for key in keys], scaled(50, 3000)
    client.mset(dict.fromkeys(keys, 0))

    def work(number):
        chance = random.Random(run_seed() + number)
        with redis.Redis(port=instance.resp_port) if number % 2 else contextlib.nullcontext(client) as own:
            for _ in range(rounds):
                source, target = chance.sample(keys, 2)
                own.eval(TRANSFER, 1, source, target)
                transaction = own.pipeline(transaction=True).incr(source).decr(target).mget(keys)
                assert sum(map(int, transaction.rpush(chance.choice(lists), 1).execute()[2])) == 0
                assert own.blpop(lists, 30)

    list(pool.map(work, range(8)))
    assert (set(client.mget(keys)), client.exists(*lists)) == ({b"0"}, 0)
    assert counts(instance)["claim_waits"]
