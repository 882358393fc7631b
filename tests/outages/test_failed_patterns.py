"""The returning primary executes a failed `clear` or `delete_matching`, and deletes nothing else."""

import json
import os
import subprocess
import sys
import uuid
import zlib
from pathlib import Path

import pytest

import shmcache
from shmcache import _engine
from shmcache.errors import Unavailable
from shmcache.protocol.shm.names import caches_name
from shmcache.protocol.shm.regions import opened
from tests.outages.bystanders import has_marks
from tests.support import releases
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.slow_work import SlowWork

FIXTURE = Path(__file__).parents[1] / "fixtures/regions/caches-1.zlib"


def fail(call, *arguments):
    with pytest.raises(Unavailable):
        call(*arguments)


def status(instance, *options):
    command = [sys.executable, "-m", "shmcache", "status", instance.name, *options]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def fill_with_all_kinds(cache):
    values = {"user:1": 1, "user:2": "two", "other": 3, ("user:1",): 4, uuid.UUID(int=5): 5, b"\xc1user:1": 6}
    values |= {
        "tag:user:1": 12345678,
        "tag:user:2": "8 bytes!",
        "lock:user:1": "x" * 24,
        "lock:user:2": "0" * 24,
    }
    cache.set_many(values)
    cache.set("tagged", 7, tags=["user:3"])
    client, prefix = cache.client, cache._state.prefix
    client.set(prefix + b"lock:user:3", "0" * 24)
    client.rpush(prefix + b"user:queue", *range(1000))
    client.hset(prefix + b"user:hash", "field", 1)
    client.set("b:user:1", 1)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("pattern", ["*user:*", "*", None])
@pytest.mark.parametrize("prefix", ["a[:", ""])
def test_the_failed_call_deletes_what_the_successful_one_does(instance, make, prefix, pattern):
    def delete(cache):
        return cache.clear() if pattern is None else cache.delete_matching(pattern)

    cache = make(instance.url, prefix=prefix, timeout=30)
    fill_with_all_kinds(cache)
    delete(cache)
    expected = sorted(cache.client.keys())
    cache.client.flushall()
    fill_with_all_kinds(cache)
    with shmcache.connect(instance.url, db=1) as other_database:
        other_database.set(prefix + "user:1", 1)
        hasty = make(instance.url, prefix=prefix)
        instance.kill()
        fail(delete, hasty)
        instance.start(workers=3)
        cache.set("user:later", 1)
        wait_until(lambda: not has_marks(instance.name))
        assert cache.pop("user:later") == 1 and sorted(cache.client.keys()) == expected
        assert other_database.get(prefix + "user:1") == b"1"


@pytest.mark.slow
def test_the_values_do_not_return_after_a_reboot(make, tmp_path):
    with running_instance(data_dir=tmp_path, aof="always", workers=2, ephemeral=False) as instance:
        cache = make(instance.url)
        cache.client.mset({"user:1": 1, "untouched": 1})
        instance.kill()
        fail(cache.delete_matching, "user:*")
        instance.start()
        wait_until(lambda: not has_marks(instance.name))
        instance.stop()
        remove_objects(instance.name)
        instance.start()
        assert make(instance.url).get_many(["user:1", "untouched"]) == {"untouched": 1}


def test_further_patterns_hide_their_family_until_its_values_are_gone(instance, make):
    cache, rights = make(instance.url, prefix="a:"), [f"rights:{user}:page" for user in range(200)]
    cache.client.mset({f"a:{key}": 1 for key in [*rights, "rights:other", "session:1"]})
    instance.kill()
    for user in range(200):
        fail(cache.delete_matching, f"rights:{user}:*")
    instance.start()
    assert cache.get_many([*rights, "session:1"]) == {"session:1": 1}
    wait_until(lambda: json.loads(status(instance, "--json")).get("hidden_patterns") == ["a:rights:*"])
    assert "Cache misses on older values that match a:rights:*\n" in status(instance)
    assert cache.client.delete(*cache.client.keys("a:rights:*")) == 201 - 32
    # A new worker does not wait for its next scan.
    instance.wait_healed(0, instance.kill_worker())
    wait_until(lambda: not has_marks(instance.name))


def test_the_region_of_0_3_0_keeps_its_marks(instance, make):
    cache = make(instance.url)
    instance.kill()
    with opened(caches_name(instance.name), writable=True) as fd:
        os.pwrite(fd, zlib.decompress(FIXTURE.read_bytes()), 0)
        assert (_engine.hiding_patterns(fd), _engine.function_rows(fd)) == ([b"shop:rights:*"], [])
    keys = [b"shop:set", b"shop:tag:sale", b"shop:rights:1", b"shop:other"]
    assert [cache._state.was_dropped([key], 1) for key in keys] == [True, True, True, False]


@pytest.mark.slow
def test_no_command_builds_on_a_value_that_the_scan_has_not_reached(make, tmp_path):
    work, keys = SlowWork(tmp_path), [f"key:{number}" for number in range(20_000)]
    with running_instance(ephemeral=False, environment=work.environment) as instance:
        cache, client = make(instance.url), make(instance.url, timeout=30).client
        client.mset(dict.fromkeys([*keys, "counter", "touched", "renamed"], 5))
        client.set("hash", "old")
        instance.kill()
        fail(cache.clear)
        with work.slowed("freeing"):
            instance.start()
            assert (client.incr("counter"), client.expire("touched", 900)) == (1, False)
            assert client.pipeline(transaction=True).hset("hash", keys[0], "new").execute() == [1]
            with pytest.raises(shmcache.errors.CommandFailed, match="no such key"):
                client.rename("renamed", "other")
            assert client.exists(keys[0]) and cache.get(keys[0]) is None
        wait_until(lambda: not has_marks(instance.name))
        assert sorted(client.keys()) == [b"counter", b"hash"] and client.hgetall("hash") == {b"key:0": b"new"}


EARLIER_CLIENT = """
import contextlib, sys, shmcache
cache = shmcache.Cache(sys.argv[1], timeout=0.3)
with contextlib.suppress(shmcache.errors.Unavailable):
    cache.delete_matching("theirs:*")
print(sorted(cache.get_many(["ours:1", "theirs:1", "untouched"])))
"""


@pytest.mark.slow
def test_clients_of_the_previous_release_share_the_marks(instance, make):
    python, cache = releases.release_python(releases.LATEST), make(instance.url)
    cache.client.mset({"ours:1": 1, "theirs:1": 1, "untouched": 1})
    instance.kill()
    fail(cache.delete_matching, "ours:*")
    assert releases.output(python, EARLIER_CLIENT, instance.url) == "['untouched']\n"
    instance.start()
    wait_until(lambda: not has_marks(instance.name))
    assert cache.client.mget("ours:1", "theirs:1", "untouched") == [None, None, b"1"]
