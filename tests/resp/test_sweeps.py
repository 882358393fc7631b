"""FLUSHALL, FLUSHDB and SWAPDB happen at one moment in all shards."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache._engine import are_repeatable
from tests.support.instance import RunningInstance, remove_objects, running_instance, wait_until
from tests.support.slow_work import SlowWork

KEYS = [f"k{number}" for number in range(1500)]


@pytest.fixture(scope="module")
def served() -> Iterator[RunningInstance]:
    with running_instance(workers=3, resp="127.0.0.1:0", log_level="warning") as instance:
        yield instance


@contextmanager
def repeating(*actions: Callable[[], object]) -> Iterator[None]:
    stop = threading.Event()

    def repeat(action: Callable[[], object]) -> None:
        while not stop.wait(0.0002):
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        futures = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            stop.set()
        for future in futures:
            future.result()


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", ["resp", "native"])
@pytest.mark.parametrize(("name", "database"), [("flushall", 0), ("flushdb", 0), ("flushdb", 2)])
def test_an_mset_beside_a_flush_is_there_whole_or_not_at_all(served: RunningInstance, way: str, name: str, database: int) -> None:
    with (
        redis.Redis(port=served.resp_port, db=database) as resp,
        redis.Redis(port=served.resp_port, db=5) as other,
        shmcache.connect(served.url, db=database) as native,
    ):
        resp.flushall()
        other.set("kept", 1)
        seen: set[int] = set()

        def look() -> None:
            seen.update(len(set(client.mget(KEYS[::50]))) for client in (native, resp))

        with repeating(getattr(resp if way == "resp" else native, name), look):
            for _ in range(25):
                resp.mset(dict.fromkeys(KEYS, 1))
                look()
        assert seen == {1}
        assert other.exists("kept") == (name == "flushdb")


def test_nobody_sees_half_a_swap(served: RunningInstance) -> None:
    with redis.Redis(port=served.resp_port) as resp, redis.Redis(port=served.resp_port, db=1) as one, shmcache.connect(served.url) as native:
        resp.mset(dict.fromkeys(KEYS, 0))
        one.mset(dict.fromkeys(KEYS, 1))
        seen: set[frozenset[bytes]] = set()
        with repeating(lambda: seen.update(frozenset(client.mget(KEYS[::50])) for client in (native, one))):
            for _ in range(5):
                resp.swapdb(0, 1)
            wait_until(lambda: len(seen) > 1, what="the reader runs")
        assert seen == {frozenset([b"0"]), frozenset([b"1"])}
        assert set(resp.mget(KEYS)) == {b"1"}


def test_a_flush_keeps_its_place_in_a_pipeline(served: RunningInstance, single: RunningInstance) -> None:
    for url in (served.url, served.tcp, single.url):
        with shmcache.connect(url) as client, shmcache.connect(url, db=1) as other:
            other.set("kept", 1)
            client.pipeline(transaction=False).mset(dict.fromkeys(KEYS, 1)).flushdb().eval("return 1", 0).set("a", 1).execute()
            assert (client.keys(), other.get("kept")) == ([b"a"], b"1")


def test_a_swap_is_never_sent_again() -> None:
    assert are_repeatable([("FLUSHDB", "SWEEP", 1)])
    assert not are_repeatable([("FLUSHDB", "SWEEP", 1, 2)])


@pytest.mark.slow
def test_a_swap_waits_for_a_slow_disk(tmp_path: Path) -> None:
    """Each shard's values are several times its log."""
    slow, sizes = SlowWork(tmp_path), [5_000] * 99 + [200_000]
    options = {"data_dir": tmp_path / "data", "aof": "everysec", "log_size": "2MB", "memory": "128MB"}
    # The AOF grows to 70 MB, and only a gap is to start a snapshot.
    options["auto_aof_rewrite_min_size"] = "1GB"
    with running_instance(workers=4, resp="127.0.0.1:0", environment=slow.environment, **options) as instance:
        with redis.Redis(port=instance.resp_port) as client:
            for at in range(50):
                client.mset({f"{at}:{n}": bytes(size) for n, size in enumerate(sizes)})
            client.execute_command("WAITAOF", 1, 0, 0)
            with slow.slowed("aof", 20):
                client.execute_command("SWAPDB", 0, 1)
                client.execute_command("WAITAOF", 1, 0, 0)
        assert '"warning"' not in instance.log() and '"error"' not in instance.log()
        assert not [*(tmp_path / "data/snapshots").iterdir()]


@pytest.mark.slow
@pytest.mark.alone
def test_an_acknowledged_swap_larger_than_the_log_is_on_disk(tmp_path: Path) -> None:
    with running_instance(workers=2, resp="127.0.0.1:0", data_dir=str(tmp_path / "data"), aof="always", log_size="64KB") as instance:
        with redis.Redis(port=instance.resp_port) as client:
            for at in range(0, len(KEYS), 50):
                client.mset(dict.fromkeys(KEYS[at : at + 50], b"x" * 200))
            assert client.swapdb(0, 1)
        instance.kill()
        remove_objects(instance.name)
        instance.start()
        with redis.Redis(port=instance.resp_port) as zero, redis.Redis(port=instance.resp_port, db=1) as one:
            assert (zero.exists(*KEYS), one.exists(*KEYS)) == (0, len(KEYS))


@pytest.mark.slow
def test_a_swap_is_answered_when_the_slowest_shard_is_done():
    """Also if the coordinator has a key in both databases, which it exchanges in a group."""
    with running_instance(workers=2, resp="127.0.0.1:0") as own, redis.Redis(port=own.resp_port) as client, shmcache.connect(own.url) as reader:
        client.set("b", 0)
        client.move("b", 1)
        client.set("b", 1)
        # The first swap of a worker is slow.
        client.swapdb(0, 1)
        client.mset({f"{{a}}{number}": 1 for number in range(20_000)})
        client.swapdb(0, 1)
        # Straight from shared memory: a shard that is still at work raises Busy.
        assert reader.attachment.reader.get("{a}9999") is None
