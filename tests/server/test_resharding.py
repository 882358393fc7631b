"""Data in /dev/shm move to another number of workers, or into larger regions."""

import contextlib
import select
import time
from pathlib import Path

import pytest

import shmcache
from shmcache.protocol.shm.directory import SHARDS_MAX
from shmcache.server.supervisor.regions import leftovers
from tests.support.instance import RunningInstance, running_instance, wait_until

KEYS = 3_000


def fill(instance: RunningInstance) -> None:
    with shmcache.connect(instance.url) as client:
        client.mset({f"key{n}": f"value{n}" for n in range(KEYS)})
        client.set("mortal", "x", ex=1000)
        client.set("large", b"L" * 5_000_000)
        client.hset("hash", mapping={f"field{n}": "y" * 50 for n in range(2_000)})
        client.rpush("list", *range(1_000))
        client.delete("key7")


def check(instance: RunningInstance) -> None:
    with shmcache.connect(instance.url) as client:
        values = client.mget([f"key{n}" for n in range(KEYS)])
        assert [n for n, value in enumerate(values) if value != f"value{n}".encode()] == [7]
        assert 0 < client.ttl("mortal") <= 1000
        assert client.get("large") == b"L" * 5_000_000
        assert client.hlen("hash") == len(client.hgetall("hash")) == 2_000
        assert client.lrange("list", 0, -1) == [str(n).encode() for n in range(1_000)]


def regions(instance: RunningInstance) -> list[Path]:
    return list(Path("/dev/shm").glob(f"shmcache.{instance.name}.*"))


@pytest.mark.slow
def test_more_and_fewer_workers() -> None:
    """Any number to any other, also after `kill -9`; writes go on. Nothing else is left in /dev/shm."""
    with running_instance(workers=2, ephemeral=False) as instance:
        fill(instance)
        instance.stop()
        for workers in (3, 1, 2):
            instance.start(workers=workers)
            assert "warm with" in instance.ready_line
            check(instance)
            with shmcache.connect(instance.url) as client:
                client.set("key1", f"of {workers}")
                client.set("key1", "value1")
            instance.kill()
            assert len(regions(instance)) == 3 * workers + 3 + (workers > 1)


@pytest.mark.slow
def test_killed_in_the_middle() -> None:
    """However often, and with yet another number of workers: nothing is lost."""
    with running_instance(workers=2, ephemeral=False, memory="128MB") as instance:
        fill(instance)
        with shmcache.connect(instance.url) as client:
            for n in range(4_000):
                client.set(f"more{n}", b"m" * 10_000)
        instance.stop()
        for workers, seconds in ((3, 0.0), (3, 0.03), (4, 0.0), (1, 0.06), (3, 0.02)):
            process = instance.launch(**instance.options | {"workers": workers})
            wait_until(lambda: any(f".{SHARDS_MAX}" in path.name for path in regions(instance)), what="it moves")
            time.sleep(seconds)
            process.kill()
            process.communicate()
        instance.start(workers=3)
        check(instance)
        with shmcache.connect(instance.url) as client:
            assert all(client.get(f"more{n}") == b"m" * 10_000 for n in range(4_000))
        assert len(regions(instance)) == 13


@pytest.mark.slow
@pytest.mark.parametrize("kinds", [["log"], ["log", "hints"]])
def test_killed_while_a_shard_was_set_aside(kinds: list[str]) -> None:
    """Its regions get their other names one after the other."""
    with running_instance(workers=2, ephemeral=False) as instance:
        fill(instance)
        instance.stop()
        for kind in kinds:
            Path(f"/dev/shm/shmcache.{instance.name}.1.{kind}").rename(f"/dev/shm/shmcache.{instance.name}.{SHARDS_MAX}.{kind}")
        instance.start(workers=3)
        check(instance)
        assert len(regions(instance)) == 13


@pytest.mark.slow
def test_memory_for_a_moment() -> None:
    """Beside the data little more is taken while they move."""
    with running_instance(ephemeral=False, memory="200MB") as instance:
        with shmcache.connect(instance.url) as client:
            for n in range(10_000):
                client.set(f"key{n}", b"m" * 15_000)
        instance.stop()
        before = taken = sum(path.stat().st_blocks * 512 for path in regions(instance))
        instance.process = process = instance.launch(**instance.options | {"workers": 2})
        while not select.select([process.stdout], [], [], 0)[0]:
            # Regions are renamed and removed meanwhile.
            with contextlib.suppress(FileNotFoundError):
                blocks = {found.st_ino: found.st_blocks for found in map(Path.stat, regions(instance))}
                taken = max(taken, sum(blocks.values()) * 512)
        assert "ready" in process.stdout.readline()
        assert taken < before * 1.3, f"{taken >> 20} MB of {before >> 20}"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("megabytes", [1024, 64])
def test_another_memory_at_a_warm_start(megabytes: int) -> None:
    """It is applied, whatever the regions were made for."""
    with running_instance(ephemeral=False, memory="128MB") as instance:
        fill(instance)
        instance.stop()
        instance.start(memory=f"{megabytes}MB")
        check(instance)
        info = leftovers(instance.name)[0].info
        assert info is not None
        assert info["memory_bytes"] == megabytes << 20
