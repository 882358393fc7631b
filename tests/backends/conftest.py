"""One instance for each module. It listens on tcp, so it is not private."""

import pytest

import shmcache
from tests.support.instance import running_instance
from tests.support.memory import MEMORY, memory_cache


@pytest.fixture(scope="module")
def instance():
    with running_instance() as found:
        yield found


@pytest.fixture(autouse=True)
def client(request, instance):
    url = request.getfixturevalue("url") if "url" in request.fixturenames else ""
    with shmcache.connect(url if url.startswith(MEMORY) else instance.url) as found:
        found.flushall()
        yield found


@pytest.fixture(params=["shm", "tcp", MEMORY])
def url(request, instance):
    if request.param != MEMORY:
        yield instance.url if request.param == "shm" else instance.tcp
        return
    with memory_cache() as found:
        yield found.url
