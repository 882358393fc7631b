"""Failovers of real nodes with different worker counts."""

import os
import signal
import time

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import CacheTimeout, ConfigError, NotReplicated, ResponseError, Unavailable
from tests.replication.pairs import pair, status, wait_equal
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.replica_set import (
    SETTLE_S,
    agent_call,
    has_lease,
    memory_of,
    replica_set,
    request_failover,
)
from tests.support.signals import suspend

KEYS = {f"key:{number}": str(number).encode() for number in range(2000)}


def fill(node, ack="standby"):
    with shmcache.connect(node.url, timeout=30, ack=ack, ack_timeout=20) as client:
        client.mset(KEYS)


def has_keys(node):
    with shmcache.connect(node.url, timeout=30) as client:
        return client.mget(list(KEYS)) == list(KEYS.values())


def full_syncs(node):
    return node.log().count("full sync started")


@pytest.mark.slow
def test_the_standby_takes_over_and_an_empty_primary_erases_nothing(etcd):
    with replica_set(etcd) as nodes:
        primary, standby, _ = nodes.settle()
        fill(primary)
        nodes.kill_host(primary)
        # It is back before any timeout.
        primary.start()
        assert nodes.settle()[0] is standby
        wait_equal(*nodes.running())
        assert all(map(has_keys, nodes.running()))
        for node in nodes.running():
            with shmcache.connect(node.url, timeout=30) as client:
                client.incr("writes")
        with shmcache.connect(standby.url) as client:
            assert client.get("writes") == b"3"


@pytest.mark.slow
def test_planned_failovers_need_no_full_sync(etcd):
    with replica_set(etcd, failover_after="5s") as nodes:
        primary, _, third = nodes.settle()
        fill(primary)
        syncs = [full_syncs(node) for node in nodes.running()]
        request_failover(primary, to=third.options["node_name"])
        assert nodes.primary(other_than=primary) is third
        assert nodes.settle()[0] is third
        with pytest.raises(ResponseError, match="is not the primary"):
            agent_call(primary, "hand_over")
        with pytest.raises((ConfigError, ResponseError), match="cluster failover"):
            relay_call(primary.name, "promote")
        # A graceful stop hands the role over, too.
        assert third.stop() == 0
        state = memory_of(primary).state
        assert not state.primary.startswith(third.options["node_name"])
        assert has_keys(nodes.settle()[0])
        assert [full_syncs(node) for node in nodes.nodes.values()] == syncs


def assert_fenced(client, write):
    """The client repeats a refused write until its timeout. A busy worker may not answer a short one."""
    for timeout in (0.2, 5):
        with pytest.raises((Unavailable, CacheTimeout)) as raised:
            client.execute_command(*write, timeout=timeout)
        if isinstance(raised.value, Unavailable) and "no primary lease" in str(raised.value):
            return
    raise AssertionError(raised.value)


@pytest.mark.slow
def test_a_paused_primary_is_fenced_and_saves_what_it_lost(etcd):
    with replica_set(etcd, (2, 1), failover_after="3s") as nodes:
        primary, standby = nodes.settle()
        fill(primary)
        stopped = [primary.child_pid("relay"), primary.child_pid("agent")]
        with shmcache.connect(primary.url, timeout=30) as client:
            try:
                suspend(stopped[0])
                client.set("lost", 1)
                suspend(stopped[1])
                assert nodes.primary(other_than=primary) is standby
                assert not has_lease(primary)
                for write in (["SET", "late", 1], ["MSET", "a", 1, "b", 2], ["EVAL", "return 1", 0]):
                    assert_fenced(client, write)
                os.kill(stopped[1], signal.SIGCONT)
                wait_until(lambda: memory_of(primary).role == "replica", SETTLE_S)
            finally:
                for pid in stopped:
                    os.kill(pid, signal.SIGCONT)
            assert nodes.settle() == [standby, primary]
            assert client.exists("lost", "late", "a", "b") == 0
        (saved,) = primary.folder.glob("shmcache/*/lost-writes/*")
        assert '"lost"' in saved.read_text()
        assert has_keys(primary)


