"""The ways in that the conformance suite takes, and instances shared by the tests that do no harm to them."""

import asyncio
import functools
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

import shmcache
from tests.support.instance import RunningInstance, running_instance
from tests.support.memory import memory_cache
from tests.support.real_redis import real_redis


@pytest.fixture(scope="session")
def one_worker() -> Iterator[RunningInstance]:
    with running_instance(workers=1) as instance:
        yield instance


@pytest.fixture(scope="session")
def three_workers() -> Iterator[RunningInstance]:
    with running_instance(workers=3, memory="96MB") as instance:
        yield instance


@pytest.fixture(scope="session")
def in_memory() -> Iterator[Any]:
    with memory_cache() as instance:
        yield instance


class AwaitedClient:
    """An asyncio client that looks like a sync one, so that one suite serves both."""

    def __init__(self, url: str, **options: Any) -> None:
        self._loop = asyncio.new_event_loop()
        self._client = shmcache.aio.connect(url, **options)

    def __getattr__(self, name: str) -> Any:
        def call(*args: Any, **kwargs: Any) -> Any:
            return self._loop.run_until_complete(getattr(self._client, name)(*args, **kwargs))

        return call

    def _collected(self, items: AsyncIterator[Any]) -> Iterator[Any]:
        async def collect() -> list[Any]:
            return [item async for item in items]

        return iter(self._loop.run_until_complete(collect()))

    def scan_iter(self, *args: Any, **kwargs: Any) -> Any:
        return self._collected(self._client.scan_iter(*args, **kwargs))

    def hscan_iter(self, *args: Any, **kwargs: Any) -> Any:
        return self._collected(self._client.hscan_iter(*args, **kwargs))

    def sscan_iter(self, *args: Any, **kwargs: Any) -> Any:
        return self._collected(self._client.sscan_iter(*args, **kwargs))

    def zscan_iter(self, *args: Any, **kwargs: Any) -> Any:
        return self._collected(self._client.zscan_iter(*args, **kwargs))

    def pipeline(self, *args: Any, **kwargs: Any) -> Any:
        pipeline = self._client.pipeline(*args, **kwargs)
        execute = pipeline.execute

        @functools.wraps(execute)
        def execute_now(*more: Any, **options: Any) -> Any:
            return self._loop.run_until_complete(execute(*more, **options))

        pipeline.execute = execute_now  # type: ignore[method-assign]
        return pipeline

    def close(self) -> None:
        self._loop.run_until_complete(self._client.close())
        self._loop.close()


@pytest.fixture(scope="session")
def redis_port(redis_server_program: str) -> Iterator[int]:
    with real_redis(redis_server_program) as redis:
        yield redis.port


WAYS = [
    f"{face}-{scheme}-{workers}"
    for face in ("sync", "aio")
    for scheme in ("shm", "tcp")
    for workers in ("1", "3")
]


IN_ANOTHER_DATABASE = ["sync-shm-3-db", "sync-tcp-1-db", "aio-shm-1-db"]
IN_MEMORY = ["sync-memory-1", "aio-memory-1", "sync-memory-1-db"]


@pytest.fixture(params=[*WAYS, *IN_ANOTHER_DATABASE, *IN_MEMORY, "redis"])
def connected(request: pytest.FixtureRequest) -> Iterator[Any]:
    """A function that gives a client over one of the ways; the instance is empty at first."""
    clients: list[Any] = []

    def connect(**options: Any) -> Any:
        if request.param == "redis":
            redis = pytest.importorskip("redis")
            client = redis.Redis(port=request.getfixturevalue("redis_port"), **options)
        else:
            face, scheme, workers, *database = request.param.split("-")
            options |= {"db": 5} if database else {}
            fixture = "in_memory" if scheme == "memory" else "one_worker" if workers == "1" else "three_workers"
            instance = request.getfixturevalue(fixture)
            url = instance.tcp if scheme == "tcp" else instance.url
            client = shmcache.connect(url, **options) if face == "sync" else AwaitedClient(url, **options)
        clients.append(client)
        return client

    connect().flushall()
    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def cache(connected: Any) -> Any:
    return connected()


@pytest.fixture
def is_redis(request: pytest.FixtureRequest) -> bool:
    return "redis" in request.node.callspec.id
