"""Whatever happens to a primary and its replica, both keep the data that a real Redis has."""

import os
import random
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from tests.lifecycles.lifecycle import EVENTS, OPTIONS, Lifecycle
from tests.support.instance import instance_folder
from tests.support.real_redis import real_redis
from tests.support.stories import Client

LONG_EVENTS = 15


def live(seed: int, events: list[str], redis_server_program: str) -> Counter:
    with ExitStack() as stack:
        redis = stack.enter_context(
            closing(Client(stack.enter_context(real_redis(redis_server_program)).port))
        )
        nodes = [stack.enter_context(instance_folder(**OPTIONS)) for _ in range(2)]
        for node in nodes:
            node.options["data_dir"] = node.folder / "data"
        lifecycle = Lifecycle(seed, *nodes, redis)
        try:
            for name in events:
                lifecycle.step(name)
        except Exception as error:
            error.add_note(f"seed {seed}: {' '.join(lifecycle.story)}")
            for what, node in (("primary", lifecycle.primary), ("replica", lifecycle.replica)):
                print(f"The end of the {what}'s log:", *node.log().splitlines()[-30:], sep="\n")
            raise
        return lifecycle.counts


def test_each_event_once(redis_server_program):
    counts = live(1, random.Random(1).sample(EVENTS, len(EVENTS)), redis_server_program)
    assert counts["keys compared"] > 10_000


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(int(os.environ.get("LIFECYCLES", 40))))
def test_random_events(number, redis_server_program):
    """LIFECYCLE_SEED=S LIFECYCLES=1 repeats the lifecycle of seed S."""
    seed = int(os.environ.get("LIFECYCLE_SEED", random.randrange(1 << 32))) + number
    print(seed, dict(live(seed, random.Random(seed).choices(EVENTS, k=LONG_EVENTS), redis_server_program)))


def test_promoted_primary_keeps_its_replica_after_a_cold_start(redis_server_program):
    """The replica refuses a primary whose epoch has gone back."""
    live(2, ["promotion", "paused_keeper"], redis_server_program)
