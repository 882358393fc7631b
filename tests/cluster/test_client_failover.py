"""What applications of the native client see during failovers of nodes with different worker counts."""

import asyncio
import contextlib
import itertools
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
import shmcache.aio
from shmcache.client.pubsub import Missed
from shmcache.errors import OutcomeUnknown, TooStale, WatchError
from tests.cluster.applications import (
    CALLS,
    FEW_CALLS,
    OPTIONS,
    OUTAGE_PAUSE_S,
    PAUSE_S,
    Applications,
    frozen,
    hand_over,
    url_of,
)
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, has_lease, replica_set
from tests.support.signals import stopped
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow

KEYS = {f"scan:{number}".encode(): b"1" for number in range(600)}
FEW, ALL = pytest.param(FEW_CALLS, id="few"), pytest.param(tuple(CALLS), id="all")
WITH_CALLS = pytest.mark.parametrize("calls", scaled([ALL], [FEW, ALL]))


@pytest.fixture(scope="module")
def pair(etcd):
    """Only planned failovers."""
    with replica_set(etcd, workers=(3, 2), failover_after="10s", channels=True) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def trio(etcd):
    with replica_set(etcd, workers=(2, 1, 3), failover_after="4s", channels=True) as nodes:
        yield nodes


@WITH_CALLS
def test_planned_failovers_fail_no_command(pair, calls):
    first, second = pair.settle()
    with Applications(url_of(pair), first.url, f"{second.tcp}?direct=true", calls=calls) as applications:
        applications.progress()
        for _ in range(2):
            hand_over(pair)
            applications.progress()
    assert not applications.errors
    applications.check(pair.primary())


def test_watches_fail_and_scans_start_again_after_a_failover(pair):
    primary, standby = pair.settle()
    clients = [shmcache.connect(url, **OPTIONS) for url in (url_of(pair), primary.url, standby.url)]
    remote = clients[0]
    remote.mset(KEYS)
    remote.sadd("members", *KEYS)
    watching = [client.pipeline() for client in clients]
    for pipeline in watching:
        pipeline.watch("watched")
        pipeline.multi()
        pipeline.set("watched", "late")
    scans = [remote.scan_iter("scan:*", 20), remote.sscan_iter("members", count=20)]
    seen = [set(itertools.islice(scan, 450)) for scan in scans]
    cursor, keys = remote.scan(0, "scan:*", 200)
    assert remote.execute_command("SSCAN", "members", 0)[0] == remote.sscan("members")[0] > 1 << 64

    hand_over(pair)

    for pipeline in watching:
        with pytest.raises(WatchError, match="primary changed"):
            pipeline.execute()
    assert remote.get("watched") is None
    assert [early | set(scan) for early, scan in zip(seen, scans, strict=True)] == [set(KEYS)] * 2

    async def scan_on(cursor):
        """Cursors also pass between processes."""
        async with shmcache.aio.connect(url_of(pair), timeout=SETTLE_S) as client:
            while cursor:
                cursor, more = await client.scan(str(cursor), "scan:*", 200)
                keys.extend(more)

    asyncio.run(scan_on(cursor))
    assert set(keys) == set(KEYS)
    for client in clients:
        assert client.transaction(lambda pipeline: pipeline.multi() or pipeline.incr("watched"), "watched")
        client.close()


@WITH_CALLS
def test_a_frozen_primary_is_a_pause(trio, calls):
    primary, standby, third = trio.settle()
    with (
        shmcache.connect(url_of(trio), **OPTIONS) as client,
        shmcache.connect(url_of(trio), **OPTIONS) as idle,
        shmcache.connect(primary.tcp, **OPTIONS) as locker,
        shmcache.connect(url_of(trio), **OPTIONS) as listener,
        listener.pubsub(ignore_subscribe_messages=True) as subscriber,
        ThreadPoolExecutor() as pool,
        Applications(
            url_of(trio), standby.url, third.url, calls=calls, pause_s=OUTAGE_PAUSE_S
        ) as applications,
    ):
        subscriber.subscribe("news")
        held, lock = client.lock("held", 600), locker.lock("taken", 600, thread_local=False)
        assert held.acquire()
        popped = pool.submit(client.blpop, "jobs", SETTLE_S)
        applications.progress()
        # A busy machine may have failed over meanwhile.
        primary = trio.settle()[0]
        idle.set("idle", 0)
        locker.set("idle", 0)
        with frozen(primary):
            acquired = pool.submit(lock.acquire)
            # It fails unless the client had left that node already.
            with contextlib.suppress(OutcomeUnknown):
                idle.incr("idle")
            count = idle.incr("idle")
            if primary not in (standby, third):
                applications.progress()
            client.rpush("jobs", "one")
            assert popped.result() == (b"jobs", b"one")
            assert acquired.result()
            lock.release()
            assert held.owned()
            held.release()
            assert isinstance(subscriber.get_message(timeout=SETTLE_S), Missed)

            def hears():
                with contextlib.suppress(OutcomeUnknown):
                    client.publish("news", "after")
                return (subscriber.get_message(timeout=2) or {}).get("data") == b"after"

            wait_until(hears, SETTLE_S, "a message from the new primary")
        # The former primary now reads the requests that were waiting for it.
        trio.settle()
        applications.progress()
        assert int(idle.get("idle")) == count
    applications.check(trio.primary())


