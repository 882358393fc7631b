"""What is written to while it is copied comes as it was at one moment: no element is missing that nobody touched."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.words import shmcache

redis = pytest.importorskip("redis")
COUNT = 60_000


@contextmanager
def taken_from(port: int) -> Iterator[None]:
    """The first half of a list and of a sorted set goes, a few elements at a time, for as long as the block runs."""
    client, stop = redis.Redis(port=port), threading.Event()
    client.rpush("list", *range(COUNT))
    client.zadd("zset", {f"{n:06}": n for n in range(COUNT)})

    def take() -> None:
        for _ in range(COUNT // 2 // 5):
            client.lpop("list", 5)
            client.zpopmin("zset", 5)
            if stop.is_set():
                return

    thread = threading.Thread(target=take)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        client.close()


def check(port: int) -> None:
    with redis.Redis(port=port) as client:
        numbers = [int(element) for element in client.lrange("list", 0, -1)]
        assert numbers == list(range(numbers[0], COUNT))
        members = [int(member) for member in client.zrange("zset", 0, -1)]
        assert members == list(range(members[0], COUNT))


def run(*words: Any, cwd: Path) -> None:
    done = shmcache(*words, cwd=cwd)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_running_redis(redis_server_program: str, tmp_path: Path):
    with real_redis(redis_server_program) as source, running_instance(resp="127.0.0.1:0") as target:
        with taken_from(source.port):
            run("import", source.url, target.name, cwd=tmp_path)
        check(target.resp_port)


@pytest.mark.slow
def test_export_of_a_running_instance(tmp_path: Path):
    with running_instance(resp="127.0.0.1:0") as source:
        with taken_from(source.resp_port):
            run("snapshot", "export", "all", source.name, cwd=tmp_path)
        with redis.Redis(port=source.resp_port) as client:
            client.flushall()
        run("snapshot", "import", "all", source.name, cwd=tmp_path)
        check(source.resp_port)
