"""Seeded random commands on both sides of a partition. After it heals, all peers answer every read alike.

A failure names its seed. Stamps come from the clock and SPOP picks at random, so a seed may need a few runs.
"""

import contextlib
import functools
import os
import random
import signal
import time

import pytest

import shmcache
from shmcache import _engine
from shmcache.errors import DataError, ResponseError
from tests.replication.pairs import relay_pid, status
from tests.support.instance import running_instance, wait_until
from tests.support.peer_commands import SHORTEST_TTL_S, read_all, write
from tests.support.peer_sites import COLLECTIONS, Site, connect, heal
from tests.support.ports import free_port
from tests.support.signals import suspend
from tests.support.tiers import scaled

EVENTS = {"write": 60, "transaction": 8, "tick": 10, "transfer": 15, "overrun": 1, "restart": 2}
PARTITIONS = 4


def disturb(pick, sites, is_partitioned):
    """One random event. Outside of a partition, the links deliver some of what they have."""
    site = pick.choice(sites)
    (event,) = pick.choices(list(EVENTS), list(EVENTS.values()))
    link = pick.choice(site.links)
    shard = pick.randrange(len(link.tailers))
    if event == "tick":
        site.settle()
    elif event == "transfer" and not (is_partitioned and site.node):
        for _ in range(pick.randint(1, 30)):
            link.step(shard)
    elif not site.node:
        return
    elif event == "write":
        site(*write(pick))
    elif event == "transaction":
        site.send([write(pick) for _ in range(pick.randint(2, 4))], _engine.FLAG_TRANSACTION)
    elif event == "overrun":
        link.overrun(shard)
    elif event == "restart":
        site.restart_worker(pick.randrange(len(site.owners)))


def run_engines(seed):
    """Two or three peers with different numbers of workers, and a replica of one."""
    pick = random.Random(seed)
    compact = pick.choice([0, 0, 2, 128])
    with contextlib.ExitStack() as stack:
        workers = pick.sample([1, 2, 3], pick.choice([2, 2, 3]))
        peers = [stack.enter_context(Site(node, count, compact)) for node, count in enumerate(workers, 1)]
        connect(*peers)
        sites = [*peers, stack.enter_context(Site(0, pick.randint(1, 2)))]
        sites[-1].follow(peers[0])
        for _ in range(PARTITIONS):
            for is_partitioned in (True, False):
                for _ in range(pick.randint(10, 120)):
                    disturb(pick, sites, is_partitioned)
            time.sleep(SHORTEST_TTL_S)
            expire(sites)
            first, *others = map(read_all, sites)
            for site, other in zip(sites[1:], others, strict=True):
                assert other == first, f"seed {seed}: node {site.node} differs from node 1"
        for site in sites:
            for owner in site.owners:
                owner.verify()


def expire(sites):
    """Heal, and let the peers reclaim expired fields now: HLEN counts them until then."""
    heal(*sites)
    for site in sites[:-1]:
        read_all(site)
    heal(*sites)


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(20), pytest.param(range(20, 5000), marks=pytest.mark.long)])
@pytest.mark.timeout(scaled(300, 3600))
def test_engines_agree_after_random_partitions(seeds):
    for seed in seeds:
        run_engines(seed)


@contextlib.contextmanager
def two_peers(workers, **options):
    addresses = [f"tcp://127.0.0.1:{free_port()}" for _ in workers]
    options |= {f"{kind}_compact_entries": 2 for kind in COLLECTIONS}
    with (
        running_instance(listen=addresses[0], peers=addresses[1], node=1, workers=workers[0], **options) as a,
        running_instance(listen=addresses[1], peers=addresses[0], node=2, workers=workers[1], **options) as b,
    ):
        wait_until(lambda: all(status(each)["links"][0]["caught_up"] for each in (a, b)), 60)
        yield a, b


@contextlib.contextmanager
def partition(instances):
    """Stopped relays neither send nor apply anything."""
    pids = [relay_pid(instance) for instance in instances]
    try:
        for pid in pids:
            suspend(pid)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def ask(client, *command):
    try:
        return client.execute_command(*command)
    except (DataError, ResponseError) as error:
        return error


def wait_for_writes(clients, label):
    """Wait until each peer has a marker of the other. It is written again if a late FLUSHALL removes it."""

    def have_markers():
        for number, client in enumerate(clients):
            client.set(f"done:{number}", label)
        return all(client.mget("done:0", "done:1") == [label.encode()] * 2 for client in clients)

    wait_until(have_markers, 60, f"the writes {label} arrive")


def assert_agreement(clients, seed):
    """Other shards may lag behind the markers, so the comparison is repeated until it succeeds."""
    wait_for_writes(clients, f"of seed {seed}")
    seen = []

    def agree():
        with contextlib.suppress(AssertionError):
            seen[:] = [read_all(functools.partial(ask, client)) for client in clients]
            return seen[0] == seen[1]

    try:
        wait_until(agree, 30, f"seed {seed}: the peers agree")
    except AssertionError:
        assert seen[:1] == seen[1:], f"seed {seed}"
        raise


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workers", "seeds"),
    [
        ((1, 2), range(8)),
        pytest.param((3, 1), range(100, 200), marks=pytest.mark.long),
        pytest.param((2, 3), range(200, 300), marks=pytest.mark.long),
    ],
)
@pytest.mark.timeout(scaled(300, 3600))
def test_instances_agree_after_random_partitions(workers, seeds):
    """With commands across shards. Every fourth partition overruns the logs and ends with a full sync."""
    with two_peers(workers, log_size="256KB") as instances, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(shmcache.connect(each.url, timeout=30)) for each in instances]
        for seed in seeds:
            pick = random.Random(seed)
            # Conflicts need collections that both peers have.
            for _ in range(150):
                ask(clients[seed % 2], *write(pick))
            wait_for_writes(clients, f"before {seed}")
            with partition(instances):
                for _ in range(80):
                    ask(pick.choice(clients), *write(pick))
                for client, number in [(one, n) for one in clients for n in range(200 * (seed % 4 == 3))]:
                    client.set(f"filler:{number % 10}", bytes(8000))
            assert_agreement(clients, seed)
        assert all(
            status(each)["links"][0]["copies"] > count
            for each, count in zip(instances, workers[::-1], strict=True)
        )
