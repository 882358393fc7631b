"""The manual's maintenance keeps every element, also while the restarted node still walks its index."""

import contextlib
import marshal
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from shmcache.cli.cluster.probes import check_ready
from shmcache.errors import CacheTimeout, OutcomeUnknown
from shmcache.protocol.wire import control
from tests.lifecycles.backups import wait_saved
from tests.persistence.calls import execute
from tests.replication.pairs import digests, pair, wait_equal
from tests.support.instance import running_instance, wait_until
from tests.support.large_collections import LENGTH, TYPES, additions
from tests.support.object_store import CHEAP_RESTORE
from tests.support.replica_set import SETTLE_S, agent_call, replica_set
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork
from tests.support.tiers import scaled

ELEMENTS = 1000
WALK = {"seconds": 240, "pause_s_max": 1}
"""A worker that gets requests walks in shorter slices, so frequent polls would prolong the walk."""
OPTIONS = {"memory": "2GB", "log_size": "64MB", "ephemeral": False}


def fill(node, counts, element_bytes=8):
    """Returns the commands that give the collections' lengths."""
    lengths = []
    with shmcache.connect(node.url, timeout=SETTLE_S) as client:
        for kind, count in counts.items():
            for command in additions(kind, f"{kind}0", range(ELEMENTS), element_bytes):
                client.execute_command(*command)
            for number in range(1, count):
                client.copy(f"{kind}0", f"{kind}{number}")
            lengths += [(LENGTH[kind], f"{kind}{number}") for number in range(count)]
    return lengths


def readiness(node):
    try:
        return check_ready(node.name, 5.0)
    except shmcache.ShmcacheError as error:
        return str(error)


def is_walking(node):
    return control.call(node.snapshot().shards[0].endpoints[0], "stats", {}, SETTLE_S)["rebuilding"]


def assert_complete(node, lengths, expected):
    with shmcache.connect(node.url + "?direct=true", timeout=SETTLE_S) as client:
        wait_until(lambda: not is_walking(node), what="the end of the walk", **WALK)
        assert {client.execute_command(*command) for command in lengths} == {ELEMENTS}
    assert digests(node) == expected


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "counts", scaled([dict.fromkeys(TYPES, 40)], [{kind: 4000} for kind in TYPES]), ids="-".join
)
def test_restart_the_standby_then_stop_the_primary(etcd, counts, tmp_path):
    work = SlowWork(tmp_path)
    with replica_set(etcd, (1, 1), failover_after="20s", environment=work.environment, **OPTIONS) as nodes:
        lengths = fill(nodes.settle()[0], counts)
        primary, standby = nodes.settle()
        expected = digests(primary)
        assert standby.stop() == 0
        with work.slowed("walk"):
            standby.start()
            # Sooner than the manual says: the probe waits for the walk, but a failover does not.
            wait_until(lambda: "scanning" in readiness(standby), SETTLE_S, "a complete replica")
            assert primary.stop() == 0
            assert nodes.primary() is standby and is_walking(standby)
        assert_complete(standby, lengths, expected)

        with work.slowed("walk"):
            primary.start()
            wait_until(lambda: "scanning" in readiness(primary), SETTLE_S, "the probe waits for the walk")
        wait_until(lambda: readiness(primary) == "ready: replica", what="`cluster probe ready`", **WALK)
        assert not is_walking(primary)


@pytest.mark.slow
def test_a_stopping_primary_waits_for_a_replica_that_it_last_heard_as_not_ready(etcd):
    with replica_set(etcd, (1, 1), starts=False, failover_after="20s") as nodes:
        a, b = nodes.nodes.values()
        a.start()
        execute(a, "SET", "k", "v")
        # A replica asks the router for the relay's address.
        with stopped(a.router_pid()):
            b.start()
            wait_until(lambda: agent_call(a, "state")["has_staying_replica"], SETTLE_S, "a replica")
            assert agent_call(a, "state")["can_leave"]
        assert a.stop() == 0
        assert (nodes.primary(), execute(b, "EXISTS", "k")) == (b, 1)


