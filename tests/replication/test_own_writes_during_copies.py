"""What a link says of the upstream's stamps while it copies: a client's own write has arrived when all of the copy has, not before."""

import uuid

from shmcache.errors import ResponseError
from shmcache.protocol.shm.directory import SHARDS_MAX
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from shmcache.replication.effects import Subscribe
from shmcache.replication.frames import Encoder, Frame
from tests.replication.links import EPOCH, HISTORY, Following
from tests.support.instance import remove_objects


def test_slices_say_nothing_of_what_is_still_to_come() -> None:
    """The log that comes with a slice has later stamps than writes in slots that no slice has brought yet."""
    following = Following({1: 640})
    following.slice(1_000)
    following.slice(2_000)
    assert following.stamps() == [0, 0]
    following.heartbeat(0, 640, 3_000)
    assert following.stamps() == [0, 0]
    following.slice(2_500, done=True)
    assert following.stamps() == [3_000, 0]


def test_what_had_arrived_before_a_gap_became_a_copy_still_has() -> None:
    following = Following({0: 640, 1: 640})
    following.heartbeat(0, 640, 500)
    assert following.stamps() == [500, 0]
    following.heartbeat(0, 9_600, 900)
    following.tick()
    following.answer("fetch", ResponseError("GONE", "overtaken"))
    following.slice(1_000)
    assert following.stamps() == [500, 0]
    following.slice(1_200, done=True, position=9_600)
    assert following.stamps() == [1_200, 0]


def test_another_upstream_begins_without_stamps() -> None:
    name = f"t{uuid.uuid4().hex[:10]}"
    region = ReplicationRegion.take(name, 1)
    try:
        region.store(Word.UPSTREAM_SHARDS, 2)
        for shard in (0, 1, SHARDS_MAX - 1):
            region.store_stamp(shard, 5)
        region.clear_stamps()
        assert not any(region.stamp(shard) for shard in range(SHARDS_MAX))
        assert region.word(Word.UPSTREAM_SHARDS) == 2
    finally:
        region.close()
        remove_objects(name)


def test_a_shards_records_are_subscribed_to_when_its_copy_ends() -> None:
    """Until then the slices bring them, and published ones would cross the link only to be discarded."""

    def arriving():
        prefixes = tuple([one for one in following.context.effects if isinstance(one, Subscribe)][-1].prefixes)
        frames = (Frame(shard, EPOCH, HISTORY, 640, 640 + size, 0, 0, 1, 1, bytes(size)) for shard in (0, 1) for size in (0, 64))
        return [Encoder(False).encode(frame).startswith(prefixes) for frame in frames]

    following = Following({1: 640})
    assert arriving() == [True, False, True, True]
    following.slice(1_000, done=True)
    assert arriving() == [True] * 4
