"""The log only refers to large values. A replica shows no state that lacks one, also around a sweep."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine
from shmcache.errors import Loading
from tests.engine.regions import regions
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
