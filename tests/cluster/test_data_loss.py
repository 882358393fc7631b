"""Situations in which Redis users lose data on Kubernetes, beyond those of test_failover.py."""

import json
import shutil
import time

import pytest

import shmcache
from shmcache.persistence.files import OS_FILES
from shmcache.persistence.lifecycle.markers import save_epoch
from tests.cluster.load import Load, assert_same
from tests.cluster.named_hosts import named_hosts
from tests.cluster.simulation import settled
from tests.cluster.test_repairs import replace_data
from tests.replication.pairs import status, wait_equal
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, has_lease, memory_of, replica_set, request_failover
from tests.support.tiers import scaled


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(2))
def test_a_node_that_started_minutes_earlier_waits_for_the_last_one(seed):
    world = settled(3, seed)
    last, data = world.primary, world.primary.dump()
    for node in list(world.nodes.values()):
        world.kill(node, 90_000 if node is last else 100)
    # As if loaded from its data directory.
    world.nodes[last.name].load(*data)
    world.pause_ms(120_000)
    assert [node.name for node in world.writers()] == [last.name]


@pytest.mark.slow
def test_the_old_primary_is_killed_again_during_the_failover(etcd):
    with replica_set(etcd, failover_after="6s") as nodes:
        with Load(nodes) as load:
            primary, standby, _ = nodes.settle()
            ids = [memory_of(primary).node.id]
            for _ in range(2):
                nodes.kill_host(primary)
                # Its start would return only after the failover.
                primary.process = primary.launch(**primary.options)
                wait_until(
                    lambda: not any(map(memory_of(standby).record_of, ids)),
                    SETTLE_S,
                    "it has registered again",
                )
                ids.append(memory_of(standby).nodes[primary.options["node_name"]].id)
            assert nodes.settle()[0] is standby
            load.wait()
        load.check()


@pytest.mark.slow
@pytest.mark.parametrize("workers", scaled([(2, 1)], [(2, 1), (2, 1, 3)]))
def test_a_rolling_update_replaces_every_node_by_an_empty_one(etcd, workers):
    with replica_set(etcd, workers, failover_after="3s") as nodes:
        with Load(nodes) as load:
            for node in nodes.settle():
                former = memory_of(node).node.id
                assert node.stop() == 0
                load.wait()
                node.start()
                assert memory_of(node).node.id != former
                nodes.settle()
        load.check()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("saving", "first_has"),
    [
        pytest.param({"aof": "always"}, "none", id="aof-none"),
        pytest.param({}, "the oldest", id="snapshots-the oldest"),
        *scaled(
            [],
            [
                pytest.param({"aof": "always"}, "the oldest", id="aof-the oldest"),
                pytest.param({}, "none", id="snapshots-none"),
            ],
        ),
    ],
)
def test_after_a_restart_of_all_nodes_the_newest_data_win(etcd, saving, first_has):
    """The newest write is a deletion, which leaves no entry with its stamp."""
    with replica_set(etcd, starts=False, failover_after="3s", **saving) as nodes:
        for node in nodes.nodes.values():
            node.options["data_dir"] = node.folder / "data"
        nodes.start()
        newest, older, oldest = nodes.settle()
        for write, node in (
            (["SET", "a", 1], oldest),
            (["SET", "b", 2], older),
            (["DEL", "b"], newest),
        ):
            with shmcache.connect(newest.url, timeout=SETTLE_S) as client:
                client.execute_command(*write)
            wait_equal(newest, node, seconds=SETTLE_S)
            with shmcache.connect(node.url, timeout=SETTLE_S) as client:
                if not saving:
                    client.execute_command("SAVE")
            assert node.stop() == 0
        if first_has == "none":
            shutil.rmtree(oldest.folder / "data")
        nodes.start(oldest, older)
        assert not any(map(has_lease, (oldest, older)))
        newest.start()
        assert nodes.settle()[0] is newest
        assert assert_same(*nodes.running()) == {b"a": b"1"}


