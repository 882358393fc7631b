"""Large collections stay apart with any number of workers, also if stored data gives them the same id."""

import contextlib
import shutil
from collections import Counter

import pytest

import shmcache
from shmcache import _engine
from shmcache.observation.survey import survey
from shmcache.protocol.attach import open_reader
from tests.engine.regions import settle, walk
from tests.replication.pairs import replica, wait_equal
from tests.support.disk_lives import Shards, read_back
from tests.support.instance import running_instance, wait_until
from tests.support.shared_ids import FIXTURE, GROUPS, TYPES, add, create, elements_of, keys_of, read

ALL = [(kind, keys_of(group, kind)) for group in GROUPS for kind in TYPES]
READS = {
    "hash": ("HGETALL",),
    "set": ("SMEMBERS",),
    "zset": ("ZRANGE", 0, -1),
    "list": ("LRANGE", 0, -1),
    "stream": ("XRANGE", "-", "+"),
}


def uses_of_ids(reader, shards):
    """How many keys use each id."""
    records = b"".join(part for shard in range(shards) for part in walk(reader, shard=shard))
    roots = [record for record in _engine.decode_records(records) if record.type in TYPES]
    return Counter(root.value for root in roots)


def assert_complete(url):
    with shmcache.connect(url) as client:
        for kind, keys in ALL:
            for key in keys:
                assert read(client, kind, key) == elements_of(key)


@pytest.fixture
def data_dir(tmp_path):
    return shutil.copytree(FIXTURE, tmp_path / "data")


@pytest.fixture
def one_shard(data_dir):
    with contextlib.closing(Shards(1)) as shards:
        read_back(data_dir, shards)
        yield shards.owners[0]


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_stored_collections_with_one_id_load_into_any_number_of_shards(data_dir, count):
    with contextlib.closing(Shards(count)) as shards:
        read_back(data_dir, shards)
        assert list(uses_of_ids(shards.reader, count).values()) == [3] * len(ALL), "the fixture has changed"
        for kind, keys in ALL:
            command, *arguments = READS[kind]
            for key in keys:
                owner = shards.owners[shards.shard_of(key)]
                found = repr(owner.command(command, key, *arguments))
                assert [found.count(repr(element)) for element in elements_of(key)] == [1] * 4
                assert found.count(" 0 .") == 1, found
        for owner in shards.owners:
            owner.verify()


@pytest.mark.parametrize("removal", [("DEL",), ("PEXPIREAT", 1), ("SET", "string"), ("RENAME", "other")])
def test_a_removed_collection_frees_its_own_subkeys_only(one_shard, removal):
    def contents():
        return [one_shard.command(READS[kind][0], keys[2], *READS[kind][1:]) for kind, keys in ALL]

    before, heads = contents(), one_shard.stats()["parts"]
    for _, keys in ALL:
        for key in keys[:2]:
            one_shard.command(removal[0], key, *removal[1:])
    one_shard.command("DEL", "other")
    settle(one_shard)
    one_shard.verify()
    assert one_shard.stats()["parts"] == heads // 3
    assert contents() == before


@pytest.mark.slow
def test_stored_collections_with_one_id_survive_resharding_replication_and_writes(data_dir):
    options = {"data_dir": data_dir, "aof": "everysec", "relay_listen": "tcp://127.0.0.1:0"}
    with running_instance(workers=3, ephemeral=False, **options) as primary:
        with replica(primary, workers=1) as follower:
            assert_complete(follower.url)
            primary.stop()
            primary.start(workers=1)
            assert "data moved" in primary.log()
            assert_complete(primary.url)
            largest = survey(primary.name, sample=None, largest=100)["largest"]
            assert {row["name"].decode(): row["elements"] for row in largest} == {
                key: 4 for _, keys in ALL for key in keys
            }

            expected = {}
            with shmcache.connect(primary.url) as client:
                for kind, (written, renamed, expiring) in ALL:
                    add(client, kind, written, 4, b"~" * 70)
                    client.rename(renamed, f"{renamed}:new")
                    client.pexpire(expiring, 1)
                    expected[kind, written] = [*elements_of(written), b"~" * 70]
                    expected[kind, f"{renamed}:new"] = elements_of(renamed)
                    expected[kind, renamed] = expected[kind, expiring] = []
                wait_until(lambda: client.dbsize() == 2 * len(ALL), 30)
            wait_equal(primary, follower, seconds=60)
            for instance in (primary, follower):
                with shmcache.connect(instance.url) as client:
                    assert {(kind, key): read(client, kind, key) for kind, key in expected} == expected


def test_forked_workers_draw_different_ids_and_random_members():
    options = {f"{kind}_compact_bytes": 60 for kind in ("hash", "set", "zset")}
    with running_instance(workers=3, **options) as instance, shmcache.connect(instance.url) as client:
        create(client, "new")
        assert list(uses_of_ids(open_reader(instance.snapshot()), 3).values()) == [1] * 3 * len(TYPES)
        draws = []
        for restart, key in [(False, key) for key in keys_of("draws", "set")] + 2 * [(True, "{b}")]:
            if restart:
                instance.wait_healed(0, instance.kill_worker(0), 60)
            client.sadd(key, *range(100))
            draws.append(tuple(client.srandmember(key, -20)))
        assert len(set(draws)) == len(draws)
