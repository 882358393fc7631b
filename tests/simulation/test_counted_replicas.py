"""Which replicas `ack="all"` counts after a role change, and which ones a stop waits for."""

from shmcache.limits import LINK_SILENCE_MS_MAX
from shmcache.protocol.shm.replication import Word
from tests.simulation.test_role_changes import world as world


def test_the_former_primary_counts_from_the_first_write_after_a_switchover(world):
    a, b, _ = world.nodes.values()
    a.call("switchover", to=b.address)
    expected = b.region.word(Word.REPLICAS_GOOD) + 1
    while not b.is_writable:
        world.step()
    assert b.region.word(Word.REPLICAS_KNOWN) == expected
    world.run(1_000)
    assert b.region.word(Word.REPLICAS_KNOWN) == b.region.word(Word.REPLICAS_GOOD) == expected


def test_a_promoted_instance_does_not_count_the_replicas_of_its_earlier_term(world):
    a, b, _ = world.nodes.values()
    world.call(a, "switchover", to=b.address)
    world.run(LINK_SILENCE_MS_MAX + 1_000)
    world.pause(b, 60_000)
    world.call(a, "promote")
    assert b.replica_id not in a.relay.node.acks.followers