@pytest.mark.slow
def test_acknowledgements_count_only_with_a_standby(etcd):
    with replica_set(etcd, (1, 2)) as nodes:
        primary, standby = nodes.settle()
        fill(primary, ack=1)
        nodes.kill_host(standby)
        with shmcache.connect(primary.url, timeout=30) as client:
            # It waits until the standby is dropped.
            assert client.with_options(ack="standby", ack_timeout=20).set("alone", 1)
            assert not memory_of(primary).state.has_standby
            with pytest.raises(NotReplicated):
                client.with_options(ack=1, ack_timeout=0.1).set("alone", 2)


@pytest.mark.slow
@pytest.mark.parametrize("has_disks", [False, True])
def test_all_nodes_restart_at_once(etcd, has_disks):
    with replica_set(etcd, (2, 1), starts=False) as nodes:
        for node in nodes.nodes.values():
            node.options |= {"data_dir": node.folder / "data", "aof": "always"} if has_disks else {}
        nodes.start()
        primary, standby = nodes.settle()
        suspend(standby.child_pid("relay"))
        fill(primary, ack=0)
        for node in (standby, primary):
            nodes.kill_host(node)
        nodes.start()
        first, second = nodes.settle()
        assert (has_keys(first), has_keys(second)) == (has_disks, has_disks)


@pytest.mark.slow
def test_writes_go_on_without_etcd_and_it_heals_when_emptied():
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with replica_set(etcd, (1, 2), failover_after="3s") as nodes:
            primary, standby = nodes.settle()
            epoch = memory_of(primary).state.epoch
            etcd.kill()
            for node in (primary, standby):
                os.kill(node.child_pid("agent"), signal.SIGKILL)
            until = time.monotonic() + 4
            while time.monotonic() < until:
                fill(primary, ack=1)
                time.sleep(0.1)
            (etcd.folder / "e0").rename(etcd.folder / "lost")
            etcd.start()
            etcd.wait_ready()
            stored = etcd.client(f"/shmcache/{nodes.name}/")
            wait_until(lambda: len(stored.read(5)) == 5, SETTLE_S, "all keys are written again")
            stored.close()
            assert nodes.settle() == [primary, standby]
            assert memory_of(primary).state.epoch == epoch
            nodes.kill_host(primary)
            assert has_keys(nodes.primary())


@pytest.mark.slow
def test_a_running_pair_joins_without_a_full_sync(etcd):
    with pair({"workers": 2, "ephemeral": False}, {"ephemeral": False, "log_level": "info"}) as (one, two):
        fill(one, ack=1)
        syncs = full_syncs(two)
        for name, node in (("a", one), ("b", two)):
            assert node.stop() == 0
            node.options.pop("replica_of", None)
            node.start(cluster=one.name, replica_set="s0", etcd=etcd.option, node_name=name)
        wait_until(lambda: memory_of(one).state.has_standby, SETTLE_S, "a standby")
        assert (status(one)["role"], has_keys(two), full_syncs(two)) == ("primary", True, syncs)


def test_without_a_standby_nothing_waits_for_one(etcd):
    """Each write must not wait for an idle worker's next tick, a second later."""
    with replica_set(etcd, (1,)) as nodes, shmcache.connect(nodes.primary().url, ack="standby") as client:
        until = time.monotonic() + 60
        for number in range(1, 201):
            assert client.incr("counter", timeout=30) == number and time.monotonic() < until


@pytest.mark.slow
def test_a_stopped_relay_is_replaced(etcd):
    with replica_set(etcd, (1,)) as nodes:
        node = nodes.primary()
        stopped = node.child_pid("relay")
        suspend(stopped)
        # Sooner than a relay that is running.
        wait_until(lambda: set(node.pids_of("relay")) - {stopped}, 30, "another relay")


@pytest.mark.slow
def test_a_stop_hands_over_to_a_new_replica_although_etcd_was_slow():
    """Otherwise the replica would need 20 s to become the standby."""
    with etcd_cluster() as etcd, replica_set(etcd, (1, 1), starts=False, failover_after="30s") as nodes:
        etcd.wait_ready()
        primary, replica = nodes.nodes.values()
        fill(primary.start(), ack=0)
        wait_equal(primary, replica.start())
        wait_until(lambda: agent_call(primary, "state")["has_staying_replica"], SETTLE_S, "a replica")
        etcd.signal(signal.SIGSTOP)
        os.kill(primary.pid, signal.SIGTERM)
        time.sleep(2)
        etcd.signal(signal.SIGCONT)
        assert primary.process.wait(SETTLE_S) == 0
        wait_until(lambda: has_lease(replica), 30, "the handover")
        assert has_keys(replica)
        primary.stop()
