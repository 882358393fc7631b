"""Whatever happens to a primary and its replica, both keep the data that a real Redis has."""

import os
import random
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from tests.cluster.move_faults import MovePoints
from tests.lifecycles.chores import CHORES, INHERITED, ChoreLifecycle
from tests.lifecycles.cluster_lifecycle import CLUSTER_CHORES, CLUSTER_EVENTS, ClusterLifecycle
from tests.lifecycles.lifecycle import EVENTS, OPTIONS, Lifecycle
from tests.lifecycles.pressure import MEMORY_BYTES, POLICIES, PressureLifecycle, events_under
from tests.support.etcd import etcd_cluster
from tests.support.instance import instance_folder
from tests.support.ports import free_port
from tests.support.real_redis import real_redis
from tests.support.seeds import run_seed
from tests.support.sharded import sharded_cluster
from tests.support.stories import Client
from tests.support.tiers import scaled

SEED = int(os.environ.get("LIFECYCLE_SEED", scaled(0, run_seed())))
RANDOM_EVENTS = scaled(2, 15)
CLUSTER_OPTIONS = {"ephemeral": False, "failover_after": "5s", "resp_cluster": True, "policy": "noeviction"}


def live(seed: int, events: list[str], redis_server_program: str, kind=Lifecycle, **options) -> Counter:
    with ExitStack() as stack:
        redis = stack.enter_context(
            closing(Client(stack.enter_context(real_redis(redis_server_program)).port))
        )
        nodes = [stack.enter_context(instance_folder(**OPTIONS | options)) for _ in range(2)]
        for node in nodes:
            node.options["data_dir"] = node.folder / "data"
        lifecycle = kind(seed, *nodes, redis)
        try:
            for name in events:
                lifecycle.step(name)
        except Exception as error:
            error.add_note(f"seed {seed}: {' '.join(lifecycle.story)}")
            for what, node in (("primary", lifecycle.primary), ("replica", lifecycle.replica)):
                print(f"The end of the {what}'s log:", *node.log().splitlines()[-30:], sep="\n")
            raise
        return lifecycle.counts


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_each_event_once(redis_server_program):
    counts = live(1, random.Random(1).sample(EVENTS, len(EVENTS)), redis_server_program)
    assert counts["keys compared"] > 10_000


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(int(os.environ.get("LIFECYCLES", scaled(1, 40)))))
def test_random_events(number, redis_server_program):
    """LIFECYCLE_SEED=S LIFECYCLES=1 repeats the lifecycle of seed S."""
    seed = SEED + number
    print(seed, dict(live(seed, random.Random(seed).choices(EVENTS, k=RANDOM_EVENTS), redis_server_program)))


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(int(os.environ.get("LIFECYCLES", scaled(1, 12)))))
def test_under_memory_pressure(number, redis_server_program):
    """With --long, each event occurs once. LIFECYCLE_SEED=S LIFECYCLES=1 repeats the lifecycle of seed S."""
    seed = SEED + number
    policy = POLICIES[seed % len(POLICIES)]
    events = events_under(policy)
    random.Random(seed).shuffle(events)
    events = events[: scaled(2, None)]
    counts = live(seed, events, redis_server_program, PressureLifecycle, policy=policy, memory=MEMORY_BYTES)
    print(seed, policy, dict(counts))
    assert all(counts[name] for name in ("seen evicting", "ballast compared", "keys compared"))


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(int(os.environ.get("LIFECYCLES", scaled(1, 12)))))
def test_chores(number, redis_server_program):
    """Each occurs once. LIFECYCLE_SEED=S LIFECYCLES=1 repeats the lifecycle of seed S."""
    seed, events = SEED + number, CHORES + scaled([], INHERITED)
    random.Random(seed).shuffle(events)
    counts = live(seed, events, redis_server_program, ChoreLifecycle)
    print(seed, dict(counts))
    assert counts["recoveries compared"]


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(int(os.environ.get("LIFECYCLES", scaled(1, 10)))))
def test_slot_moves_and_failovers(number, redis_server_program, tmp_path):
    """Each event occurs once, with --long twice. LIFECYCLE_SEED=S LIFECYCLES=1 repeats that of seed S.

    An odd seed adds chores, and an AOF that is compacted all the time. Only --long drains a set, which is
    one more move under writes.
    """
    seed = SEED + number
    has_disks = seed % 2
    with (
        real_redis(redis_server_program) as reference,
        closing(Client(reference.port)) as redis,
        etcd_cluster() as etcd,
        closing(MovePoints(tmp_path, etcd)) as points,
        sharded_cluster(
            etcd, ((2, 1), (1, 3)), starts=False, initial=1, environment=points.environment, **CLUSTER_OPTIONS
        ) as cluster,
    ):
        for node in cluster.nodes.values():
            node.options["resp"] = f"127.0.0.1:{free_port()}"
            if has_disks:
                node.options |= {"data_dir": node.folder / "data", "aof": "everysec"}
                node.options |= {"auto_aof_rewrite_min_size": "64KB", "auto_aof_rewrite_percentage": 1}
        etcd.wait_ready()
        cluster.start()
        cluster.settle()
        lifecycle = ClusterLifecycle(seed, cluster, points, redis)
        try:
            events = scaled(1, 2) * (CLUSTER_EVENTS + has_disks * CLUSTER_CHORES)
            for name in random.Random(seed).sample(events, len(events)):
                if name not in scaled({"drained_set"}, set()):
                    lifecycle.step(name)
        except Exception as error:
            error.add_note(f"seed {seed}: {' '.join(lifecycle.story)}")
            raise
        print(seed, dict(lifecycle.counts))
