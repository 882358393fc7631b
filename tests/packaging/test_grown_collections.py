"""A full cache of the previous release loads completely, although its elements take more memory in trees."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from shmcache import Client
from shmcache.cli.replication import relay_call
from shmcache.errors import OutOfMemory
from shmcache.observation.vitals import read_vitals
from tests.replication.pairs import replica
from tests.support.instance import RunningInstance, instance_folder, remove_objects, wait_until
from tests.support.releases import served_by
from tests.support.wheels import BUILD_S_MAX

pytestmark = [pytest.mark.timeout(BUILD_S_MAX), pytest.mark.slow]

MEMORY_BYTES = 8 << 20
MEMBERS = {b"%0415d" % number: number for number in range(200)}
"""Members of this size grow the most."""
WARNING = "the loaded data exceed the memory limit"
SETS = [f"{{b}}:set:{number}" for number in range(52)]
STRINGS = [f"{{a}}:string:{number}" for number in range(300)]
"""The two hash tags belong to different shards, so only one shard has collections."""


@pytest.fixture(params=[("allkeys-density", 2), ("noeviction", 1)], ids=str)
def full(request: pytest.FixtureRequest, tmp_path: Path, previous: str) -> Iterator[RunningInstance]:
    """A running instance of the previous release."""
    policy, workers = request.param
    with instance_folder(
        prefix=served_by(previous),
        memory=MEMORY_BYTES,
        workers=workers,
        policy=policy,
        ephemeral=False,
        data_dir=tmp_path,
        aof="everysec",
        resp="127.0.0.1:0",
        relay_listen="tcp://127.0.0.1:0",
    ) as instance:
        with redis.Redis(port=instance.start().resp_port, protocol=2) as client:
            # A shard waits for the other one's memory only if it cannot evict.
            client.config_set("maxmemory-policy", "noeviction")
            for key in STRINGS:
                client.set(key, bytes(8000))
            for key in SETS:
                client.zadd(key, MEMBERS)
            client.config_set("maxmemory-policy", policy)
            assert 0.8 * MEMORY_BYTES < client.info()["used_memory"] < MEMORY_BYTES
            assert client.dbsize() == len(SETS) + len(STRINGS)
        yield instance


def assert_complete(instance: RunningInstance) -> None:
    wait_until(lambda: WARNING in instance.log(), 60, "the warning")
    with Client(instance.url, timeout=60) as client:
        wait_until(lambda: client.info()["used_memory"] > MEMORY_BYTES, 60, "the collections to count")
        assert [client.zcard(key) for key in SETS] == [len(MEMBERS)] * len(SETS)
        assert client.exists(*STRINGS) == len(STRINGS)
        assert client.info()["evicted_keys"] == 0


def assert_returns_to_its_limit(instance: RunningInstance) -> None:
    def limits_bytes():
        shards = read_vitals(instance.name, instance.options["workers"]).shards
        return sum(shard["limit_bytes"] for shard in shards)

    # After a warm start or a promotion, the limits exceed --memory until the supervisor's next look.
    wait_until(lambda: limits_bytes() <= MEMORY_BYTES, 60, "the limits to be divided")
    with Client(instance.url, timeout=60) as client:
        if instance.options["policy"] == "noeviction":
            with pytest.raises(OutOfMemory):
                client.zadd("{b}:new", MEMBERS)
            assert client.zrem(SETS[0], *list(MEMBERS)[:100]) == 100
            client.delete(*SETS[:40])
            wait_until(lambda: client.info()["used_memory"] < 0.9 * MEMORY_BYTES, 60, "the sets to go")
            assert client.zadd("{b}:new", MEMBERS) == len(MEMBERS)
            return
        client.zadd("{b}:new", MEMBERS)
        assert client.info()["evicted_keys"] < 20, "one write pays only a part of the excess"
        # About 20 suffice, but those during the walk after an attach may pay nothing.
        for number in range(200):
            client.zadd(f"{{b}}:new:{number}", MEMBERS)
            if client.info()["used_memory"] <= MEMORY_BYTES:
                return
        pytest.fail("the writes do not bring the memory down to its limit")


@pytest.mark.parametrize("start", ["warm", "disk"])
def test_a_restart_keeps_all(full: RunningInstance, start: str) -> None:
    full.stop()
    if start == "disk":
        remove_objects(full.name)
    full.prefix = []
    assert_complete(full.start())
    # The next workers find the excess in the used memory.
    full.stop()
    assert_complete(full.start())
    assert_returns_to_its_limit(full)


def test_a_replica_gets_all_and_keeps_it_when_it_is_promoted(full: RunningInstance) -> None:
    full.stop()
    full.prefix = []
    full.start()
    options = {name: full.options[name] for name in ("memory", "workers", "policy")}
    with replica(full, **options) as second:
        assert_complete(second)
        relay_call(second.name, "promote")
        assert_complete(second)
        assert_returns_to_its_limit(second)
