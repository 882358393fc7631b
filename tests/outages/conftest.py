import contextlib

import pytest

import shmcache
from tests.support.instance import running_instance, wait_until

TIMEOUT_S = 0.3


@pytest.fixture
def instance():
    with running_instance(ephemeral=False, worker_timeout=0) as found:
        yield found


@pytest.fixture
def make():
    """The caches share no dropped writes, as those of different processes do."""
    with contextlib.ExitStack() as made:

        def one(url, **options):
            cache = made.enter_context(shmcache.Cache(url, **{"timeout": TIMEOUT_S} | options))
            cache._state.dropped = type(cache._state.dropped)()
            wait_until(lambda: not cache.client.exists("attached") and not cache.get("attached"))
            return cache

        yield one
