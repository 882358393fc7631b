"""No shard evicts a command's keys for that command, also when it borrows memory from their shard."""

import pytest

import shmcache
from shmcache.errors import OutOfMemory
from tests.support.instance import running_instance
from tests.support.memory_oracle import tag_of
from tests.support.room import MB, PATIENCE_S

SMALL_KEYS = 4_000
SCRIPT = "return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]))"


@pytest.fixture(scope="module")
def client():
    with (
        running_instance(workers=2, memory="32MB", policy="volatile-ttl") as instance,
        shmcache.connect(instance.url, timeout=PATIENCE_S) as connected,
    ):
        yield connected


def prepare(client, shard, source_bytes, small_bytes):
    """A source that the policy would evict first, and a key of the other shard."""
    client.flushall()
    source, target = tag_of(shard, 2) + "source", tag_of(1 - shard, 2) + "target"
    client.set(source, bytes(source_bytes), ex=1_000)
    pipeline = client.pipeline(transaction=False)
    for number in range(SMALL_KEYS):
        pipeline.set(f"small:{number}", bytes(small_bytes), ex=2_000)
    pipeline.execute()
    assert client.exists(source)
    return source, target


@pytest.mark.slow
@pytest.mark.parametrize("shard", [0, 1])
@pytest.mark.parametrize("words", [("RENAME",), ("COPY",), ("EVAL", SCRIPT, 2)], ids=lambda words: words[0])
def test_a_command_that_cannot_fit_changes_nothing(client, words, shard):
    source, target = prepare(client, shard, 24 * MB, 10)
    keys = client.dbsize()
    with pytest.raises(OutOfMemory):
        client.execute_command(*words, source, target)
    assert (client.strlen(source), client.dbsize()) == (24 * MB, keys)
