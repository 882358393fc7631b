"""Small updates of compact collections and HyperLogLogs beside snapshots, syncs and kills."""

import contextlib
import random

import pytest

import shmcache
from shmcache import _engine
from shmcache.protocol.shm.regions import opened
from tests.engine.test_splices import CREATE, updates
from tests.persistence.calls import begin_cold, keeper_call
from tests.replication.pairs import digests, primary, replica, wait_equal
from tests.support.real_redis import real_redis


def update(client, pick, rounds):
    """Of eight copies of each collection, in pipelines and transactions."""
    for _ in range(rounds):
        pipeline = client.pipeline(transaction=pick.random() < 0.3)
        for name, key, *words in updates(pick, 20):
            pipeline.execute_command(name, f"{key}{pick.randrange(8)}", *words)
        pipeline.execute(raise_on_error=False)


def fill(client):
    for name, key, *words in CREATE.values():
        for number in range(8):
            client.execute_command(name, f"{key}{number}", *words)


@pytest.mark.slow
def test_the_primary_its_replica_and_its_files_are_equal(tmp_path):
    pick = random.Random(1)
    with contextlib.ExitStack() as stack:
        one = stack.enter_context(primary(workers=2, data_dir=tmp_path, aof="always"))
        fill(client := stack.enter_context(shmcache.connect(one.url, timeout=60)))
        update(client, pick, 20)
        two = stack.enter_context(replica(one, workers=3))
        for turn in range(3):
            keeper_call(one, "save")
            update(client, pick, 20)
            victim = (one, two)[turn % 2]
            victim.wait_healed(0, victim.kill_worker(0))
            update(client, pick, 20)
        wait_equal(one, two)
        assert "cannot be applied" not in two.log()
        before = digests(one)
        one.kill()
        begin_cold(one, workers=3)
        assert digests(one) == before


@pytest.mark.slow
def test_hyperloglogs_count_as_in_redis(tmp_path, redis_server_program):
    pick, keys = random.Random(1), [f"visitors{number}" for number in range(6)]

    def command():
        key, others = pick.choice(keys), pick.sample(keys, pick.randrange(3))
        elements = [pick.randrange(1 << 20) for _ in range(pick.choice((0, 1, 1, 1, 5, 40, 400)))]
        forms = [
            ("PFADD", key, *elements),
            ("PFCOUNT", key, *others),
            ("PFMERGE", key, *others),
            ("DEL", key),
        ]
        return pick.choices(forms, (60, 30, 2, 2))[0]

    def assert_same_counts(instance):
        with shmcache.connect(instance.url, timeout=60) as reader:
            assert [*map(reader.pfcount, keys)] == [*map(peer.client.pfcount, keys)]

    with (
        real_redis(redis_server_program) as peer,
        primary(workers=2, data_dir=tmp_path, aof="always") as one,
        shmcache.connect(one.url, timeout=60) as client,
        replica(one, workers=3) as two,
    ):
        for turn in range(2):
            for words in (command() for _ in range(600)):
                ours, theirs = (each.execute_command(*words) for each in (client, peer.client))
                assert ours == theirs or words[0] == "PFMERGE", words
            one.wait_healed(turn, one.kill_worker(turn))
            assert_same_counts(one)
        wait_equal(one, two)
        assert_same_counts(two)
        one.kill()
        begin_cold(one)
        assert_same_counts(one)


@pytest.mark.slow
def test_a_replica_with_another_version_takes_a_full_sync():
    with primary() as one, shmcache.connect(one.url) as client, replica(one, ephemeral=False) as two:
        client.execute_command(*CREATE["hash"])
        wait_equal(one, two)
        record = two.snapshot().shards[0]
        two.stop()
        names = record.data_name, record.hints_name, record.log_name
        with contextlib.ExitStack() as stack:
            owner = _engine.Owner.attach(
                *(stack.enter_context(opened(name, writable=True)) for name in names)
            )
            owner.configure(replica=False)
            owner.command("HDEL", "hash", "field7")
            owner.configure(replica=True)
            owner.close()
        two.start()
        client.hincrby("hash", "field1", 1)
        wait_equal(one, two)
        assert "earlier records are missing" in two.log()