@pytest.mark.slow
def test_a_former_primary_follows_a_set_that_starts_again_with_a_lower_epoch():
    """Its disk has the epoch of the lost etcd, and would fence the new primary."""
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with replica_set(etcd, (1, 2), starts=False, failover_after="3s", aof="always") as nodes:
            for node in nodes.nodes.values():
                node.options["data_dir"] = node.folder / "data"
            nodes.start()
            first, second = nodes.settle()
            with shmcache.connect(first.url, timeout=SETTLE_S, ack=1, ack_timeout=SETTLE_S) as client:
                client.set("key", "value")
            for node in (first, second):
                nodes.kill_host(node)
            save_epoch(OS_FILES, second.folder / "data", 9)
            replace_data(etcd)
            first.start()
            second.start()
            assert nodes.settle() == [first, second]
            assert memory_of(second).state.epoch < 9
            assert assert_same(first, second) == {b"key": b"value"}


@pytest.mark.slow
def test_the_old_primary_returns_under_a_new_address_and_saves_what_it_lost():
    with named_hosts(failover_after="5s", ephemeral=False, channels=True) as place:
        nodes = place.nodes
        old = nodes.settle()[0]
        assert_serves(nodes, old)
        with shmcache.connect(old.url, timeout=30) as client:
            place.wires.isolate(place.host_of(old))
            client.mset({"lost:1": 1, "lost:2": 2})
        nodes.kill_processes(old)
        nodes.primary()
        place.move(old, place.SPARE_HOST)
        place.wires.heal()
        old.start()
        primary = nodes.settle()[0]
        (saved,) = old.folder.glob("shmcache/*/lost-writes/*")
        assert {json.loads(line)["key"] for line in saved.read_text().splitlines()} == {"lost:1", "lost:2"}
        # The agent takes the count from the relay a moment later.
        wait_until(lambda: status(old)["lost_writes"] == memory_of(old).lost_writes == 2, SETTLE_S)
        request_failover(primary, to=old.options["node_name"])
        assert nodes.primary(other_than=primary) is old
        assert_serves(nodes, old)
        assert b"lost:1" not in assert_same(*nodes.running())


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_primary_keeps_its_role_under_a_new_address():
    """No role changes, so every connection to it has to resolve the same name again."""
    with named_hosts(failover_after="20s", ephemeral=False, channels=True) as place:
        nodes = place.nodes
        primary = nodes.primary()
        wait_until(lambda: memory_of(primary).state.has_standby, 2 * SETTLE_S, "a standby")
        assert_serves(nodes, primary)
        began = time.monotonic()
        place.wires.isolate(place.host_of(primary))
        nodes.kill_processes(primary)
        place.move(primary, place.SPARE_HOST)
        primary.start()
        assert time.monotonic() - began < 16, "after so slow a restart, a failover is right"
        assert_serves(nodes, primary)
        assert memory_of(primary).failovers == 0


def assert_serves(nodes, primary):
    """Every node forwards writes to the primary, replicates them, and exchanges messages with it."""
    assert nodes.settle()[0] is primary
    with shmcache.connect(primary.url, timeout=SETTLE_S) as there, there.pubsub() as subscriber:
        for node in nodes.running():
            with shmcache.connect(node.url, timeout=2 * SETTLE_S, ack="standby", ack_timeout=30) as client:
                value = str(time.time()).encode()
                assert client.set("forwarded", value)
                assert there.get("forwarded") == value
                subscriber.subscribe(node.name)

                def is_delivered(client=client, channel=node.name):
                    client.publish(channel, "hello")
                    found = subscriber.get_message(timeout=0.1)
                    return found and (found["type"], found["channel"]) == ("message", channel.encode())

                wait_until(is_delivered, SETTLE_S, "a message crosses the hubs")
    wait_equal(*nodes.running(), seconds=SETTLE_S)
