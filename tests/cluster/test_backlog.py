"""After an unplanned failover, the remaining replica follows the new primary without a full sync."""

import json
from dataclasses import replace

import pytest

import shmcache
from shmcache.errors import ResponseError
from shmcache.limits import BACKLOG_FRAME_BYTES
from shmcache.protocol.shm.replication import Followed, Fork, Identity
from shmcache.replication.backlog import Backlog
from shmcache.replication.frames import Frame
from shmcache.replication.greeting import LinkError
from shmcache.replication.messages import Missed, Welcome, encode
from shmcache.replication.siblings import CatchUp, partial_syncs
from tests.cluster.load import Load, assert_same, syncs
from tests.cluster.named_hosts import named_hosts
from tests.replication.pairs import wait_equal
from tests.support.collections import fill_collections
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.tiers import scaled

KEYS = 2_000
HISTORY = 7
OWN = Identity("own", 1, "replica", followed={"old": Followed(HISTORY, {0: 10, 1: 20}, exact=True)})
FORK = Fork(HISTORY, 2, {0: 30, 1: 20}, {0: 500}, exact=True)
WELCOME = Welcome(
    "new", "id", 9, 2, "primary", False, 1, [[0, 16383, 0]], {0: 600}, {0: 0}, FORK, "", 0, True
)


def backlog_of(*spans, bytes_max=1 << 30, size=1):
    backlog = Backlog(bytes_max)
    for start, end in spans:
        backlog.add(Frame(0, 1, HISTORY, start, end, 0, 0, 0, 0, bytes([end]) * size))
    return backlog


def test_a_backlog_returns_a_whole_range_or_nothing():
    backlog = backlog_of((0, 10), (10, 20), (0, 10), (15, 30))
    assert backlog.records(HISTORY, 0, 10, 30) == bytes([20, 30])
    assert backlog.records(HISTORY, 0, 5, 20) == bytes([10, 20])
    for wrong in ((8, 0, 10, 30), (HISTORY, 1, 10, 30), (HISTORY, 0, 10, 25), (HISTORY, 0, 10, 40)):
        assert backlog.records(*wrong) is None
    with pytest.raises(ResponseError, match="lacks positions 30 to 10"):
        backlog.answer(HISTORY, 0, 30, 10)
    after_gap = backlog_of((0, 10), (20, 30))
    overrun = backlog_of((0, 10), (10, 20), (20, 30), bytes_max=BACKLOG_FRAME_BYTES + 1)
    for short in (after_gap, overrun):
        assert (short.records(HISTORY, 0, 5, 30), short.records(HISTORY, 0, 20, 30)) == (None, bytes([30]))


def test_a_large_backlog_comes_in_several_answers():
    backlog, catch_up = backlog_of((0, 10), (10, 20), (20, 30), size=1 << 20), CatchUp.plan(WELCOME, OWN)
    with pytest.raises(LinkError, match="from 10 to 31"):
        catch_up.take(Missed(b"", 31))
    while question := catch_up.question():
        catch_up.take(backlog.answer(**encode(question)))
    assert [missed.records[0] for _, missed in catch_up.missed] == [20, 30]
    assert catch_up.after == Followed(HISTORY, FORK.positions, exact=True)


@pytest.mark.parametrize(
    ("welcome", "own"),
    [
        (replace(WELCOME, backlog=False), OWN),
        (replace(WELCOME, oldest={0: 501}), OWN),
        (replace(WELCOME, fork=replace(FORK, exact=False)), OWN),
        (replace(WELCOME, fork=replace(FORK, history=8)), OWN),
        (WELCOME, replace(OWN, syncing=True)),
        (WELCOME, replace(OWN, followed={"old": replace(OWN.followed["old"], exact=False)})),
    ],
)
def test_any_doubt_means_a_full_sync(welcome, own):
    assert CatchUp.plan(welcome, own) is None


def test_no_partial_sync_without_the_surplus_records():
    ahead = replace(WELCOME, fork=replace(FORK, positions={0: 5, 1: 20}))
    assert partial_syncs(ahead, OWN, backlog_of((8, 10))) == {}


def change_much(node):
    with shmcache.connect(node.url, timeout=30) as client:
        changes = client.pipeline(transaction=True)
        changes.delete("set-large", "key:1").rename("zset-large", "moved").set("new", 1).append("key:2", "x")
        changes.hset("hash-large", "new", 1).hdel("hash-large", "field7").lpop("list-large")
        changes.expire("key:3", 9000).xadd("stream-large", {"new": 1}).set("large", bytes(3 << 20)).execute()


def fill(nodes):
    roles = nodes.settle()
    with shmcache.connect(roles[0].url, timeout=30) as client:
        fill_collections(client)
        client.mset({f"key:{number}": number for number in range(KEYS)})
    wait_equal(*roles, seconds=SETTLE_S)
    return roles


@pytest.mark.slow
def test_a_replica_that_was_behind_fetches_the_backlog(etcd):
    with replica_set(etcd, ephemeral=False, failover_after="3s") as nodes:
        fill(nodes)
        with Load(nodes) as load:
            primary, standby, third = nodes.settle()
            assert third.stop() == 0
            before = syncs(third)
            change_much(primary)
            load.wait()
            nodes.kill_host(primary)
            assert nodes.primary() is standby
            load.wait()
            third.start()
            assert nodes.settle() == [standby, third]
        assert b"moved" in load.check()
        assert "caught up from the new primary's backlog" in third.log()
        assert syncs(third) == before


@pytest.mark.slow
def test_a_replica_that_was_ahead_copies_only_the_slots_that_differ():
    with named_hosts(failover_after="5s") as place:
        nodes = place.nodes
        primary, standby, third = fill(nodes)
        before = third.log().count("full sync started")
        for host in (place.host_of(standby), place.ETCD_HOST):
            place.wires.wire(place.host_of(primary), host).partition("both")
        change_much(primary)
        wait_equal(primary, third, seconds=SETTLE_S)
        nodes.kill_host(primary)
        assert nodes.primary() is standby
        with Load(nodes) as load:
            pass
        found = load.check()
        assert (b"moved" in found, found[b"key:2"], len(found[b"set-large"][1])) == (False, b"2", 2501)
        (started,) = [json.loads(line) for line in third.log().splitlines() if "partial sync started" in line]
        assert started["slots"] <= 12
        assert third.log().count("full sync started") == before


@pytest.mark.slow
def test_unplanned_failovers_under_load_need_no_full_sync_of_the_third_node():
    with named_hosts() as place:
        nodes = place.nodes
        fill(nodes)
        for turn in range(scaled(2, 6)):
            with Load(nodes) as load:
                primary, *replicas = nodes.settle()
                before = [node.log().count("full sync started") for node in replicas]
                with shmcache.connect(primary.url, timeout=30) as client:
                    # One of the two misses the last writes.
                    place.wires.wire(place.host_of(primary), place.host_of(replicas[turn % 2])).partition(
                        "both"
                    )
                    client.mset({f"key:{number}": turn for number in range(turn, KEYS, 10)})
                nodes.kill_host(primary)
                load.wait()
                nodes.settle()
            load.check()
            assert [node.log().count("full sync started") for node in replicas] == before
            place.wires.heal()
            nodes.start()
        assert_same(*nodes.settle())
        logs = "".join(node.log() for node in nodes.running())
        print(logs.count("caught up from"), "catch-ups,", logs.count("partial sync started"), "partial syncs")
