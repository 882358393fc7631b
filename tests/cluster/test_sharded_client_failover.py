"""The native client of several replica sets, when a set fails or needs keys."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
import shmcache.aio
from shmcache.errors import CacheTimeout, NotAuthorized, TooStale, Unavailable, WatchError
from shmcache.protocol.connections import curve
from tests.cluster.applications import frozen
from tests.leases.callers import counted
from tests.support.instance import running_instance, wait_until
from tests.support.replica_set import SETTLE_S
from tests.support.sharded import sharded_cluster

pytestmark = pytest.mark.slow
NO_ANSWER = (Unavailable, CacheTimeout)


def test_a_failover_pauses_only_its_set_and_a_dead_set_fails_only_its_keys(etcd):
    with (
        sharded_cluster(etcd, ((1,), (1, 2)), failover_after="4s") as cluster,
        contextlib.ExitStack() as stack,
    ):
        healthy, failing = cluster.sets["s0"].primary(), cluster.sets["s1"]
        primary, standby = failing.settle()
        addresses = [primary.tcp, healthy.tcp]
        near, far, queue = cluster.key_in("s0"), cluster.key_in("s1"), cluster.key_in("s1", "queue")
        clients = [
            stack.enter_context(shmcache.connect(url, timeout=SETTLE_S, ack="standby"))
            for url in (healthy.url, healthy.tcp, primary.tcp)
        ]
        pool = stack.enter_context(ThreadPoolExecutor(2 * len(clients)))
        watching = clients[0].pipeline()
        for client in clients:
            client.mset({near: 0, far: "kept"})
        watching.watch(far)

        async def read_in_loop():
            async with shmcache.aio.connect(healthy.tcp, timeout=SETTLE_S) as client:
                return await client.mget(far, far, cluster.key_in("s0", "absent"))

        # A first attempt that reached the frozen primary would have an unknown outcome.
        popped = pool.submit(clients[0].blpop, queue, SETTLE_S)
        wait_until(lambda: counted(primary, "waiters"), SETTLE_S, "the blocked client")
        with frozen(primary):
            paused = [pool.submit(client.mget, far, near) for client in clients]
            in_loop = pool.submit(asyncio.run, read_in_loop())
            assert [client.incr(near) for client in clients] == [1, 2, 3]
            assert not any(call.done() for call in paused)
            assert [call.result()[0] for call in paused] == [b"kept"] * len(clients)
            assert in_loop.result() == [b"kept", b"kept", None]
            clients[1].with_options(ack=0).rpush(queue, "job")
            assert popped.result()[1] == b"job"
            watching.multi()
            with pytest.raises(WatchError, match="primary changed"):
                watching.delete(far).execute()
            failing.kill_host(standby)
        failing.kill_host(primary)

        for client in clients:
            with pytest.raises(NO_ANSWER):
                client.dbsize(timeout=0.5)
            lost, done = client.pipeline().get(far).set(near, 7).execute(raise_on_error=False, timeout=2)
            assert (isinstance(lost, NO_ANSWER), done, client.get(near)) == (True, True, b"7")
        with shmcache.connect(addresses, timeout=SETTLE_S) as client:
            assert client.get(near) == b"7"

        # A plain instance takes the address: its client stops routing.
        cluster.sets["s0"].kill_host(healthy)
        with running_instance(workers=1, listen=addresses[1]):
            with pytest.raises(Unavailable, match="replaced"):
                clients[1].get(far)
            assert (clients[1].dbsize(), clients[1].get(far)) == (0, None)


def test_a_stale_replica_refuses_only_the_reads_of_its_own_set(etcd):
    with sharded_cluster(etcd, ((1, 1), (1,)), failover_after="20s") as cluster:
        primary, standby = cluster.sets["s0"].settle()
        near, far = cluster.key_in("s0"), cluster.key_in("s1")
        with shmcache.connect(standby.url, timeout=SETTLE_S, max_staleness=1) as client:
            client.mset({near: 1, far: 2})

            def is_stale():
                own, other = client.pipeline().get(near).get(far).execute(raise_on_error=False)
                return isinstance(own, TooStale) and other == b"2"

            with frozen(primary):
                wait_until(is_stale, 15, "a refused read")
                assert client.get(far) == b"2"
                for read in (lambda: client.get(near), client.pipeline().get(near).execute):
                    with pytest.raises(TooStale):
                        read()


def test_a_local_client_needs_only_its_own_key_for_other_sets(etcd, tmp_path):
    for name in ("server", "client", "stranger"):
        curve.generate(tmp_path, name)
    for name in ("server", "client"):
        curve.authorize(tmp_path / "authorized", curve.public_key(tmp_path / f"{name}.pub"), name)
    options = {"server_key": str(tmp_path / "server.key"), "authorized": str(tmp_path / "authorized")}
    with sharded_cluster(etcd, ((1,), (1,)), curve="on", failover_after="20s", **options) as cluster:
        node, near, far = cluster.sets["s0"].primary(), cluster.key_in("s0"), cluster.key_in("s1")
        for url in (node.url, f"{node.tcp}?server_key={tmp_path / 'server.pub'}"):
            with shmcache.connect(url, client_key=str(tmp_path / "client.key"), timeout=SETTLE_S) as client:
                client.mset({near: 1, far: 2})
                assert (client.incr(far), client.mget(near, far)) == (3, [b"1", b"3"])
        for key in (None, str(tmp_path / "stranger.key")):
            with shmcache.connect(node.url, client_key=key, timeout=SETTLE_S) as client:
                assert client.get(near) == b"1"
                with pytest.raises(NotAuthorized, match="key"):
                    client.get(far)
