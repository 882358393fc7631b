"""Short tests of the promises in docs/reference/guarantees.md whose other tests are slow.

Each one catches a mutation of `tests/mutations.toml`.
"""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import shmcache
from shmcache.cli.moving.reading import FolderSource
from shmcache.cli.replication import relay_call
from shmcache.errors import ShmcacheError, TooStale
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from tests.cluster.test_move_durability import fill, with_disks
from tests.persistence.calls import keeper_call
from tests.replication.pairs import pair, relay_pid, wait_caught_up
from tests.replication.test_forwarding import wait_forwarding
from tests.support.etcd import etcd_cluster
from tests.support.instance import running_instance, wait_until
from tests.support.replica_set import replica_set
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork
from tests.support.words import in_process


@pytest.fixture(scope="module")
def nodes():
    with pair({"workers": 1}, {"workers": 1, "forward_writes": True}) as (primary, replica):
        wait_forwarding(replica)
        wait_caught_up(replica)
        yield primary, replica


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_client_of_a_lagging_replica_reads_its_own_write(nodes, way):
    primary, replica = nodes
    with (
        shmcache.connect(getattr(replica, way), timeout=60) as client,
        shmcache.connect(primary.url, timeout=60) as at_primary,
        ThreadPoolExecutor(1) as pool,
    ):
        client.set(way, "old")
        with stopped(relay_pid(replica)):
            read = pool.submit(lambda: client.set(way, "new") and client.get(way))
            wait_until(lambda: at_primary.get(way) == b"new")
            wait([read], 0.2)
        assert read.result() == b"new"


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_lagging_replica_obeys_max_staleness(nodes, way):
    _, replica = nodes
    with (
        shmcache.connect(getattr(replica, way), max_staleness=0.05, timeout=60) as client,
        stopped(relay_pid(replica)),
    ):
        time.sleep(0.2)
        with pytest.raises(TooStale):
            client.get("key")


def test_a_replica_saves_no_snapshot_during_a_full_sync(tmp_path):
    work = SlowWork(tmp_path)
    with (
        running_instance(environment=work.environment) as primary,
        running_instance(data_dir=tmp_path / "data") as node,
        shmcache.connect(primary.url, timeout=60) as client,
        work.slowed("full sync"),
    ):
        client.set("key", 1)
        relay_call(node.name, "replicate", {"primary": primary.tcp}, 60, start=True)
        with contextlib.closing(ReplicationRegion.open(node.name)) as region:
            wait_until(lambda: region.word(Word.FULL_SYNCS) and region.identity().syncing)
        with pytest.raises(ShmcacheError, match="a full sync is in progress"):
            keeper_call(node, "save")


@pytest.fixture(scope="module")
def etcd():
    with etcd_cluster() as cluster:
        cluster.wait_ready()
        yield cluster


def test_moved_keys_are_on_the_targets_disk(etcd, tmp_path):
    with with_disks(etcd, tmp_path, ((1,), (1,))) as cluster:
        slots, keys = fill(cluster)
        keeper_call(cluster.nodes["s1a"], "save")
        cluster.move(slots, "s1")
        cluster.sets["s1"].kill_host(cluster.nodes["s1a"])
        assert {record.key.decode() for record in FolderSource(tmp_path / "s1a")} == set(keys)


def test_cluster_status_fails_while_no_write_can_be_acknowledged(etcd, capsys):
    with replica_set(etcd, (1,), ack=1) as nodes:
        words = "cluster", "status", "--json", "--name", nodes.primary().name, "--timeout", 60
        wait_until(lambda: b"needs a standby" in in_process(capsys, *words).stdout, pause_s_max=1)
        assert in_process(capsys, *words).returncode == 1
