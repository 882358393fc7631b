"""The relays' part of slot moves, between sets whose nodes all have different numbers of workers."""

import contextlib
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.errors import WrongSet
from shmcache.limits import MOVE_QUEUE_BYTES_MAX
from shmcache.protocol.attach import open_reader
from shmcache.protocol.wire import control
from shmcache.protocol.wire.slot_owners import mask_of, text_of
from shmcache.server.common.paths import ipc_endpoint
from tests.support.instance import remove_objects, wait_until
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.sharded import served_mask, sharded_cluster
from tests.support.signals import stopped
from tests.support.tiers import scaled

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

LIBRARY = "#!lua name=one\nredis.register_function('one', function() return 1 end)"


@pytest.fixture(scope="module")
def cluster(etcd):
    """Its tests come last, so that it does not run beside those with a cluster of their own."""
    options = {"failover_after": "20s", "log_size": "1mb", "worker_timeout": 0}
    with sharded_cluster(etcd, ((2, 1), (3, 2)), **options) as found:
        yield found


@pytest.fixture
def client(cluster):
    with shmcache.connect(cluster.sets["s0"].primary().tcp, timeout=SETTLE_S) as found:
        found.flushall()
        yield found


@pytest.fixture
def slots(cluster):
    """Half of the slots of s0, with the first of them. They are moved back afterwards."""
    found = text_of(cluster.owners.mask("s0") & mask_of("0-8191"))
    yield found
    cluster.move(found, "s0")


def keys_in(slots, count):
    mask = mask_of(slots)
    return [key for key in (f"key{number}" for number in range(8 * count)) if mask >> key_slot(key) & 1][
        :count
    ]


def stored_keys(node):
    """Served or not."""
    snapshot = node.snapshot()
    reader = open_reader(snapshot)
    return sum(reader.shard_info(shard)["keys"] for shard in range(len(snapshot.shards)))


def direct(node):
    return shmcache.connect(f"{node.tcp}?direct=true", timeout=SETTLE_S)


def relay_call(node, name):
    return control.call(ipc_endpoint(node.folder, node.name, "relay"), name, {}, SETTLE_S)


def test_a_value_above_the_targets_message_size_fails_the_move(etcd):
    with sharded_cluster(etcd, ((1,), (1,)), failover_after="20s", message_size="2mb") as cluster:
        key = cluster.key_in("s0")
        with direct(cluster.sets["s0"].primary()) as client:
            client.setrange(key, 3 << 20, "end")
            cluster.start_move(str(key_slot(key)), "s1")
            (failed,) = cluster.await_moves()
            assert "--message-size" in failed.error and client.getrange(key, -3, -1) == b"end"


def test_a_string_larger_than_every_buffer_moves(etcd):
    options = {"failover_after": "5s", "memory": "1200mb", "log_size": "1mb"}
    with sharded_cluster(etcd, ((1,), scaled((1,), (1, 1))), **options) as cluster:
        key, size = cluster.key_in("s0"), scaled(MOVE_QUEUE_BYTES_MAX + 1, 500 << 20)
        with shmcache.connect(cluster.sets["s0"].primary().url, timeout=SETTLE_S) as client:
            client.setrange(key, size - 3, "end")
            cluster.move(str(key_slot(key)), "s1")
        for node in cluster.sets["s1"].running():
            with direct(node) as reader:
                assert (reader.strlen(key), reader.getrange(key, -3, -1)) == (size, b"end")


def test_slots_that_went_away_and_back_are_restored_from_the_aof(etcd, tmp_path):
    with sharded_cluster(etcd, ((2,), (1,)), starts=False, failover_after="20s", aof="always") as cluster:
        for name, one in cluster.sets.items():
            one.nodes[f"{name}a"].options["data_dir"] = tmp_path / name
        cluster.start()
        cluster.settle()
        node, slots = cluster.sets["s0"].primary(), text_of(cluster.owners.mask("s0") & mask_of("0-8191"))
        own, keys = keys_in(text_of(cluster.owners.mask("s0") & ~mask_of(slots)), 10), keys_in(slots, 100)
        with shmcache.connect(node.tcp, timeout=SETTLE_S) as client:
            client.mset(dict.fromkeys([*own, *keys], 1))
            cluster.move(slots, "s1")
            client.delete(*keys[50:])
            cluster.move(slots, "s0")
        node.stop()
        remove_objects(node.name)
        node.start(workers=3)
        assert not cluster.await_moves()
        with direct(cluster.sets["s0"].primary()) as client:
            assert client.mget([*own, *keys]) == [b"1"] * 60 + [None] * 50


