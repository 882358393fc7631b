"""One instance for each module, and caches that reach it in every way."""

import asyncio
import inspect
import threading
import uuid

import pytest

import shmcache
from tests.support.instance import running_instance
from tests.support.memory import MEMORY, memory_cache


class Awaited:
    """An asyncio cache with the face of one for threads. Its loop runs in a thread, and so does each load."""

    def __init__(self, cache):
        self._cache, self._loop = cache, asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def __getattr__(self, name):
        method = getattr(self._cache, name)
        if not inspect.iscoroutinefunction(method):
            return method

        def call(*args, **kwargs):
            if name.startswith("get_or_compute") and callable(load := args[1]):
                args = (args[0], lambda *given: asyncio.to_thread(load, *given), *args[2:])
            return asyncio.run_coroutine_threadsafe(method(*args, **kwargs), self._loop).result()

        return call

    def close(self):
        self.aclose()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@pytest.fixture(scope="module", params=["server", MEMORY])
def instance(request):
    with memory_cache() if request.param == MEMORY else running_instance(workers=2, resp="127.0.0.1:0") as found:
        yield found


@pytest.fixture
def prefix():
    return f"{uuid.uuid4().hex[:6]}:"


@pytest.fixture(params=["shm", "tcp", "shm-asyncio", "tcp-asyncio"])
def make(request, instance, prefix):
    """Makes caches that share their keys and nothing else, as those of several processes do."""
    made = []

    def one(**options):
        url = instance.url if "shm" in request.param else instance.tcp
        options = {"prefix": prefix, "when_down": "raise", "timeout": 20} | options
        made.append(Awaited(shmcache.aio.Cache(url, **options)) if "asyncio" in request.param else shmcache.Cache(url, **options))
        return made[-1]

    yield one
    for cache in made:
        cache.close()


@pytest.fixture
def cache(make):
    return make()


@pytest.fixture
def local(instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix, when_down="raise", timeout=20) as found:
        yield found


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url) as found:
        yield found
