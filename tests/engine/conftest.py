"""Fixtures of the engine's tests."""

import os
import random
from collections.abc import Iterator

import pytest

from shmcache import _engine
from tests.engine.writers import Writers
from tests.support.differential import Differential, differential
from tests.support.seeds import run_seed

# Two forks must not draw the same ids.
os.register_at_fork(after_in_child=lambda: _engine.seed_entropy(None))


@pytest.fixture(autouse=True)
def seeded_engine(request: pytest.FixtureRequest) -> Iterator[None]:
    """A shard's hash function and its eviction samples follow from `TESTS_SEED`."""
    _engine.seed_entropy(random.Random(f"{run_seed()} {request.node.nodeid}").getrandbits(63))
    yield
    _engine.seed_entropy(None)


@pytest.fixture
def writers() -> Iterator[Writers]:
    """Makes owners with a tailer each."""
    made = Writers()
    yield made
    made.close()


@pytest.fixture(scope="module")
def one_redis_and_engine(redis_server_program: str) -> Iterator[Differential]:
    """One of both for a module."""
    with differential(redis_server_program) as both:
        yield both


@pytest.fixture
def both(one_redis_and_engine: Differential) -> Differential:
    """A real redis-server and the engine, both without keys."""
    one_redis_and_engine.reset()
    return one_redis_and_engine
