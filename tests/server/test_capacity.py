"""A restart with a larger `--memory` moves the data to larger regions, but only if a shard gains by it."""

import signal

import pytest

import shmcache
from shmcache._engine import default_capacity_bytes
from shmcache.server.supervisor.sizing import choose_capacity
from shmcache.server.supervisor.startup_data.capacity import is_outgrown
from tests.replication.pairs import pair, wait_equal
from tests.replication.test_two_way import mesh
from tests.support.etcd import etcd_cluster
from tests.support.instance import running_instance
from tests.support.memory_oracle import tag_of
from tests.support.sharded import sharded_cluster
from tests.support.tiers import scaled

from . import test_resharding as sample
from .test_other_hosts import with_faked
from .test_shares import MB, dbsize, figures, fill

GB = 1024 * MB
SMALL = {"workers": 2, "memory": "32MB", "log_size": "1MB", "ephemeral": False}
RAISED = "128MB"
MOVING = "moving the data"
KILLED_AFTER_REMOVALS = """
import posix_ipc
unlink, removed = posix_ipc.unlink_shared_memory, []
def unlink_and_die(name):
    unlink(name)
    removed.append(name.endswith((".data", ".hints")))
    if sum(removed) == {}:
        os.kill(os.getpid(), 9)
posix_ipc.unlink_shared_memory = unlink_and_die
"""


@pytest.mark.parametrize(
    ("workers", "before", "after", "moves"),
    [
        (4, 64, 128, True),
        (4, 256, 256, False),
        (4, 256, 128, False),
        (4, 256, 270, False),
        (4, 256, 300, True),
        (1, 64, 256, False),
        (2, 128, 256, False),
        (8, 256, 512, False),
        (16, 256, 512, False),
        (16, 256, 1024, True),
    ],
)
def test_data_move_only_if_a_shard_could_hold_notably_more(workers, before, after, moves):
    share = before * GB // workers
    capacity = max(choose_capacity(before * GB, workers), default_capacity_bytes(share))
    assert is_outgrown({"memory_bytes": share, "capacity_bytes": capacity}, after * GB, workers) == moves


@pytest.mark.parametrize("workers", [3, 8, 64])
def test_unchanged_options_keep_the_smaller_regions_of_earlier_releases(workers):
    share = 256 * GB // workers
    for capacity in (share, default_capacity_bytes(share)):
        assert not is_outgrown({"memory_bytes": share, "capacity_bytes": capacity}, 256 * GB, workers)


@pytest.mark.slow
def test_one_hash_tag_can_use_the_raised_memory():
    with running_instance(workers=4, memory="64MB", log_size="1MB", ephemeral=False) as instance:
        keys = fill(instance, tag_of(1, 4), 8)
        instance.stop()
        instance.start(memory="128MB")
        keys += fill(instance, tag_of(1, 4) + "more", 104)
        assert (dbsize(instance), sum(figures(instance, "evicted"))) == (keys, 0)
        instance.kill()
        instance.start()
        assert instance.log().count(MOVING) == 1 and dbsize(instance) == keys


@pytest.mark.slow
@pytest.mark.parametrize(("removals", "memory"), [(1, "512MB"), (4, RAISED)])
def test_a_killed_move_ends_with_all_data_and_takes_writes(tmp_path, removals, memory):
    """Killed between an old shard's regions, or after the last. With 512 MB the new regions move again."""
    with running_instance(**SMALL) as instance:
        sample.fill(instance)
        instance.stop()
        instance.environment = with_faked(tmp_path, KILLED_AFTER_REMOVALS.format(removals))
        with instance.launch(**instance.options | {"memory": RAISED}) as process:
            is_ready = process.stdout.readline()
            process.terminate()
        assert not is_ready and process.returncode == -signal.SIGKILL
        instance.environment = {}
        instance.start(memory=memory)
        sample.check(instance)
        with shmcache.connect(instance.url) as client:
            assert client.mset({tag_of(0, 2): 1, tag_of(1, 2): 1})


@pytest.mark.slow
def test_without_room_for_the_move_the_data_stay_and_are_served(tmp_path):
    full = "import shutil, types\nshutil.disk_usage = lambda path: types.SimpleNamespace(free=1 << 20)"
    with running_instance(**SMALL) as instance:
        sample.fill(instance)
        instance.stop()
        instance.environment = with_faked(tmp_path, full)
        instance.start(memory=RAISED)
        sample.check(instance)
        assert "too little free memory to move" in instance.log() and MOVING not in instance.log()
        instance.stop()
        instance.environment = {}
        instance.start()
        assert MOVING not in instance.log()
        instance.stop()
        instance.start(memory="129MB")
        sample.check(instance)
        assert min(figures(instance, "capacity_bytes")) >= 129 * MB


@pytest.mark.slow
@pytest.mark.parametrize("kind", scaled(["replica"], ["replica", "peers"]))
def test_replication_goes_on_after_each_side_has_moved(kind):
    with pair(SMALL, SMALL) if kind == "replica" else mesh(2, **SMALL) as instances:
        sample.fill(instances[0])
        for number, instance in enumerate(instances):
            wait_equal(*instances)
            instance.stop()
            instance.start(memory=RAISED)
            assert MOVING in instance.log()
            with shmcache.connect(instances[0].url, timeout=60) as client:
                client.set("after", number)
        wait_equal(*instances)
        sample.check(instances[1])


@pytest.mark.slow
def test_a_node_of_a_sharded_cluster_moves_its_data():
    """Its regions have another slot table than a plain instance's."""
    with (
        etcd_cluster(1) as etcd,
        sharded_cluster(etcd, ((2,), (1,)), ephemeral=False, memory="32MB") as cluster,
    ):
        node, key = cluster.sets["s0"].primary(), cluster.key_in("s0")
        with shmcache.connect(node.tcp, timeout=60) as client:
            client.set(key, "kept")
            node.stop()
            node.start(memory=RAISED)
            assert min(figures(node, "capacity_bytes")) >= 128 * MB and client.get(key) == b"kept"
