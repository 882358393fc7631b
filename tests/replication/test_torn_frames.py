"""The log only refers to large values. A replica shows no state that lacks one, also around a flush."""

import contextlib
import os
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine
from shmcache.errors import Loading
from shmcache.protocol.shm.cluster import FOREVER_US, ClusterRegion
from shmcache.protocol.shm.names import cluster_name
from shmcache.protocol.shm.regions import open_region, unlink_region
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, bitmap_of, mask_of
from tests.engine.regions import ONE_SHARD, regions
from tests.replication.pairs import pair, relay_pid, status, wait_equal
from tests.support.signals import stopped

LARGE_BYTES = 100_000
SET, HSET = "MSET large LARGE small 1", "HSET hash field LARGE"
FLUSH, FLUSH_OTHER, SWAP = "FLUSHDB SWEEP 0", "FLUSHDB SWEEP 5", "FLUSHDB SWEEP 0 1"


@pytest.mark.parametrize(
    ("commands", "is_torn"),
    [
        ([SET, FLUSH_OTHER, SET], True),
        ([SET, SWAP], True),
        ([SET, "FLUSHALL"], True),
        ([SET, SET, "FLUSHALL"], True),
        ([SET, FLUSH_OTHER], False),
        ([SET, SET, FLUSH_OTHER, "SET small 2"], False),
        ([SWAP, SET, SET], False),
        ([SET, FLUSH, SET], False),
        ([SET, "FLUSHALL SWEEP", SWAP, SET], False),
        ([HSET, FLUSH, HSET], False),
    ],
)
def test_a_frame_is_torn_only_if_a_value_is_missing_after_a_sweep(commands, is_torn):
    with (
        regions() as made,
        contextlib.closing(made.create(log_bytes=1 << 20)) as owner,
        contextlib.closing(_engine.LogTailer(made.log, "test")) as tailer,
    ):
        for command in commands:
            owner.command(*(bytes(LARGE_BYTES) if word == "LARGE" else word for word in command.split()))
        frames = iter(lambda: tailer.poll_frame(1, made.reader(), joins=True), None)
        assert any(frame.is_torn for frame in frames) == is_torn


@contextlib.contextmanager
def cluster_shard():
    """An owner, a function that drops the slot of "{a}", and one that returns its log as replicas get it."""
    name = f"test-{uuid.uuid4().hex[:8]}"
    region, fd = ClusterRegion.take(name), open_region(cluster_name(name))
    unlink_region(cluster_name(name))
    region.store_lease(1, FOREVER_US)
    region.store_served_slots(bitmap_of(ALL_SLOTS), False)
    with (
        regions() as made,
        contextlib.closing(made.create(log_bytes=1 << 20)) as owner,
        contextlib.closing(_engine.LogTailer(made.log, "test")) as tailer,
    ):
        owner.set_cluster(fd)
        os.close(fd)

        def drop():
            region.store_served_slots(bitmap_of(mask_of("0-8191")), False)
            while not owner.drop_slots(bitmap_of(mask_of("8192-16383")), 0):
                pass

        yield owner, drop, lambda: list(iter(lambda: tailer.poll_frame(1, made.reader(), joins=True), None))


@pytest.mark.parametrize("dropping_log", [0, 1])
def test_the_drop_of_a_slot_move_shows_no_write_without_its_large_value(dropping_log):
    with (
        cluster_shard() as first,
        cluster_shard() as second,
        regions() as made,
        contextlib.closing(made.create()) as replica,
    ):
        shards, moment = (first, second), 1 << 60

        def write(version):
            keys = (("{b}large", bytes([version]) * LARGE_BYTES), ("{b}small", bytes([version])))
            for (owner, _, _), (key, value) in zip(shards, keys, strict=True):
                owner.begin_group()
                owner.command("SET", key, value)
                owner.command("SET", f"{key}:version", version)
                owner.prepare_group(stamp := moment + (version << 20), 0, stamp, [0, 1])
                owner.commit_prepared()

        write(1)
        shards[dropping_log][0].command("MSET", "{a}moved", 1, "{b}kept", 1)
        shards[dropping_log][1]()
        write(2)
        frames = [(log, frame) for log, (_, _, logged) in enumerate(shards) for frame in logged()]
        assert not any(frame.is_torn for _, frame in frames)
        steps = _engine.RecordSplitter(ONE_SHARD, 1).merge([(log, frame.records) for log, frame in frames], 0)
        for _, parts in steps:
            for _, records in parts:
                replica.apply(records)
            large, small, version = replica.command("MGET", "{b}large", "{b}small", "{b}large:version")
            assert (large and large[0]) == (small and small[0]) == (version and int(version))
        assert replica.command("MGET", "{b}small", "{b}kept", "{a}moved") == [b"\x02", b"1", None]


@pytest.mark.slow
def test_a_replica_takes_a_sync_instead_of_a_torn_frame():
    with (
        pair({"workers": 2, "log_size": "1MB"}, {"workers": 3}) as (one, two),
        shmcache.connect(one.url) as writer,
        shmcache.connect(two.url) as reader,
        ThreadPoolExecutor(1) as pool,
    ):
        done, copies = threading.Event(), status(two)["links"][0]["copies"]

        def write(version):
            writer.mset({"large": bytes([version]) * LARGE_BYTES, "small": bytes([version])})

        def differences():
            found = set()
            while not done.is_set():
                with contextlib.suppress(Loading):
                    large, small = reader.mget("large", "small")
                    found.add(small[0] - large[0])
            return found

        write(0)
        wait_equal(one, two)
        seen = pool.submit(differences)
        try:
            with stopped(relay_pid(one)):
                for version in range(1, 30):
                    write(version)
                    writer.execute_command("FLUSHDB", "SWEEP", 5, 6)
            wait_equal(one, two)
        finally:
            done.set()
        assert seen.result() <= {0}
        assert status(two)["links"][0]["copies"] > copies
