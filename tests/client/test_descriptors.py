"""Many threads and shards fit into a low descriptor limit."""

import json
import subprocess
import sys

import pytest

import shmcache
from tests.support.instance import running_instance, wait_until
from tests.support.tiers import scaled

PRELUDE = """
import asyncio, json, os, resource, sys, threading
from concurrent.futures import ThreadPoolExecutor
import shmcache, shmcache.aio

url, limit = sys.argv[1], int(sys.argv[2])
resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))

def new_cache(kind=shmcache.Cache):
    return kind(url, when_down="raise", timeout=60)

def descriptors():
    return len(os.listdir("/proc/self/fd"))
"""

THREADS = """
how, threads, keys = sys.argv[3], int(sys.argv[4]), int(sys.argv[5])
shared, barrier, kept = new_cache(), threading.Barrier(threads), []

async def with_asyncio(values):
    kept.append(cache := new_cache(shmcache.aio.Cache))
    await cache.get("first")
    await cache.set_many(values)

def work(thread):
    barrier.wait()
    values = {f"{how}:{thread}:{key}": key for key in range(keys)}
    if how == "asyncio":
        asyncio.run(with_asyncio(values))
    else:
        kept.append(cache := shared if how == "one cache" else new_cache())
        cache.get("first")
        for _ in range(3):
            cache.set_many(values)
    return values

before = descriptors()
with ThreadPoolExecutor(threads) as pool:
    written = list(pool.map(work, range(threads)))
missing = sum(len(values) - len(shared.get_many(values)) for values in written)
with open("/proc/self/maps") as maps:
    mappings = sum(line.rstrip().endswith(".0.data") for line in maps)
print(json.dumps({"missing": missing, "kept": descriptors() - before, "mappings": mappings}))
"""

LEASES = """
holder = new_cache()

async def hold():
    async with new_cache(shmcache.aio.Cache) as cache, cache.semaphore("asyncio", 1):
        with holder.semaphore("sync", 1):
            others = [new_cache() for _ in range(limit // 4)]
            for other in others:
                other.set_many(dict.fromkeys(range(50), 1))
            await cache.set_many(dict.fromkeys(range(50), 1))
            for name in ("sync", "asyncio"):
                print(holder.client.execute_command("LEASE", f"limit:{name}", "me", 1, "PERMITS", 1)[0])

asyncio.run(hold())
"""

CROWDED = """
cache = new_cache()
cache.set(0, 0)
files = []
try:
    while True:
        files.append(os.open("/", os.O_RDONLY))
except OSError:
    for _ in range(4):
        os.close(files.pop())
cache.set_many(dict.fromkeys(range(100), 2))
print(sum(cache.get_many(range(100)).values()))
"""


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=6, memory="96MB") as found:
        yield found


def run(program, instance, *words):
    command = [sys.executable, "-c", PRELUDE + program, instance.url, *map(str, words)]
    return subprocess.check_output(command, text=True)


def check_threads(instance, limit, how, threads, keys):
    found = json.loads(run(THREADS, instance, limit, how, threads, keys))
    assert (found["missing"], found["mappings"]) == (0, 1)
    assert found["kept"] <= limit // 2 + threads


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("how", "threads"), [("one cache", 16), ("own caches", 16), ("asyncio", 8)])
def test_threads_share_the_descriptors_and_the_mappings(instance, how, threads):
    check_threads(instance, 80, how, threads, 60)


@pytest.mark.slow
def test_32_threads_and_64_shards_fit_into_1024_descriptors():
    with running_instance(workers=64, memory="1GB", log_size="1MB") as large:
        for how in scaled(["one cache"], ["one cache", "own caches", "asyncio"]):
            check_threads(large, 1024, how, 32, 500)


def test_a_line_that_holds_a_permit_is_not_closed_to_make_room(instance):
    assert run(LEASES, instance, 64).split() == ["BUSY", "BUSY"]


def test_a_program_may_use_nearly_all_descriptors_itself(instance):
    assert run(CROWDED, instance, 256) == "200\n"


def test_a_line_may_be_closed_again_after_its_lease_has_ended(instance):
    with shmcache.Cache(instance.url) as cache:
        with cache.semaphore("s", 1):
            pools = list(cache.client._channels._lines.values())
            assert not any(pool.close_one() for pool in pools)
        wait_until(lambda: any(pool.close_one() for pool in pools))
