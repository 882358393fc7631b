"""A cross-shard RENAME takes little private memory, and does not lose its key."""

import re
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

import shmcache
from shmcache.errors import OutOfMemory
from tests.support.instance import running_instance
from tests.support.memory_oracle import tag_of
from tests.support.room import MB, PATIENCE_S

pytestmark = pytest.mark.slow


def private_bytes(pids):
    statuses = (Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return sum(int(re.search(r"RssAnon:\s*(\d+)", status)[1]) << 10 for status in statuses)


def test_a_cross_shard_rename_takes_at_most_220_private_bytes_a_member():
    members, source, target = 200_000, tag_of(0, 2), tag_of(1, 2)
    with (
        running_instance(workers=2, memory="256MB") as instance,
        shmcache.connect(instance.url, timeout=PATIENCE_S) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        for start in range(0, members, 5_000):
            client.sadd(source, *range(start, start + 5_000))
        pids = [instance.worker_pid(shard) for shard in range(2)]
        peak = before = private_bytes(pids)
        renamed = pool.submit(client.rename, source, target)
        while wait([renamed], 0.002).not_done:
            peak = max(peak, private_bytes(pids))
        assert renamed.result()
        assert client.scard(target) == members
        assert (peak - before) / members <= 220


def test_a_key_that_fits_only_into_the_targets_reserve_is_not_lost():
    with (
        running_instance(workers=2, memory="32MB", policy="allkeys-lru") as instance,
        shmcache.connect(instance.url, timeout=PATIENCE_S) as client,
    ):
        source, target = tag_of(0, 2), tag_of(1, 2)
        client.set(source, bytes(18 * MB))
        with pytest.raises(OutOfMemory):
            client.rename(source, target)
        client.set(target + "small", 1)
        assert client.strlen(source) == 18 * MB
