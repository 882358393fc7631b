"""A full cache of 0.3.0 loads completely, although its elements take more memory in trees."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from shmcache import Client
from shmcache.cli.replication import relay_call
from shmcache.errors import OutOfMemory
from shmcache.server.common.gather import read_regions
from tests.replication.pairs import replica
from tests.support.instance import RunningInstance, instance_folder, remove_objects, wait_until
from tests.support.release_fixture import FULL_MEMBERS as MEMBERS
from tests.support.release_fixture import FULL_MEMORY_BYTES as MEMORY_BYTES
from tests.support.release_fixture import FULL_SETS as SETS
from tests.support.release_fixture import FULL_STRINGS as STRINGS
from tests.support.release_fixture import Recording

pytestmark = pytest.mark.slow

WARNING = "the loaded data exceed the memory limit"


@pytest.fixture(params=["evicting", "noeviction"])
def full(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RunningInstance]:
    """An instance that 0.3.0 has filled and stopped."""
    recording = Recording.load(f"c855080c-full-{request.param}")
    recording.write_files(tmp_path)
    with instance_folder(
        **recording.options,
        ephemeral=False,
        data_dir=tmp_path / "data",
        aof="everysec",
        relay_listen="tcp://127.0.0.1:0",
    ) as instance:
        recording.write_memory(instance)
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
        shards = read_regions(instance.name, instance.options["workers"]).headers.values()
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
    if start == "disk":
        remove_objects(full.name)
    assert_complete(full.start())
    # The next workers find the excess in the used memory.
    full.stop()
    assert_complete(full.start())
    assert_returns_to_its_limit(full)


def test_a_replica_gets_all_and_keeps_it_when_it_is_promoted(full: RunningInstance) -> None:
    full.start()
    options = {name: full.options[name] for name in ("memory", "workers", "policy")}
    with replica(full, **options) as second:
        assert_complete(second)
        relay_call(second.name, "promote")
        assert_complete(second)
        assert_returns_to_its_limit(second)
