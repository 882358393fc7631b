"""Real nodes stop gracefully, and the last primary is the last to start, or never does."""

import contextlib
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache.cli.cluster import probes
from shmcache.protocol.wire.membership import name_of
from tests.cluster.test_repairs import await_stamp, cluster
from tests.persistence.calls import execute, keeper_call
from tests.replication.pairs import wait_equal
from tests.support import words
from tests.support.etcd import etcd_cluster
from tests.support.instance import RunningInstance, remove_objects, wait_until
from tests.support.replica_set import SETTLE_S, agent_call, memory_of, replica_set
from tests.support.signals import stopped
from tests.support.stopped_sets import (
    assert_waits,
    outlast_timeout,
    set_with_aof,
    shorten_timeout,
    stored_state,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def stop_in_turn(nodes):
    """The primary increments `count` before each stop. Returns the nodes in the order of their stops."""
    nodes.start()
    order = nodes.settle()
    for node in order:
        ack = int(node is not order[-1])
        primary = nodes.settle()[0] if ack else nodes.primary()
        with shmcache.connect(primary.url, timeout=SETTLE_S, ack=ack, ack_timeout=SETTLE_S) as client:
            client.incr("count")
        assert node.stop() == 0
    return order


def count_at(node):
    return int(execute(node, "GET", "count"))


def test_three_nodes_wait_for_the_last_primary_even_if_it_stops_again(etcd, monkeypatch):
    with set_with_aof(etcd, (1, 1, 2)) as nodes:
        first, second, last = stop_in_turn(nodes)
        for node in (first, last):
            remove_objects(node.name)
        # It registers with a new id, and waits for the other nodes.
        assert last.start().stop() == 0
        shutil.rmtree(first.options["data_dir"])
        shorten_timeout(etcd, nodes)
        nodes.start(first, second)
        assert_waits(etcd, nodes)
        done = cluster("status", "--json", "--name", first.name)
        assert done.returncode == 1
        assert json.loads(done.stdout)["sets"][0]["awaited"] == last.options["node_name"]
        # Kubernetes creates the awaited pod only when the earlier ones are ready.
        monkeypatch.setattr(probes, "missing_successor", lambda hosts: "last")
        for node in (first, second):
            assert probes.check_pod_ready(node.name, SETTLE_S, []).startswith("ready until pod last")
        last.start()
        wait_equal(*nodes.settle(), seconds=SETTLE_S)
        assert count_at(first) == 3
        assert "stop_" not in stored_state(etcd, nodes).text


@pytest.mark.parametrize("way", ["empty return", "forget", "accepted loss", "restore"])
def test_the_wait_ends_without_the_newest_data(etcd, way):
    with set_with_aof(etcd) as nodes:
        first, last = stop_in_turn(nodes)
        assert stored_state(etcd, nodes).awaited == last.options["node_name"]
        if way == "forget":
            shorten_timeout(etcd, nodes)
        first.start()
        if way == "empty return":
            remove_objects(last.name)
            shutil.rmtree(last.options["data_dir"])
            last.start()
        elif way == "forget":
            assert_waits(etcd, nodes)
            done = cluster("forget", last.options["node_name"], "--name", first.name)
            assert (done.returncode, b"no longer waits" in done.stderr) == (0, True), done
        elif way == "accepted loss":
            await_stamp(first)
            assert cluster("failover", "--accept-loss", "--name", first.name, typed="s0").returncode == 0
        else:
            number = keeper_call(first, "save")["number"]
            assert first.stop() == 0
            done = words.shmcache("snapshot", "restore", number, "--data-dir", first.options["data_dir"])
            assert done.returncode == 0, done
            first.start()
        assert (nodes.primary(), count_at(first)) == (first, 1)
        assert "stop_" not in stored_state(etcd, nodes).text


def test_a_primary_that_returns_warm_and_then_crashes_is_replaced(etcd):
    """With `--aof always`, the set would wait for it."""
    with set_with_aof(etcd, aof="everysec") as nodes:
        first, last = stop_in_turn(nodes)
        assert stored_state(etcd, nodes).awaited
        last.start()
        assert execute(nodes.primary(), "INCR", "count") == 3
        wait_until(lambda: not memory_of(last).state.awaited, SETTLE_S, "the end of the stop record")
        nodes.kill_host(last)
        shorten_timeout(etcd, nodes)
        assert first.start() is nodes.primary()


def test_all_nodes_stop_at_once_under_writes(etcd):
    with set_with_aof(etcd) as nodes:
        nodes.start()
        primary, standby = nodes.settle()
        with ThreadPoolExecutor() as pool, shmcache.connect(primary.url, timeout=2) as client:
            count = execute(primary, "INCR", "count")
            codes = pool.map(RunningInstance.stop, (standby, primary))
            with contextlib.suppress(shmcache.ShmcacheError):
                while True:
                    count = client.incr("count")
                    time.sleep(0.005)
            assert list(codes) == [0, 0]
        last = nodes.nodes[name_of(stored_state(etcd, nodes).primary)]
        remove_objects(last.name)
        shorten_timeout(etcd, nodes)
        nodes.start(standby if last is primary else primary)
        # It may lead if it has every write.
        outlast_timeout(nodes)
        last.start()
        assert count_at(nodes.settle()[0]) >= count


def test_a_primary_that_stops_without_etcd_says_that_it_must_start_first():
    with etcd_cluster() as etcd, set_with_aof(etcd) as nodes:
        nodes.start()
        primary, standby = nodes.settle()
        assert standby.stop() == 0
        execute(primary, "INCR", "count")
        etcd.kill()
        assert primary.stop() == 0
        assert "could not record its stop" in primary.log()
        etcd.start()
        primary.start()
        assert execute(nodes.primary(), "INCR", "count") == 2


def test_a_stopping_primary_waits_for_a_paused_node(etcd):
    keys = [f"k{n}" for n in range(60)]
    with replica_set(etcd, (1, 1), log_size="32MB", memory="128MB") as nodes:
        primary, replica = nodes.settle()

        def connected():
            return (agent_call(primary, "state")["relay"] or {}).get("connected")

        with stopped(replica.pid, *replica.child_pids()):
            wait_until(lambda: not memory_of(primary).state.has_standby, SETTLE_S, "the standby is dropped")
            with shmcache.connect(primary.url, timeout=SETTLE_S) as client:
                for key in keys:
                    client.set(key, bytes(200_000))
            primary.process.terminate()
            wait_until(connected, SETTLE_S, "the stop finds the paused node")
            # Otherwise the agent would have recorded its stop before the second answer.
            wait_until(connected, SETTLE_S, "the second answer")
            assert not memory_of(primary).node.is_stopped
        assert primary.process.wait(SETTLE_S) == primary.stop() == 0
        assert execute(replica, "EXISTS", *keys) == len(keys)
