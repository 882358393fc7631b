"""A cold start whose data on disk exceed `--memory`."""

import random

import pytest

import shmcache
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.large_collections import additions
from tests.support.memory_oracle import tag_of
from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip
from tests.support.room import MB, PATIENCE_S
from tests.support.tiers import scaled

KEYS, FIELDS = 120, 200
"""Of 1 KB each: 25 MB."""


def cold_start(instance, **options):
    instance.stop()
    remove_objects(instance.name)
    instance.start(**options)
    return shmcache.connect(instance.url, timeout=PATIENCE_S)


@pytest.mark.slow
@pytest.mark.parametrize("aof", ["always", "off"])
def test_whole_hashes_load_and_evicted_ones_stay_gone(tmp_path, aof):
    with running_instance(workers=2, memory="64MB", data_dir=str(tmp_path), aof=aof) as instance:
        with shmcache.connect(instance.url, timeout=PATIENCE_S) as client:
            for number in range(KEYS):
                client.execute_command(*additions("hash", f"h{number}", range(FIELDS - 1), 1_000)[0])
            for number in range(KEYS):
                client.pipeline().hset(f"h{number}", "last", 1).expire(f"h{number}", 3600).execute()
            if aof == "off":
                client.execute_command("SAVE")
        with cold_start(instance, memory="8MB") as client:
            lengths = {key: client.hlen(key) for key in client.scan_iter()}
            assert set(lengths.values()) == {FIELDS}
            assert len(lengths) >= 15
            # The keys that the load has evicted are missing, so the log has no deletion of them.
            client.delete(*(f"h{number}" for number in range(KEYS)))
            wait_until(lambda: client.set("after", 1), PATIENCE_S)
        if aof == "always":
            with cold_start(instance, memory="64MB") as client:
                assert list(client.scan_iter()) == [b"after"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [*({"workers": count} for count in scaled((1, 4), (1, 2, 4))), {"workers": 2, "fixed_shares": True}],
    ids=str,
)
def test_data_that_fit_are_complete_although_the_cache_was_full_earlier(tmp_path, options):
    """The AOF has no reads, so a replay that evicts takes the keys that were kept by reading them."""
    options = options | {"memory": "16MB", "policy": "allkeys-lru", "aof": "everysec"}
    keys, chance = [f"kept{number}" for number in range(500)], random.Random(0)
    with running_instance(data_dir=str(tmp_path), **options) as instance:
        with shmcache.connect(instance.url, timeout=PATIENCE_S) as client:
            client.mset(dict.fromkeys(keys, bytes(500)))
            for tag in "abcd":
                fillers = [f"{{{tag}}}{number}" for number in range(1000)]
                for key in fillers:
                    client.set(key, bytes(chance.randrange(40_000)))
                    client.mget(keys)
                assert client.delete(*fillers) < len(fillers)
            kept = set(client.scan_iter())
        with cold_start(instance) as client:
            assert set(client.scan_iter()) == kept != set()
        assert "keys were evicted" not in instance.log()


@pytest.mark.slow
def test_queues_that_came_and_went_need_no_larger_dev_shm(tmp_path):
    """Each shard had most of the memory once. /dev/shm holds 1.3 times `--memory`, and the logs."""
    root_or_skip("mount namespaces")
    options = {"memory": "32MB", "log_size": "1MB", "aof": "always", "auto_aof_rewrite_percentage": 0}
    with running_instance(data_dir=str(tmp_path), workers=1, **options) as instance:
        with shmcache.connect(instance.url, timeout=PATIENCE_S) as client:
            for tag in "abcd":
                for number in range(50):
                    pipeline = client.pipeline().rpush(tag, *[bytes(4000)] * 100)
                    pipeline.set(f"{{{tag}}}{number}", bytes(4000)).execute()
                client.delete(tag)
        instance.stop()
        mount = 'mount -t tmpfs -o size=46m none /dev/shm && exec "$@"'
        instance.prefix = [program_or_skip("unshare"), "--mount", "sh", "-c", mount, "sh"]
        with instance.launch(**instance.options | {"workers": 4}) as server:
            try:
                assert " 200 keys read from" in server.stdout.readline()
            finally:
                server.terminate()
        assert "keys were evicted" not in instance.log()


@pytest.mark.slow
def test_shards_divide_the_excess_of_an_aof_among_them(tmp_path):
    """Three shards have 39 MB, which the replay's reserve admits."""
    with running_instance(workers=4, data_dir=str(tmp_path), aof="everysec") as instance:
        with shmcache.connect(instance.url, timeout=PATIENCE_S) as client:
            for number in range(39 * 8):
                client.set(f"{tag_of(number % 3, 4)}{number}", bytes(MB // 8 - 200))
        with cold_start(instance, memory="32MB") as client:
            assert 29 * 8 <= client.dbsize() < 39 * 8
