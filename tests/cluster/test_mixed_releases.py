"""A cluster of the previous release is upgraded node by node, and works in each mixture."""

import random
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from tests.cluster.redis_port import RESP, Raw
from tests.replication import test_splices as splices
from tests.replication.pairs import wait_equal
from tests.support.collections import collections
from tests.support.instance import running_instance, wait_until
from tests.support.releases import LATEST, cases, release_python, served_by
from tests.support.replica_set import SETTLE_S, memory_of, request_failover
from tests.support.sharded import sharded_cluster
from tests.support.wheels import BUILD_S_MAX

KEYS = [f"key{number}" for number in range(200)]


def patch(client):
    """It logs patches within a transaction. The key is in slot 3300, which moves."""
    text = "redis.call('BITFIELD', KEYS[1], 'INCRBY', 'u32', 0, 1, 'INCRBY', 'u32', 80000, 1)"
    client.eval(text, 1, "b")


@pytest.mark.parametrize("release", cases(LATEST))
@pytest.mark.timeout(BUILD_S_MAX)
def test_failovers_and_moves_in_each_step_of_an_upgrade(etcd, tmp_path, release):
    old = served_by(release_python(release))
    options = {"ephemeral": False, "failover_after": "4s", "aof": "everysec", "resp_cluster": True} | RESP
    with sharded_cluster(etcd, ((2, 1), (1, 3)), starts=False, **options) as cluster:
        for name, node in cluster.nodes.items():
            node.prefix, node.options["data_dir"] = old, tmp_path / name
        cluster.start()
        first, second = cluster.sets.values()
        rounds = 0

        def write_and_compare():
            nonlocal rounds
            cluster.settle()
            rounds += 1
            with shmcache.connect(first.primary().tcp, timeout=SETTLE_S, ack=1, ack_timeout=30) as client:
                pipeline = client.pipeline()
                for key in KEYS:
                    pipeline.incr(key)
                assert pipeline.execute() == [rounds] * len(KEYS)
                patch(client)
                assert client.dbsize() == len(KEYS) + 1
            check_counts()
            for nodes in (first, second):
                wait_equal(*nodes.running(), seconds=SETTLE_S)

        def check_counts():
            """Replicas report their fsyncs, and hubs do not take their links for clients."""
            primary, standby = first.settle()
            with (
                shmcache.connect(primary.url + "?direct=true", timeout=SETTLE_S) as above,
                shmcache.connect(standby.url + "?direct=true", timeout=SETTLE_S) as below,
                below.pubsub(True) as subscriber,
            ):
                subscriber.psubscribe("ne*")
                wait_until(
                    lambda: (above.publish("news", "x"), subscriber.get_message(timeout=0.1))[1], SETTLE_S
                )
                assert above.pubsub_numpat() == 0
                assert above.waitaof(1, 1, 0) == [1, 1]
                with Raw(primary.resp_port) as raw:
                    assert raw.ask("WAITAOF 1 1 30000") == [1, 1]

        def upgrade(node):
            assert node.stop() == 0
            node.prefix = []
            node.start()
            write_and_compare()

        def hand_over(nodes):
            primary, standby = nodes.settle()
            request_failover(primary)
            wait_until(lambda: nodes.primary() is standby, SETTLE_S, "a planned failover")
            write_and_compare()

        def restart_primary_from_disk(nodes):
            primary, _ = nodes.settle()
            nodes.kill_host(primary)
            nodes.primary(other_than=primary)
            primary.start()
            write_and_compare()

        write_and_compare()
        upgrade(first.settle()[1])
        for change in (hand_over, hand_over, restart_primary_from_disk, restart_primary_from_disk):
            change(first)
        upgrade(first.primary())
        assert not any(node.prefix for node in first.running())
        for slots, target in (("0-4095", "s1"), ("0-8191", "s0")):
            cluster.move(slots, target)
            write_and_compare()
        for node in second.settle():
            upgrade(node)
        assert all(memory_of(node).owners == cluster.owners for node in cluster.running())


@pytest.mark.parametrize("release", cases(LATEST))
@pytest.mark.timeout(BUILD_S_MAX)
def test_compact_collections_move_while_they_change(etcd, release):
    """Set s1 has the previous release. An instance without a cluster gets the same commands."""
    pick = random.Random(1)
    with (
        sharded_cluster(etcd, ((2, 1), (1,), (1, 1)), starts=False, failover_after="20s") as cluster,
        running_instance() as plain,
        ThreadPoolExecutor(1) as pool,
    ):
        cluster.nodes["s1a"].prefix = served_by(release_python(release))
        cluster.start()
        cluster.settle()
        urls = cluster.sets["s0"].primary().tcp, plain.url
        with shmcache.connect(urls[0], timeout=SETTLE_S) as moving, shmcache.connect(urls[1]) as still:
            for client in (moving, still):
                splices.fill(client)
            for target in ("s2", "s1", "s0"):
                move = pool.submit(cluster.move, "0-4095", target)
                while not move.done():
                    (name, key, *words), number = splices.updates(pick, 1)[0], pick.randrange(8)
                    # SPOP and EXPIRE would have different effects, and LSET may find no list.
                    for client in (moving, still) if name not in ("SPOP", "LSET", "EXPIRE") else ():
                        client.execute_command(name, f"{key}{number}", *words)
                move.result()
                assert collections(moving, still.keys()) == collections(still, still.keys())
                for nodes in cluster.sets.values():
                    wait_equal(*nodes.running(), seconds=SETTLE_S)


WRITER = """
import contextlib, itertools, select, sys, shmcache
client = shmcache.connect(sys.argv[1], timeout=60, ack=1, ack_timeout=5)
for number in itertools.count():
    if select.select([sys.stdin], [], [], 0.002)[0]:
        break
    with contextlib.suppress(shmcache.ShmcacheError):
        client.set(number, number)
        print(number, flush=True)
"""


@pytest.mark.parametrize("release", cases(LATEST))
@pytest.mark.timeout(BUILD_S_MAX)
def test_an_upgrade_in_either_order_loses_no_acknowledged_write(etcd, tmp_path, release):
    """A client of the previous release writes throughout. The second set begins with its primary."""
    old, printed = release_python(release), tmp_path / "acknowledged"
    with sharded_cluster(
        etcd, ((2, 1), (1, 1)), starts=False, ephemeral=False, failover_after="4s"
    ) as cluster:
        for node in cluster.nodes.values():
            node.prefix = served_by(old)
        cluster.start()
        cluster.settle()
        first, second = (nodes.settle() for nodes in cluster.sets.values())
        with (
            printed.open("w") as output,
            subprocess.Popen([old, "-P", "-c", WRITER, first[0].tcp], stdin=subprocess.PIPE, stdout=output),
        ):

            def await_writes():
                count = len(printed.read_text().split())
                wait_until(lambda: len(printed.read_text().split()) > count + 50, SETTLE_S, "more writes")

            await_writes()
            for node in (*reversed(first), *second):
                assert node.stop() == 0
                node.prefix = []
                node.start()
                cluster.settle()
                await_writes()
        acknowledged = printed.read_bytes().split()
        with shmcache.connect(first[0].tcp, timeout=SETTLE_S) as client:
            assert client.mget(acknowledged) == acknowledged
