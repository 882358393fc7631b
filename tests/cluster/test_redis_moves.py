"""The Redis port during and after slot moves."""

import asyncio
import contextlib
import gc
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from shmcache._engine import key_slot
from shmcache.protocol.shm.cluster import ClusterRegion
from shmcache.protocol.wire.membership import canonical
from shmcache.protocol.wire.slot_owners import bitmap_of
from tests.cluster.redis_port import RESP, Raw
from tests.cluster.test_redis_cluster import OPTIONS, moved, run, wait_listed
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.sharded import served_mask, sharded_cluster
from tests.support.signals import stopped
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(etcd):
    """It becomes sharded while it runs."""
    with sharded_cluster(etcd, ((2,), (1,)), initial=1, failover_after="20s", **OPTIONS) as found:
        found.add_set("s1")
        yield found


@pytest.fixture
def nodes(cluster):
    """The primaries of s0, which has all slots and no keys, and of s1."""
    source, target = (one.primary() for one in cluster.sets.values())
    if cluster.owners.count("s1"):
        cluster.move(cluster.owners.ranges["s1"], "s0")
    with Raw(source.resp_port, "FLUSHALL"):
        return source, target


@contextlib.contextmanager
def cutover(node, key):
    """The key's slot is blocked, as by a cutover that is then given up."""
    served = served_mask(node)
    with stopped(node.child_pid("agent")), contextlib.closing(ClusterRegion.take(node.name)) as region:
        region.store_served_slots(bitmap_of(served & ~(1 << key_slot(key))), is_cutover=True)
        try:
            yield
        finally:
            region.store_served_slots(bitmap_of(served))


def test_a_cutover_that_is_given_up_only_delays_commands(nodes):
    with contextlib.ExitStack() as stack:
        raw, piped, multi, blocked, counting, scanning = (
            stack.enter_context(Raw(nodes[0].resp_port)) for _ in range(6)
        )
        raw.ask("SET {a}v 1")
        assert [multi.ask("MULTI"), multi.ask("INCR {a}m"), multi.ask("INCR {a}m")][2] == "+QUEUED"
        blocked.send("BLPOP {a}list 0")
        raw.wait_blocked(1)
        with cutover(nodes[0], "a"):
            piped.send("GET {a}v", *["INCR {a}n"] * 50)
            multi.send("EXEC")
            counting.send(f"CLUSTER GETKEYSINSLOT {key_slot('a')} 10")
            scanning.send("KEYS *v")
            raw.wait_blocked(5)
            assert raw.ask("INCR b") == 1
        assert [piped.reply() for _ in range(51)] == [b"1", *range(1, 51)]
        assert multi.reply() == [1, 2]
        assert b"{a}v" in counting.reply()
        assert scanning.reply() == [b"{a}v"]
        assert raw.ask("RPUSH {a}list x") == 1
        assert blocked.reply() == [b"{a}list", b"x"]
        with cutover(nodes[0], "a"):
            piped.send("FLUSHALL")
            raw.wait_blocked(1)
        assert (piped.reply(), raw.ask("DBSIZE")) == ("+OK", 0)


def test_a_script_that_returns_wrongset_runs_once(nodes):
    script = "redis.call('incr',KEYS[1]);return{err='WRONGSET\\32no'}"
    with Raw(nodes[0].resp_port) as raw:
        assert raw.ask(f"EVAL {script} 1 n") == "-ERR WRONGSET no"
        assert raw.ask("GET n") == b"1"


def test_clients_of_a_moved_slot_are_told(cluster, nodes):
    source, target = nodes
    with contextlib.ExitStack() as stack:

        def connect(*first, node=source):
            return stack.enter_context(Raw(node.resp_port, *first))

        def epoch():
            return int(raw.ask("CLUSTER INFO").split(b"cluster_my_epoch:")[1].split()[0])

        raw, popping, reading = connect("MSET {a}1 x {a}2 y", "SET b z"), connect(), connect()
        assert b"cluster_size:1" in raw.ask("CLUSTER INFO").split()
        assert [shard[1] for shard in raw.ask("CLUSTER SHARDS")] == [[0, 16383], []]
        watching, unaffected = connect("WATCH {a}1"), connect("WATCH b")
        queued = connect("MULTI", "SET {a}1 lost")
        tracking = connect("HELLO 3", "CLIENT TRACKING ON", "GET {a}1", "GET b")
        subscribed = connect("SSUBSCRIBE {a}news", "SSUBSCRIBE b")
        events = [
            connect("CONFIG SET notify-keyspace-events EA", "PSUBSCRIBE __keyevent*", node=one)
            for one in nodes
        ]
        popping.send("BLPOP {a}list 0")
        reading.send("XREAD BLOCK 0 STREAMS {a}stream $")
        raw.wait_blocked(2)
        slot, before = key_slot("a"), epoch()

        cluster.move(str(slot), "s1")

        assert popping.reply() == reading.reply() == queued.ask("EXEC") == moved("a", target)
        assert raw.ask("GET {a}1") == raw.ask("SPUBLISH {a}news m") == moved("a", target)
        for client, reply in ((watching, "*-1"), (unaffected, [b"z"])):
            assert [client.ask(command) for command in ("MULTI", "GET b", "EXEC")][2] == reply
        assert (tracking.reply(), tracking.ask("PING")) == ([b"invalidate", [b"{a}1"]], "+PONG")
        assert subscribed.reply() == [b"sunsubscribe", b"{a}news", 1]
        new = connect(node=target)
        assert new.ask("MGET {a}1 {a}2") == [b"x", b"y"]
        assert [one.ask(f"CLUSTER COUNTKEYSINSLOT {slot}") for one in (raw, new)] == [0, 2]
        for writer, key, listener in zip((raw, new), ("b", "a"), events, strict=True):
            writer.ask(f"SET {key} first")
            assert listener.reply()[2:] == [b"__keyevent@0__:set", key.encode()]
            writer.ask("CONFIG SET notify-keyspace-events E")
        assert epoch() > before
        assert raw.ask("CLUSTER SLOTS") == new.ask("CLUSTER SLOTS")
        assert [entry[:2] for entry in raw.ask("CLUSTER SLOTS")][1] == [slot, slot]
        assert "`shmcache cluster move-slots`" in raw.ask(f"CLUSTER SETSLOT {slot} STABLE")
    report = run("redis-cli", "--cluster", "check", f"127.0.0.1:{source.resp_port}")
    assert "4 keys in 2 masters" in report and "All nodes agree" in report and "[ERR]" not in report


