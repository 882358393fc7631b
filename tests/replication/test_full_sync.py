"""A full sync leaves exactly the primary's keys, whatever the number of workers on each side."""

from dataclasses import replace

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import ResponseError
from shmcache.protocol.shm.replication import ReplicationRegion
from shmcache.replication.receiving.jobs import ApplyFailed, Batch
from tests.replication.links import Following, Workers, finish
from tests.replication.pairs import primary, replica, status, wait_caught_up, wait_equal
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.wire import wire


class SlowWorkers(Workers):
    """Workers with indexes of different sizes, which answer only in `run`."""

    shards = 3
    STEPS, BUCKETS = (10, 70, 35), (100, 300, 35)

    def __init__(self):
        self.queue, self.visited = [], []

    def call(self, shards, call, cursor, **_):
        self.queue.append((*shards, call, cursor, batch := Batch(1)))
        return batch

    def run(self, following):
        following.tick()
        while self.queue:
            shard, call, cursor, batch = self.queue.pop(0)
            end = min(cursor + self.STEPS[shard], self.BUCKETS[shard])
            self.visited += [(call, shard, bucket) for bucket in range(cursor, end)]
            finish(batch, shard, cursor=end % self.BUCKETS[shard])
            following.tick()


def test_every_worker_visits_each_of_its_buckets_once():
    workers = SlowWorkers()
    following = Following({1: 640}, workers=workers)
    workers.run(following)
    following.slice(1, done=True)
    workers.run(following)
    buckets = [(shard, bucket) for shard, count in enumerate(workers.BUCKETS) for bucket in range(count)]
    assert sorted(workers.visited) == [(call, *each) for call in ("mark", "sweep") for each in buckets]
    assert not following.positions.is_copying


def test_a_sync_is_not_complete_while_it_may_split_a_transaction():
    following = Following({1: 640})
    following.slice(1, done=True, ends_round=False)
    for shard, position in enumerate((640, 704)):
        following.heartbeat(shard, position, 1)
    following.tick()
    assert following.positions.is_copying
    following.stream.shards[1].applied = 704
    following.tick()
    assert not following.positions.is_copying


def test_the_sweep_of_an_earlier_sync_does_not_complete_a_later_one():
    workers = SlowWorkers()
    following = Following({1: 640}, workers=workers)
    workers.run(following)
    following.slice(1, done=True)
    # While the workers sweep, the log overruns this replica.
    following.heartbeat(0, 6400, 2)
    following.tick()
    following.answer("fetch", ResponseError("GONE", "log overrun"))
    workers.run(following)
    assert (following.link.copies, following.stream.shards[0].phase) == (0, "copying")


@pytest.mark.slow
@pytest.mark.parametrize(("theirs", "own"), [(2, 3), pytest.param(1, 4, marks=pytest.mark.slow)])
def test_keys_that_the_primary_lacks_are_deleted(theirs, own):
    with primary(workers=theirs) as one, primary(workers=own, memory="128MB") as two:
        with shmcache.connect(one.url) as client:
            client.mset({f"k{number}": "new" for number in range(0, 60_000, 1000)})
        with shmcache.connect(two.url, timeout=60) as client:
            for first in range(0, 60_000, 5000):
                client.mset({f"k{number}": "old" for number in range(first, first + 5000)})
            relay_call(two.name, "replicate", {"primary": one.tcp}, 30)
            wait_until(lambda: status(two)["links"][0]["copies"] == theirs, 60)
            wait_caught_up(two)
            assert client.mget(client.keys()) == [b"new"] * 60
            assert client.dbsize() == 60


@pytest.mark.slow
def test_marks_of_a_sync_that_a_promotion_interrupted_do_no_harm_later():
    """A marked entry ignores a record that changes only its TTL."""
    with primary(ephemeral=False) as one:
        with shmcache.connect(one.url) as client:
            client.set("key", "value", ex=1000)
        one.stop()
        region = ReplicationRegion.take(one.name, 1)
        nobody = f"tcp://127.0.0.1:{free_port()}"
        region.store_identity(replace(region.identity(), role="replica", upstream=nobody, syncing=True))
        region.close()
        one.start()
        with wire(one.snapshot().shards[0].endpoints[0]) as worker:
            assert worker.control("mark", cursor=0, slots=None) == {"cursor": 0}
        relay_call(one.name, "promote", timeout=30)
        with replica(one, relay_listen="tcp://127.0.0.1:0") as two:
            relay_call(one.name, "switchover", {"to": two.name}, 30)
            wait_caught_up(one)
            with shmcache.connect(two.url) as client:
                client.expire("key", 5000)
            wait_equal(one, two)


@pytest.mark.parametrize(
    ("entries", "expected"), [((30, 0, 90), {0: 30, 2: 90}), ((100, 200), {0: 100, 1: 100, 2: 100})]
)
def test_indexes_are_sized_before_the_copy_also_if_a_worker_refuses(entries, expected):
    calls = []

    class Sizing(Workers):
        shards = 3

        def call(self, workers, call, keys, **_):
            (worker,), batch = workers, Batch(1)
            if call != "reserve":
                return finish(batch, worker)
            assert shard.phase == "marking"
            calls.append((worker, keys))
            batch.error = ApplyFailed(worker, ValueError()) if worker == 2 else None
            return batch if batch.error else finish(batch, worker, done=calls.count(calls[-1]) == 3)

    following = Following({}, workers=Sizing(), shards=len(entries), entries=entries)
    shard = following.stream.shards[0]
    for _ in range(3):
        following.tick()
    assert (shard.phase, dict(calls), calls.count(calls[0])) == ("copying", expected, 3)