def test_staleness_counts_from_the_end_of_the_lease(etcd):
    with replica_set(etcd, workers=(1, 2, 1), failover_after="4s") as nodes, contextlib.ExitStack() as stack:
        nodes.settle()
        clients = {
            node: stack.enter_context(shmcache.connect(node.url, **OPTIONS)) for node in nodes.running()
        }
        for client in clients.values():
            client.set("key", 1)
        with ThreadPoolExecutor() as pool:
            handing_over = pool.submit(hand_over, nodes)
            while not handing_over.done():
                assert all(client.with_options(max_staleness=600).get("key") for client in clients.values())
                time.sleep(0.002)
            handing_over.result()
        primary, standby, third = nodes.settle()
        with stopped(primary.child_pid("agent")), frozen(standby):
            wait_until(lambda: not has_lease(primary), SETTLE_S, "the end of the lease")
            time.sleep(1.1)
            # GET reads shared memory, DUMP asks the worker.
            for node, command in itertools.product((primary, third), ("GET", "DUMP")):
                with pytest.raises(TooStale):
                    clients[node].with_options(max_staleness=1).execute_command(command, "key")
                assert clients[node].with_options(max_staleness=600).execute_command(command, "key")
                assert clients[node].execute_command(command, "key")


def test_graceful_restarts_fail_no_command(etcd):
    with replica_set(etcd, workers=(2, 1, 3), failover_after="10s") as nodes:
        nodes.settle()
        url = url_of(nodes)
        with (
            Applications(url, pause_s=scaled(0.08, PAUSE_S), ack=None) as applications,
            shmcache.connect(url, timeout=SETTLE_S) as idle,
            asyncio.Runner() as runner,
        ):
            idle_async = shmcache.aio.connect(url, timeout=SETTLE_S)

            async def count():
                return await idle_async.incr("idle")

            for number, role in enumerate(scaled((1, 0), (0, 1, 2, 0))):
                assert (idle.incr("idle"), runner.run(count())) == (4 * number + 1, 4 * number + 2)
                node = nodes.settle()[role]
                node.stop()
                assert (idle.incr("idle"), runner.run(count())) == (4 * number + 3, 4 * number + 4)
                applications.progress()
                node.start()
                nodes.settle()
            runner.run(idle_async.close())
        assert not applications.errors
        applications.check(nodes.primary())


def test_a_killed_primary_is_a_pause(trio):
    primary, standby, third = trio.settle()
    urls = url_of(trio), f"{third.tcp}?direct=true", standby.url, third.url
    with Applications(*urls, pause_s=OUTAGE_PAUSE_S) as applications:
        applications.progress()
        trio.kill_host(primary)
        applications.progress()
        primary.start()
        trio.settle()
        applications.progress()
    applications.check(trio.primary())


FORKED = """
import os, sys
{patch}
import shmcache
client = shmcache.connect(sys.argv[1], timeout=60)
client.set("forked", 0)
child = os.fork()
if child:
    print("ready", flush=True)
os.read(0, 1)
{run}
if child:
    assert os.waitpid(child, 0)[1] == 0
"""
WRITE = "client.set(f'forked:{os.getpid()}', 1)"


@pytest.mark.parametrize(
    ("patch", "run"),
    [
        ("", WRITE),
        (
            "import gevent.monkey; gevent.monkey.patch_all()",
            f"gevent.joinall([gevent.spawn(lambda: {WRITE}) for _ in range(20)], raise_error=True)",
        ),
    ],
    ids=["plain", "gevent"],
)
def test_a_forked_child_and_its_parent_find_the_new_primary(trio, patch, run):
    trio.settle()
    program = [sys.executable, "-c", FORKED.format(patch=patch, run=run), url_of(trio)]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "ready\n"
        with frozen(trio.settle()[0]):
            process.communicate("go", timeout=2 * SETTLE_S)
    assert process.returncode == 0