def test_slots_move_away_and_back_under_writes_with_all_their_keys(cluster, client, slots):
    large, members, volatile, doomed, *keys = keys_in(slots, 2000)
    model = dict.fromkeys(keys, b"v" * 100) | {large: os.urandom(1 << 20), doomed: b"1"}
    client.mset(model)
    client.sadd(members, *range(2000))
    client.set(volatile, 1, ex=1000)
    stop = threading.Event()

    def write():
        for number, key in enumerate(keys):
            if number % 3:
                model[key] = b"%d" % number
                client.set(key, model[key])
            else:
                model[key] = None
                client.delete(key)
            if stop.wait(0.01):
                return

    states = {name: memory_of(one.primary()).state for name, one in cluster.sets.items()}
    for target, other in ("s1", "s0"), ("s0", "s1"):
        stop.clear()
        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(write)
            try:
                cluster.move(slots, target)
            finally:
                stop.set()
            writing.result()
        for node in cluster.sets[target].running():
            with direct(node) as reader:
                wait_until(lambda reader=reader: reader.mget(list(model)) == list(model.values()), SETTLE_S)
                assert len(reader.smembers(members)) == 2000 and 0 < reader.ttl(volatile) <= 1000
        for node in cluster.sets[other].running():
            wait_until(lambda node=node: stored_keys(node) == 0, SETTLE_S, "the drop")
        client.delete(doomed)
        model[doomed] = None
    assert states == {name: memory_of(one.primary()).state for name, one in cluster.sets.items()}
    for one in cluster.sets.values():
        assert relay_call(one.primary(), "replicas")["published"]["overtaken"] == 0


def test_a_replica_whose_agent_misses_a_move_and_its_return_reports_no_miss(cluster, client, slots):
    keys = keys_in(slots, 500)
    client.with_options(ack=1, ack_timeout=SETTLE_S).mset(dict.fromkeys(keys, 1))
    primary, replica = cluster.sets["s0"].settle()
    with direct(replica) as reader:
        others = [node for node in cluster.running() if node is not replica]
        with stopped(replica.child_pid("agent")), mock.patch.object(cluster, "running", return_value=others):
            cluster.move(slots, "s1")
            wait_until(lambda: relay_call(replica, "replicas")["links"][0]["in_flight_bytes"], SETTLE_S)
            assert (stored_keys(primary), reader.mget(keys)) == (0, [b"1"] * len(keys))
            cluster.start_move(slots, "s0")

        def is_back():
            with contextlib.suppress(WrongSet):
                assert reader.mget(keys) == [b"1"] * len(keys)
            return not cluster.registry().moves.queue and served_mask(replica) == served_mask(primary)

        wait_until(is_back, SETTLE_S)
    assert not cluster.await_moves()


def test_a_copy_waits_for_the_targets_standby_and_survives_flushes_and_kills(cluster, client, slots):
    keys, own = keys_in(slots, 1000), cluster.key_in("s1")
    client.mset(dict.fromkeys(keys, b"v" * 2000) | {own: 1})
    source, (target, standby) = cluster.sets["s0"].primary(), cluster.sets["s1"].settle()

    def attempt_after(former):
        orders = memory_of(target).move_orders
        report = relay_call(target, "move")
        is_copying = report["serial"] == orders.serial and report["copied_keys"]
        return is_copying and orders.attempt != former and orders.attempt

    with stopped(standby.worker_pid(0)):
        cluster.start_move(slots, "s1")
        attempt = wait_until(lambda: attempt_after(""), SETTLE_S)
        assert stored_keys(target) < len(keys) // 2 and relay_call(source, "move")["phase"] == "copying"
        with direct(source) as at_source:
            at_source.flushall()
            at_source.set(keys[0], "kept")
    assert not cluster.await_moves()
    assert client.mget([own, *keys]) == [b"1", b"kept", *[None] * (len(keys) - 1)]
    cluster.move(slots, "s0")
    client.mset(dict.fromkeys(keys, b"w" * 2000))
    for victim in source, target:
        with stopped(standby.worker_pid(0)):
            cluster.start_move(slots, "s1")
            attempt = wait_until(lambda: attempt_after(attempt), SETTLE_S)  # noqa: B023
            os.kill(victim.child_pid("relay"), signal.SIGKILL)
            wait_until(lambda: memory_of(target).move_orders.attempt != attempt, SETTLE_S)  # noqa: B023
        assert not cluster.await_moves()
        assert client.mget(keys) == [b"w" * 2000] * len(keys)
        cluster.move(slots, "s0")


def test_different_function_libraries_fail_a_move(cluster, client, slots):
    with direct(cluster.sets["s0"].primary()) as source:
        source.function_load(LIBRARY)
        try:
            cluster.start_move(slots, "s1")
            (failed,) = cluster.await_moves()
        finally:
            source.function_flush()
    assert "different function libraries" in failed.error
