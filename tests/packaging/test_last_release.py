"""The previous release, built from git, beside this one: its clients and servers work with ours."""

import os
import random
import sys
import time
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache.limits import ARCHIVE_OWNER_RENEW_S
from shmcache.persistence.archive import Archive
from shmcache.persistence.archive_owner import Ownership, Right
from tests.persistence.test_archive_owner import archived
from tests.replication import test_splices as splices
from tests.replication.pairs import primary, replica, wait_equal
from tests.replication.test_forwarding import wait_forwarding
from tests.replication.test_libraries import text as library
from tests.replication.test_libraries import wait_names
from tests.replication.test_returning_peers import connect, peers, power_off, settle
from tests.support.instance import running_instance, wait_until
from tests.support.releases import output, served_by
from tests.support.wheels import BUILD_S_MAX

pytestmark = pytest.mark.timeout(BUILD_S_MAX)

RECORDED = Path(__file__).parents[1] / "fixtures/releases"
PRINTED = (RECORDED / "printed.txt").read_text()
PROGRAM = """
import sys, threading, shmcache
with shmcache.connect(sys.argv[1]) as c:
    c.flushall()
    names = [f"k{n}" for n in range(20)]
    print(c.mset(dict.fromkeys(names, 1)), c.mget(names), c.incr("k0"), c.set("large", bytes(1 << 20), ex=900), len(c.get("large")))
    print(c.hset("h", mapping={n: n for n in range(2000)}), c.hget("h", 7), c.rpush("l", 1, 2), c.blpop("l", 1))
    threading.Timer(0.05, c.rpush, ["{q}2", "job"]).start()
    print(c.blpop(["{q}1", "{q}2"], 30), c.xread({"none": "$"}, block=20))
    assert "lock" not in dir(c) or not c.lock("k2").acquire(blocking_timeout=0.02)
    print(c.zadd("z", {"a": 1}), c.zscore("z", "a"), c.sadd("s", 1), c.xadd("x", {"f": 1}, "1-1"), c.xrange("x"))
    print(c.pipeline(transaction=True).incr("k1").incr("k2").incr("k3").execute(), c.eval("return redis.call('get', KEYS[1])", 1, "k1"))
    print(sorted(c.scan_iter()), c.dbsize())
    try:
        c.incr("h")
    except shmcache.ShmcacheError as error:
        print(type(error).__name__, error)
"""


@pytest.mark.slow
def test_a_program_prints_what_it_printed_with_each_release():
    with running_instance(workers=2) as instance:
        assert [output(sys.executable, PROGRAM, url) for url in (instance.url, instance.tcp)] == [PRINTED] * 2


def test_a_redis_client_with_library_reader_1_reads_shared_memory(previous: str):
    program = """
import sys, shmcache.redis
client = shmcache.redis.Redis(port=int(sys.argv[1]))
client.set("key", "value")
print({client.get("key") for _ in range(200)}, client.local_reads().local > 0)
"""
    with running_instance(workers=2, resp="127.0.0.1:0") as instance:
        assert output(previous, program, str(instance.resp_port)) == "{b'value'} True\n"


def test_its_clients_work_with_this_server(previous: str):
    with running_instance(workers=2) as instance:
        assert [output(previous, PROGRAM, url) for url in (instance.url, instance.tcp)] == [PRINTED] * 2


def test_each_client_works_with_the_previous_server(previous: str):
    with running_instance(workers=2, prefix=served_by(previous)) as instance:
        outputs = [output(client, PROGRAM, url) for client in (previous, sys.executable) for url in (instance.url, instance.tcp)]
    assert outputs == [PRINTED] * 4


def test_local_reads_of_an_old_client_keep_keys_from_eviction(previous: str):
    """The values are too large for a short header, and the worker sees none of the reads."""
    program = """
import sys, shmcache
with shmcache.connect(sys.argv[1], timeout=30) as c:
    hot, value = [f"hot{n}" for n in range(30)], bytes(4000)
    c.mset(dict.fromkeys(hot, value))
    for round in range(40):
        c.mset({f"cold{round}:{n}": value for n in range(30)})
        kept = sum(c.get(key) is not None for key in hot)
    print(kept)
"""
    with running_instance(workers=1, memory="2MB") as instance:
        assert int(output(previous, program, instance.url)) >= 28


@pytest.mark.parametrize("old_is_primary", [True, False])
def test_replication_between_the_releases(previous: str, old_is_primary: bool):
    first, second = (served_by(previous), []) if old_is_primary else ([], served_by(previous))
    with primary(workers=2, prefix=first) as one:
        output(sys.executable, PROGRAM, one.url)
        # Many slices, and one in pieces.
        bulk = {f"bulk{number}": os.urandom(1000 if number else 5 << 20) for number in range(4000)}
        with shmcache.connect(one.url) as client:
            for key, value in bulk.items():
                client.set(key, value)
            client.function_load(library("early", 1))
        with replica(one, workers=3, prefix=second) as two, shmcache.connect(two.url) as copy:
            with shmcache.connect(one.url) as client:
                client.function_load(library("late", 2))
                client.hset("h", "late", 1)
            wait_names(two, b"early", b"late")
            wait_until(lambda: copy.hget("h", "late"), 60, "the last write")
            assert (copy.dbsize(), len(copy.hgetall("h")), copy.get("k1")) == (26 + len(bulk), 2001, b"2")
            assert copy.mget(list(bulk)) == list(bulk.values())