def test_restart_a_replica_as_a_primary():
    with pair(OPTIONS, OPTIONS) as (primary, replica):
        lengths = fill(primary, dict.fromkeys(TYPES, 40))
        wait_equal(primary, replica, seconds=SETTLE_S)
        assert replica.stop() == 0
        del replica.options["replica_of"]
        assert_complete(replica.start(), lengths, digests(primary))


def contents(node):
    """A hash of each key's value as commands read it."""
    reads = {"string": "GET", "hash": "HGETALL", "set": "SMEMBERS", "zset": "ZRANGE 0 -1 WITHSCORES"}
    reads |= {"list": "LRANGE 0 -1", "stream": "XRANGE - +"}
    found = {}
    with redis.Redis(port=node.resp_port, protocol=2, socket_timeout=600) as client:
        client.response_callbacks.clear()
        for key in client.keys("*"):
            name, *rest = reads[client.type(key).decode()].split()
            value = client.execute_command(name, key, *rest)
            if name in ("HGETALL", "SMEMBERS"):
                value = sorted(value if name == "SMEMBERS" else zip(value[::2], value[1::2], strict=True))
            found[key] = hash(marshal.dumps(value, 2))
    return found


@pytest.mark.slow
@pytest.mark.timeout(3000)
def test_maintenance_a_failover_and_a_restore_under_writes(etcd, tmp_path, monkeypatch):
    """With --long, on 4 GB."""
    monkeypatch.setattr("tests.support.instance.START_S_MAX", 600)
    count, archive = scaled(1, 1200), f"file://{tmp_path}/archive"
    size = {"memory": scaled("256MB", "6GB"), "resp": "127.0.0.1:0", "policy": "noeviction"}
    options = OPTIONS | size | {"aof": "everysec", "archive": archive, "archive_every": "1s"}
    done, written = threading.Event(), []

    def write(url):
        with shmcache.connect(url, timeout=SETTLE_S) as client:
            while not done.wait(scaled(0.02, 0.005)):
                with contextlib.suppress(OutcomeUnknown, CacheTimeout):
                    client.sadd("written", len(written))
                    written.append(b"%d" % len(written))

    with replica_set(etcd, scaled((2, 1), (2, 2)), starts=False, failover_after="10s", **options) as nodes:
        for name, node in nodes.nodes.items():
            node.options["data_dir"] = tmp_path / name
        nodes.start()
        fill(first := nodes.settle()[0], dict.fromkeys(TYPES, count), 500)
        with shmcache.connect(first.url, timeout=SETTLE_S) as client:
            for number in range(10 * count):
                client.set(f"string{number}", os.urandom(100) * 600)
            print("used memory:", client.info()["used_memory"])
        expected = contents(first)
        assert len(expected) == 15 * count
        with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(done.set)
            writer = pool.submit(write, first.tcp)
            for node in reversed(nodes.settle()):
                assert node.stop() == 0
                node.start()
                wait_until(lambda node=node: readiness(node).startswith("ready"), what="readiness", **WALK)
            primary, standby = nodes.settle()
            # The failover may lose the writes that the standby has not acknowledged.
            safe = len(written)
            assert execute(primary, "WAIT", 1, 0) == 1
            nodes.kill_host(primary)
            assert nodes.primary() is standby
            resumed = len(written) + 1
            wait_until(lambda: writer.done() or len(written) > resumed + 20, SETTLE_S, "further writes")
        writer.result()
        assert set(execute(standby, "SMEMBERS", "written")) >= {*written[:safe], *written[resumed:]}
        after = contents(standby)
        assert after == expected | {b"written": after[b"written"]}
        wait_saved(standby)
    with running_instance(
        restore=f"{archive}/{standby.options['node_name']}",
        data_dir=tmp_path / "new",
        workers=3,
        environment=CHEAP_RESTORE,
        **size,
    ) as new:
        assert contents(new) == after
