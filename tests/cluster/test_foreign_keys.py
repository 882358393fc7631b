"""A node of a cluster with several replica sets never answers for a key of another set."""

import itertools
from types import SimpleNamespace

import pytest
import zmq

from shmcache import _engine
from shmcache.errors import CrossSlot, WrongSet
from shmcache.protocol.attach import open_reader
from shmcache.protocol.wire import codec, frames
from tests.support.instance import read_patiently, wait_until
from tests.support.replica_set import SETTLE_S
from tests.support.sharded import sharded_cluster


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, ((2,), (1,)), failover_after="20s") as found:
        yield found


def send(node, *commands, flags=frames.SCRIPTS):
    """The results of one frame for the first shard. A client would take a foreign key to its own set."""
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger, socket.rcvtimeo = 0, SETTLE_S * 1000
        socket.connect(node.tcp)
        socket.send_multipart([frames.pack_header(flags, 0, 0, 1), codec.encode_commands(commands)])
        header, payload = socket.recv_multipart()
    if frames.unpack_header(header).flags & frames.ERROR:
        raise codec.decode_error(payload)
    return codec.decode_results(payload)


def keys_of(cluster, name):
    """`own` and `foreign` are in the first shard; `own2` and `foreign2` in the second, if there are two."""
    snapshot, found = cluster.sets[name].primary().snapshot(), {}

    def find(is_own, shard):
        slots = ((key, _engine.key_slot(key)) for key in map("key{}".format, itertools.count()))
        by_slot, shard = cluster.owners.by_slot, min(shard, len(snapshot.shards) - 1)
        place = is_own, shard
        return next(
            key
            for key, slot in slots
            if (by_slot[slot] == name, snapshot.table.shard_of(slot)) == place and key not in found
        )

    for role in ("own", "own2", "foreign", "foreign2"):
        found[find(role.startswith("own"), role.count("2"))] = role
    return SimpleNamespace(**{role: key for key, role in found.items()})


@pytest.fixture(params=["s0", "s1"], ids=["two workers", "one worker"])
def node(request, cluster):
    found = cluster.sets[request.param].primary()
    assert send(found, ("FLUSHALL", "SWEEP"), flags=0) == ["OK"]
    return found


@pytest.fixture
def keys(cluster, node):
    return keys_of(cluster, node.options["replica_set"])


def kinds(results):
    return [type(result) if isinstance(result, Exception) else result for result in results]


def stored(node):
    return sorted(key.decode() for key in read_patiently(open_reader(node.snapshot()).command, "KEYS", "*"))


def test_a_command_with_a_foreign_key_is_refused_whole(node, keys):
    own, own2 = keys.own, keys.own2
    for foreign in (keys.foreign, keys.foreign2):
        commands = [
            ("GET", foreign),
            ("SET", foreign, 1),
            ("MSET", own, 1, own2, 1, foreign, 1),
            ("MSETNX", own, 1, foreign, 1),
            ("MGET", own, foreign),
            ("DEL", own, foreign),
            ("RENAME", own, foreign),
            ("SUNIONSTORE", own, own2, foreign),
            ("SORT", own, "STORE", foreign),
            ("XREAD", "STREAMS", own, foreign, 0, 0),
            ("BLPOP", own, foreign, 0),
            ("LEASE", foreign, "holder", 1000),
            ("OBJECT", "ENCODING", foreign),
            ("EVAL", "return redis.call('SET', KEYS[1], 1)", 2, own, foreign),
        ]
        for command in commands:
            (error,) = send(node, command)
            assert type(error) is WrongSet, command
            assert f"slot {_engine.key_slot(foreign)} belongs to another replica set" in str(error)
        assert kinds(send(node, *commands)) == [WrongSet] * len(commands)
    assert stored(node) == []


def test_the_other_units_of_a_batch_run_in_order(node, keys):
    mixed = [
        ("INCR", keys.own2),
        ("MSET", keys.own2, 9, keys.foreign, 9),
        ("INCR", keys.own),
        ("GET", keys.foreign2),
    ]
    assert kinds(send(node, *mixed * 2)) == [1, WrongSet, 1, WrongSet, 2, WrongSet, 2, WrongSet]