def test_peers_of_both_releases_merge_and_their_keys_stay_deleted_after_the_upgrade(previous: str, tmp_path: Path):
    with peers(tmp_path, prefix=served_by(previous), tombstone_life="1s") as (a, b):
        for step, upgraded in enumerate((a, b)):
            with connect(a) as first, connect(b) as second:
                first.mset({f"a{step}": 1, f"deleted a{step}": 1})
                second.mset({f"b{step}": 1, f"deleted b{step}": 1})
            settle(a, b)
            upgraded.stop()
            upgraded.prefix = []
            upgraded.start()
        settle(a, b)
        power_off(b)
        with connect(a) as first:
            assert first.delete(*first.keys("deleted*")) == 4
            time.sleep(4)
            b.start()
            settle(a, b)
            with connect(b) as second:
                assert sorted(first.keys()) == sorted(second.keys()) == [b"a0", b"a1", b"b0", b"b1"]


def test_a_cache_is_cleared_at_peers_of_both_releases(previous: str):
    with peers(prefix=served_by(previous)) as (old, new):
        new.stop()
        new.prefix = []
        new.start()
        for one in (old, new):
            with shmcache.Cache(one.url, prefix="cleared:") as cache, connect(one) as client:
                cache.set("key", 1)
                client.set("kept", 1)
                cache.clear()
            settle(old, new)
            with connect(old) as first, connect(new) as second:
                assert first.keys() == second.keys() == [b"kept"]


@pytest.mark.parametrize("is_primary_old", [False, True], ids=["old replica", "old primary"])
def test_small_updates_of_collections_reach_a_replica_of_the_other_release(previous: str, tmp_path: Path, is_primary_old: bool):
    """The replica also fetches a backlog that was logged while it was away."""
    first, second = ([], served_by(previous))[:: -1 if is_primary_old else 1]
    pick = random.Random(1)
    with primary(prefix=first, data_dir=tmp_path, aof="everysec") as one, shmcache.connect(one.url, timeout=60) as client:
        splices.fill(client)
        with replica(one, prefix=second, ephemeral=False) as two:
            splices.update(client, pick, 10)
            two.stop()
            splices.update(client, pick, 10)
            two.start()
            wait_equal(one, two)


def test_a_staging_instance_of_the_same_name_leaves_the_previous_release_its_archive(previous: str, tmp_path: Path):
    url = (tmp_path / "archive").as_uri()
    with running_instance(prefix=served_by(previous), data_dir=tmp_path / "production", aof="always", archive=url) as production:
        assert archived(production, "first") == ""
        (staging := tmp_path / "staging/snapshots").mkdir(parents=True)
        ownership = Ownership(staging.parent, production.name, 1, ARCHIVE_OWNER_RENEW_S)
        assert ownership.judge(Archive(url, retries=0)) is Right.WAITS


def check_forwarding(first: list[str], second: list[str], *clients: str):
    """Each client reads its own writes. `first` and `second`: the prefixes of the primary and the replica."""
    names = [f"k{n}" for n in range(20)]
    program = f"import sys, shmcache; c = shmcache.connect(sys.argv[1], timeout=30); c.mset(dict.fromkeys({names}, sys.argv[2])); print(set(c.mget({names})))"
    with primary(workers=2, prefix=first) as one, replica(one, workers=3, prefix=second, forward_writes=True, resp="127.0.0.1:0") as two:
        wait_forwarding(two)
        for number, (client, url) in enumerate((client, url) for client in clients for url in (two.url, two.tcp)):
            assert output(client, program, url, str(number)) == f"{{b'{number}'}}\n"
        with redis.Redis(port=two.resp_port, protocol=2) as zero, redis.Redis(port=two.resp_port, db=1, protocol=2) as other:
            assert other.set("k0", "other") and zero.swapdb(0, 1)
            assert (zero.mget("k0", "k1"), other.mget(names)) == ([b"other", None], [b"%d" % number] * 20)
            assert other.flushdb()
            assert (zero.dbsize(), other.dbsize()) == (1, 0)


@pytest.mark.parametrize("old_is_primary", [True, False])
def test_forwarding_between_the_releases(previous: str, old_is_primary: bool):
    first, second = (served_by(previous), []) if old_is_primary else ([], served_by(previous))
    check_forwarding(first, second, previous, sys.executable)