def test_a_slot_that_stays_blocked_gets_tryagain(etcd):
    with replica_set(etcd, (1,), initial_sets="s0,s1", **OPTIONS) as own, Raw(own.primary().resp_port) as raw:
        assert raw.ask("SET d 1") == "+OK"
        with cutover(own.primary(), "d"):
            raw.send(*["GET d"] * 100)
            assert {raw.reply() for _ in range(100)} == {f"-TRYAGAIN Slot {key_slot('d')} is being moved"}
        assert raw.ask("GET d") == b"1"


def test_a_port_without_the_option_refuses_data_once_sharded(etcd):
    with sharded_cluster(etcd, ((1,),), **RESP) as one, Raw(one.running()[0].resp_port, "SET a 1") as raw:
        one.change(lambda registry: {"slots": canonical(registry.owners.moved(0, "s1").to_json())})
        wait_until(lambda: raw.ask("GET a") != b"1", SETTLE_S, "a refusal")
        for command in ("GET a", "SET a 2", "DBSIZE", "SCAN 0", "FLUSHALL", "EVAL return 0"):
            assert "with --resp-cluster" in raw.ask(command), command
        assert raw.ask("PING") == "+PONG"


KEYS = [f"k{number}" for number in range(10)]
PAUSE_S = scaled(0.1, 0.02)


def commands(client, turn):
    assert [client.incr(f"c{key}") for key in KEYS] == [turn] * len(KEYS)


def pipelines(client, turn):
    pipeline = client.pipeline()
    for key in KEYS * 3:
        pipeline.incr(f"p{key}")
    assert pipeline.execute() == [3 * turn - left for left in (2, 1, 0) for _ in KEYS]


def transactions(client, turn):
    # redis-py sleeps for about a second after each MOVED of a transaction.
    for key in KEYS[:2]:
        assert (
            client.pipeline(transaction=True).incr(f"{{{key}}}1").incr(f"{{{key}}}2").execute() == [turn] * 2
        )


def scripts(client, turn):
    for key in KEYS:
        assert client.eval("return redis.call('incr', KEYS[1])", 1, f"s{key}") == turn


async def awaited_commands(client, turn):
    assert [await client.incr(f"a{key}") for key in KEYS] == [turn] * len(KEYS)


async def concurrent_commands(client, turn):
    assert await asyncio.gather(*(client.incr(f"g{key}") for key in KEYS)) == [turn] * len(KEYS)


def replica_reads(client, turn):
    assert [client.get(key) for key in KEYS] == [b"v"] * len(KEYS)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_clients_with_default_retries_see_no_error(etcd):
    with sharded_cluster(etcd, ((2, 1), (1, 1)), failover_after="20s", **OPTIONS) as cluster:
        wait_listed(cluster)
        address, ended = ("127.0.0.1", cluster.running()[0].resp_port), threading.Event()
        with redis.RedisCluster(*address) as client:
            client.mset_nonatomic(dict.fromkeys(KEYS, "v"))
            client.wait(1, 0, target_nodes="primaries")

        turns = {}

        def repeat(work, **options):
            with redis.RedisCluster(*address, **options) as client:
                while not ended.wait(PAUSE_S):
                    work(client, turn := turns.get(work, 0) + 1)
                    turns[work] = turn

        async def repeat_async(work, **options):
            async with redis.asyncio.RedisCluster(*address, **options) as client:
                while not ended.is_set():
                    await work(client, turn := turns.get(work, 0) + 1)
                    turns[work] = turn
                    await asyncio.sleep(PAUSE_S)

        def wait_turns():
            before = dict(turns)

            def have_progressed():
                for client in clients:
                    assert not client.done(), client.result()
                return sum(turn > before.get(work, 0) for work, turn in dict(turns).items()) == len(clients)

            wait_until(have_progressed, SETTLE_S, "a turn of each client")

        balanced = {"load_balancing_strategy": redis.cluster.LoadBalancingStrategy.ROUND_ROBIN_REPLICAS}
        with ThreadPoolExecutor(7) as pool:
            clients = [pool.submit(repeat, work) for work in (commands, pipelines, transactions, scripts)]
            clients.append(pool.submit(repeat, replica_reads, **balanced))
            clients.append(pool.submit(asyncio.run, repeat_async(awaited_commands)))
            # By default every fifth MOVED closes all connections, and their commands are sent again.
            clients.append(pool.submit(asyncio.run, repeat_async(concurrent_commands, reinitialize_steps=0)))
            try:
                wait_turns()
                for slots, target in (("0-8191", "s1"), ("0-16383", "s0"), ("0-9999", "s1")):
                    cluster.move(slots, target)
                    wait_turns()
            finally:
                ended.set()
            for client in clients:
                client.result()
    # redis.asyncio does not close its connections to a node that has lost all slots.
    gc.collect()
