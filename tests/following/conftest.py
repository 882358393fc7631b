"""A Redis, and an empty, unlocked instance of two workers."""

import contextlib

import pytest
import redis

from tests.support.following import address, importing, source_server
from tests.support.instance import running_instance
from tests.support.words import shmcache


@pytest.fixture
def source(redis_server_program):
    with source_server(redis_server_program) as server:
        yield server


@pytest.fixture(scope="module")
def shared_instance():
    with running_instance(resp="127.0.0.1:0", workers=2) as running:
        yield running


@pytest.fixture
def instance(shared_instance):
    yield shared_instance
    with redis.Redis(port=shared_instance.resp_port, retry=None) as client:
        try:
            client.flushall()
        except redis.BusyLoadingError:
            assert shmcache("import", "redis://unused", shared_instance.name, "--abort").returncode == 0
            client.flushall()
        client.function_flush()


@pytest.fixture
def target(instance):
    with redis.Redis(port=instance.resp_port, retry=None) as client:
        yield client


@pytest.fixture
def start(source, instance):
    """Starts an import from `source` into `instance`."""
    with contextlib.ExitStack() as stack:
        yield lambda *words, **more: stack.enter_context(
            importing(address(source), instance.name, *words, **more)
        )