def test_a_transaction_with_a_foreign_key_does_nothing(node, keys):
    send(node, ("RPUSH", keys.own, keys.foreign))
    for last in (
        ("GET", keys.foreign),
        ("SET", keys.foreign2, 1),
        ("EVAL", "return 1", 1, keys.foreign),
        ("SORT", keys.own, "ALPHA", "GET", "*"),
    ):
        for write in (("DEL", keys.own), ("SET", keys.own2, 1))[last[0] == "SORT" :]:
            assert kinds(send(node, write, last, flags=frames.SCRIPTS | frames.TRANSACTION)) == [WrongSet] * 2
            results = send(node, ("EXISTS", keys.own2), ("MULTI", 2), write, last, ("LLEN", keys.own))
            assert kinds(results) == [0, WrongSet, WrongSet, WrongSet, 1]


def test_sort_follows_patterns_only_within_the_set(node, keys):
    send(node, ("RPUSH", keys.own, keys.own2), ("SET", keys.own2, "near"))
    assert send(node, ("SORT", keys.own, "ALPHA", "GET", "*")) == [[b"near"]]
    send(node, ("RPUSH", keys.own, keys.foreign))
    for options in (("ALPHA", "GET", "*"), ("ALPHA", "BY", "*", "STORE", keys.own2)):
        assert kinds(send(node, ("SORT", keys.own, *options), ("GET", keys.own2))) == [WrongSet, b"near"]


def test_an_undeclared_foreign_key_fails_its_call(node, keys):
    """The code is not WRONGSET, which would promise that the script has done nothing."""
    script = "redis.call('INCR', KEYS[1]) return redis.%s('MSET', KEYS[1], 0, ARGV[1], 0)"
    for foreign in (keys.foreign, keys.foreign2):
        (error,) = send(node, ("EVAL", script % "call", 1, keys.own, foreign))
        assert type(error) is CrossSlot
        assert f"slot {_engine.key_slot(foreign)} belongs to another replica set" in str(error)
        assert send(node, ("EVAL", script % "pcall" + " and 7", 1, keys.own, foreign)) == [7]
    assert send(node, ("GET", keys.own)) == [b"4"]
    assert stored(node) == [keys.own]


def test_a_script_swaps_databases_within_the_set(node, keys):
    script = """
        redis.call('SET', KEYS[1], 'zero') redis.call('SELECT', 1) redis.call('SET', KEYS[1], 'one')
        redis.call('SWAPDB', 0, 1) return redis.call('GET', KEYS[1])"""
    assert send(node, ("EVAL", script, 1, keys.own), ("GET", keys.own)) == [b"zero", b"one"]


def test_a_blocking_command_does_not_wait_for_a_foreign_key(node, keys):
    assert kinds(send(node, ("PARK",), ("BLPOP", keys.own, keys.foreign, 0), flags=0)) == ["OK", WrongSet]


def test_lock_free_readers_leave_foreign_keys_to_the_worker(node, keys):
    reader = open_reader(node.snapshot())
    send(node, ("SET", keys.own, 1))
    assert reader.mget([keys.own, keys.own2]) == [b"1", None]
    reads = [
        reader.get,
        reader.get_stamped,
        lambda key: reader.mget([keys.own, key]),
        lambda key: reader.hget(key, "field"),
        lambda key: reader.command("EXISTS", keys.own, key),
        lambda key: reader.command("TTL", key),
        lambda key: reader.command("LLEN", key),
    ]
    for read in reads:
        read(keys.own2)
        with pytest.raises(_engine.Busy):
            read(keys.foreign)
    # The router answers such frames from shared memory if it can.
    results = send(node, ("GET", keys.own), ("GET", keys.foreign), flags=frames.READ_ONLY)
    assert kinds(results) == [b"1", WrongSet]


@pytest.mark.slow
def test_a_replica_follows_its_set_and_refuses_foreign_keys(etcd):
    with sharded_cluster(etcd, ((2, 3), (1,)), failover_after="20s") as cluster:
        keys = keys_of(cluster, "s0")
        primary, replica = cluster.sets["s0"].settle()
        assert kinds(send(replica, ("SET", keys.own, 1), ("SET", keys.foreign, 1), flags=0)) == [
            "OK",
            WrongSet,
        ]
        assert kinds(send(replica, ("GET", keys.foreign), flags=frames.READ_ONLY)) == [WrongSet]
        wait_until(lambda: stored(replica) == [keys.own], SETTLE_S, "the write at the replica")
        cluster.sets["s0"].kill_host(replica)
        assert send(primary, ("SET", keys.own, 2), ("SET", keys.own2, 2)) == ["OK"] * 2
        replica.start()
        wait_until(lambda: stored(replica) == sorted([keys.own, keys.own2]), SETTLE_S, "the full sync")
        replica.wait_healed(0, replica.kill_worker(0), SETTLE_S)
        assert kinds(send(replica, ("GET", keys.foreign), flags=frames.READ_ONLY)) == [WrongSet]
