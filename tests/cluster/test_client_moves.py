"""The native client while slots move. The cluster starts with one set, and the tests share it."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
import shmcache.aio
from shmcache._engine import key_slot
from shmcache.client.requests.ordering import set_runs
from shmcache.client.requests.retry import to_repeat
from shmcache.client.routing import set_routes
from shmcache.errors import ConfigError, WatchError, WrongSet
from shmcache.protocol.wire.membership import canonical
from tests.support.instance import wait_until
from tests.support.sharded import sharded_cluster

pytestmark = pytest.mark.slow

TIMEOUT_S = 30
KEYS = [f"key{number}" for number in range(60)]
WAYS = ["shm", "tcp"]


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, initial=1, failover_after="20s") as found:
        yield found


@pytest.fixture
def connect(cluster):
    with contextlib.ExitStack() as stack:

        def connected(way, name="s0", **options):
            node = cluster.sets[name].primary()
            url = node.url if way == "shm" else node.tcp
            return stack.enter_context(shmcache.connect(url, timeout=TIMEOUT_S, **options))

        yield connected


def move_across(cluster):
    """Move the lower half of the slots to the other set."""
    if "s1" not in cluster.owners.sets:
        cluster.add_set("s1")
    cluster.move("0-8191", "s1" if cluster.owners.by_slot[0] == "s0" else "s0")


def test_idle_clients_of_one_set_follow_when_it_becomes_sharded(cluster, connect):
    moved = next(key for key in KEYS if key_slot(key) < 8192)
    calls = [
        (lambda client: client.get(moved), b"1"),
        (lambda client: client.incrby(moved, 0), 1),
        (lambda client: client.mget(KEYS), [b"1"] * len(KEYS)),
        (lambda client: client.dbsize(), len(KEYS)),
        (lambda client: len(client.keys()), len(KEYS)),
        (lambda client: len(set(client.scan_iter())), len(KEYS)),
        (lambda client: client.pipeline().dbsize().execute(), [len(KEYS)]),
        (lambda client: client.pipeline().incr(moved).decr(moved).execute(), [2, 1]),
        (lambda client: client.pipeline(transaction=True).incr(moved).decr(moved).execute(), [2, 1]),
        (lambda client: client.eval("return redis.call('GET', KEYS[1])", 1, moved), b"1"),
    ]
    cases = [(connect(way), *call) for way in WAYS for call in calls]
    flusher = connect("tcp")
    flusher.mset(dict.fromkeys(KEYS, 1))
    assert [call(client) for client, call, _ in cases] == [expected for *_, expected in cases]
    assert connect("shm", "s1").mget(KEYS) == connect("tcp", "s1").mget(KEYS) == [b"1"] * len(KEYS)
    move_across(cluster)
    assert [call(client) for client, call, _ in cases] == [expected for *_, expected in cases]
    flusher.flushall()
    assert connect("tcp").dbsize() == 0


def test_calls_under_load_run_once_and_in_order(cluster, connect):
    connect("tcp").flushall()
    is_over = threading.Event()

    def calls(client, keys):
        """Yields calls, and is sent their results."""
        rounds = 0
        while not rounds or not is_over.wait(0.02):
            pipe, start = client.pipeline(), 10 * rounds
            pipe.mset(dict.fromkeys(keys, start))
            for key in keys * 2:
                pipe.incr(key)
            assert (yield pipe.execute()) == [True, *[start + 1] * len(keys), *[start + 2] * len(keys)]
            for key in keys[:4]:
                assert (yield client.incr(key)) == start + 3
                assert (yield client.pipeline(transaction=True).incr(key).execute()) == [start + 4]
            assert (yield client.exists(*keys)) == len(keys)
            assert (yield client.dbsize()) == len(KEYS)
            rounds += 1

    def run_sync(client, keys):
        steps, result = calls(client, keys), None
        with contextlib.suppress(StopIteration):
            while True:
                result = steps.send(result)

    async def run_async(url, keys):
        async with shmcache.aio.connect(url, timeout=TIMEOUT_S) as client:
            steps, result = calls(client, keys), None
            with contextlib.suppress(StopIteration):
                while True:
                    result = await steps.send(result)

    connect("tcp").mset(dict.fromkeys(KEYS, 0))
    node = cluster.sets["s1"].primary()
    with ThreadPoolExecutor(4) as pool:
        loads = [pool.submit(run_sync, connect(way), KEYS[at::4]) for at, way in enumerate(WAYS)]
        for at, url in enumerate((node.url, node.tcp), 2):
            loads.append(pool.submit(asyncio.run, run_async(url, KEYS[at::4])))
        try:
            move_across(cluster)
            move_across(cluster)
        finally:
            is_over.set()
        for load in loads:
            load.result()


def test_scans_watches_and_waits_span_a_move(cluster, connect):
    writer = connect("tcp", ack=0)
    writer.flushall()
    writer.mset(dict.fromkeys(KEYS, 1))
    watched, changed, *_ = (key for key in KEYS if key_slot(key) < 8192)
    queue, name = f"{{{watched}}}:queue", f"{{{watched}}}:lock"
    scans = []
    for way in WAYS:
        for taken in (1, len(KEYS) - 10):
            keys = connect(way).scan_iter("key*", count=3)
            scans.append(({next(keys) for _ in range(taken)}, keys))
    pipes = {(way, key): connect(way).pipeline() for way in WAYS for key in (watched, changed)}
    for (_, key), pipe in pipes.items():
        pipe.watch(key)
    lock = writer.lock(name, timeout=600)
    assert lock.acquire()
    with ThreadPoolExecutor(3) as pool:
        pops = [pool.submit(connect(way).blpop, [queue], 2 * TIMEOUT_S) for way in WAYS]
        waiter = pool.submit(connect("shm", ack=0).lock(name).acquire, blocking_timeout=2 * TIMEOUT_S)
        move_across(cluster)
        writer.rpush(queue, "a", "b")
        lock.release()
        assert ({pop.result()[1] for pop in pops}, waiter.result()) == ({b"a", b"b"}, True)
    writer.incr(changed)
    for way in WAYS:
        pipes[way, watched].multi()
        assert pipes[way, watched].get(watched).execute() == [b"1"]
        with pytest.raises(WatchError):
            pipes[way, changed].execute()
    for found, keys in scans:
        assert found | set(keys) == {key.encode() for key in KEYS}


def test_a_cursor_is_valid_for_another_client(connect):
    clients, cursor, found = [connect("tcp") for _ in range(3)], 0, []
    clients[0].flushall()
    clients[0].mset(dict.fromkeys(KEYS, 1))
    while cursor or not found:
        clients.append(clients.pop(0))
        cursor, keys = clients[0].scan(cursor, count=10)
        found += keys
    assert sorted(found) == sorted(key.encode() for key in KEYS)


def test_idle_clients_find_the_others_after_their_set_is_switched_off(cluster, connect, monkeypatch):
    if not cluster.owners.count("s1"):
        move_across(cluster)
    key = cluster.key_in("s1")
    readers = [connect(way, name) for way in WAYS for name in cluster.sets]
    writers = [connect(way, name) for way in WAYS for name in cluster.sets]
    for client in readers + writers:
        client.set(key, 0)
    cluster.move("0-16383", "s0")
    cluster.change(lambda registry: {"slots": canonical(registry.owners.without("s1").to_json())})
    cluster.await_moves()
    cluster.sets["s1"].primary().stop()
    assert [client.get(key) for client in readers] == [b"0"] * 4
    assert all(client.ping() for client in readers)
    monkeypatch.setattr(set_routes, "CLIENT_IDLE_S", 0)
    assert [client.incr(key) for client in writers] == [1, 2, 3, 4]


def test_a_command_with_several_slots_is_answered_before_the_next_on_its_keys():
    both, other, same = ("MSET", "a", 1, "b", 1), ("GET", "c"), ("GET", b"b")
    assert set_runs([both, other, same, ("DBSIZE",), other]) == [2, 1, 1, 1]
    assert len(set_runs([("MGET", "a", "b"), same, ("MSET", "{b}1", 1, "b", 1)])) == 2


def test_a_refused_command_is_not_repeated_behind_a_later_one():
    refused = WrongSet("WRONGSET", "")
    commands = [("MSET", "a", 1, "b", 1), ("SET", "b", 2), ("SET", "c", 1)]
    assert to_repeat(commands, [refused, "OK", refused], {WrongSet}) == [2]


def test_replicas_take_turns_at_reads_and_their_clients_follow_moves(etcd):
    def gets(node):
        with shmcache.connect(f"{node.tcp}?direct=true", timeout=TIMEOUT_S) as direct:
            return direct.info()["keyspace_hits"]

    with sharded_cluster(etcd, ((1,), (1, 1)), failover_after="20s") as cluster:
        key, near, primary = cluster.key_in("s1"), cluster.sets["s0"].primary(), cluster.sets["s1"].primary()
        (replica,) = (node for node in cluster.sets["s1"].running() if node is not primary)
        with pytest.raises(ConfigError, match="max_staleness"):
            shmcache.connect(near.url, read_from_replicas=True)
        options = {"timeout": TIMEOUT_S, "ack": "standby", "max_staleness": 30, "read_from_replicas": True}
        with shmcache.connect(near.url, **options) as local, shmcache.connect(near.tcp, **options) as remote:
            local.with_options(ack_timeout=TIMEOUT_S).set(key, 1)
            for client in (local, remote):
                for node in (primary, replica):
                    least = gets(node) + 3
                    wait_until(lambda: client.get(key) == b"1" and gets(node) > least, TIMEOUT_S, "reads")  # noqa: B023
            with shmcache.connect(replica.url, timeout=TIMEOUT_S) as beside:
                for number, name in enumerate(("s0", "s1"), 1):
                    cluster.move(str(key_slot(key)), name)
                    assert (beside.incr(f"{{{key}}}:moves"), beside.get(key)) == (number, b"1")
                    assert beside.dbsize() == len(set(beside.scan_iter())) == 2
                    assert [client.get(key) for client in (local, remote) * 2] == [b"1"] * 4
            replica.stop()
            assert [client.get(key) for client in (local, remote) * 4] == [b"1"] * 8
