"""Writes that belong together and are larger than the write log: whole on the disk, on replicas, and after a kill."""

import contextlib
from functools import partial
from pathlib import Path

import pytest

import shmcache
from shmcache.replication.shipping import OwnLogs
from tests.persistence.calls import begin_cold
from tests.replication.pairs import pair, wait_caught_up, wait_equal

RING = {"log_size": "64KB"}


@pytest.mark.slow
def test_groups_larger_than_the_log(tmp_path: Path) -> None:
    """MSET and transactions of many small values, of some larger ones, and of deletions."""
    kept = {"data_dir": str(tmp_path), "aof": "always", "ephemeral": False}
    values = {f"{{g}}{n}": bytes([n % 256]) * (n % 50) for n in range(5000)}
    longer = {f"{{h}}{n}": bytes([n]) * 60_000 for n in range(40)}
    with pair(RING | kept, RING) as (one, two), shmcache.connect(one.url) as client, shmcache.connect(two.url) as reader:
        client.mset(values)
        client.mset(longer)
        client.mset(dict.fromkeys(longer, b"old"))
        client.mset(longer)
        with client.pipeline(transaction=True) as both:
            for n in range(20_000):
                both.set(f"{{t}}{n}", n)
            for key in list(values)[:2000]:
                both.delete(key)
            assert len(both.execute()) == 22_000
        wait_caught_up(two)
        wait_equal(one, two)
        assert reader.get("{t}19999") == b"19999"
        assert two.log().count("full sync started") == 1, "the first one"
        one.kill()
        begin_cold(one)
        with shmcache.connect(one.url) as client:
            assert client.mget(list(longer)) == list(longer.values())
            assert client.mget(list(values)) == [None] * 2000 + list(values.values())[2000:]
            assert client.dbsize() == 3000 + 40 + 20_000


@pytest.mark.slow
def test_a_replica_with_more_workers_and_small_messages_logs_each_write_as_one_transaction():
    with (
        pair({"workers": 1}, {"workers": 3, "message_size": "1MB"}) as (one, two),
        shmcache.connect(one.url) as client,
        contextlib.ExitStack() as stack,
    ):
        logs = OwnLogs(two.snapshot())
        tailers = [stack.enter_context(contextlib.closing(logs.tailer(n, "test", None))) for n in range(3)]
        for write in (partial(client.mset, {f"k{n}": b"v" * 900 for n in range(3000)}), client.flushall):
            write()
            wait_equal(one, two)
            needs = [logs.frame(tailer, n, 1).needs for n, tailer in enumerate(tailers)]
            assert needs == [[(n, needs[0][0][1]) for n in range(3)]] * 3
