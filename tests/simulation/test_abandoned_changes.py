"""Role changes that time out, or that would leave no primary."""

import pytest

from shmcache.limits import SWITCHOVER_S_MAX
from tests.simulation.test_survival import deployed, leads_alone, written

TIMEOUT_MS = int(SWITCHOVER_S_MAX * 1_200)


def test_a_switchover_that_the_replica_cannot_follow_changes_nothing():
    world = deployed("ba", a="memory", b="memory")
    world.isolate("b")
    keys, replies = world.write("a"), world.switchover("a", "b")
    assert world.wait(lambda: replies, TIMEOUT_MS) and "nothing has changed" in str(replies[0])
    leads_alone(world, "a", keys | written(world, "a"))


@pytest.mark.parametrize("is_reachable", [True, False])
def test_the_pause_after_an_unanswered_switchover_ends_with_the_next_role(is_reachable):
    world = deployed("ba", a="memory", b="memory")
    world.add("c", storage="memory")
    for name in "b" if is_reachable else "bc":
        world.isolate(name)
    a, replies = world.nodes["a"], world.switchover("a", "b")
    assert world.wait(lambda: replies, TIMEOUT_MS) and "has not answered" in str(replies[0])
    assert a.status()["paused"] and world.succeeds(world.replicate("a", "c"))
    if is_reachable:
        assert world.wait(lambda: not a.status()["paused"])
        world.run(500)
    assert world.succeeds(a.call("promote")) and written(world, "a")


@pytest.mark.parametrize("delay_ms", [0, 20, 40])
def test_two_primaries_are_told_to_follow_each_other(delay_ms):
    world = deployed(a="memory")
    world.add("b", storage="memory")
    written(world, "b")
    first = world.replicate("a", "b")
    world.run(delay_ms)
    second = world.replicate("b", "a")
    world.run(3_000)
    assert first and second and world.writers()


def test_a_new_primary_is_told_to_follow_the_one_that_it_is_fencing():
    world = deployed("ba", a="memory", b="memory")
    world.freeze("a", 4_000)
    assert world.succeeds(world.promote("b")) and world.succeeds(world.replicate("b", "a"))
    assert not world.settle() and len(world.writers()) == 1
