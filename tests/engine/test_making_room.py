"""Every loop that makes room ends: with room, after evictions, or with an error."""

import pytest

from shmcache import _engine
from shmcache.cache.encoding import packing
from shmcache.cache.encoding.values import Codec
from tests.engine.regions import ErrorReply, execute
from tests.engine.releasing import MIB, releasing_shard

VALUE_BYTES = 92_000


def codes(results):
    return {result.code for result in results if isinstance(result, ErrorReply)}


@pytest.mark.parametrize("policy", ["allkeys-density", "allkeys-lru"])
def test_sadd_evicts_while_another_set_exists(writers, policy):
    owner = writers(2 * MIB, policy=policy).owner
    for key in range(6):
        for first in range(0, 60_000, 500):
            assert execute(owner, [["SADD", key, *range(first, first + 500)]]) == [500]
    assert owner.stats()["evicted"]


@pytest.mark.slow
def test_the_only_keys_with_a_ttl_are_found_among_many_without(writers):
    owner = writers(32 * MIB, policy="volatile-lru").owner
    execute(owner, [["SET", f"volatile:{number}", bytes(MIB), "EX", 3600] for number in range(8)])
    for first in range(0, 10_000_000, 500):
        if codes(
            execute(owner, [["MSET", *(word for key in range(first, first + 500) for word in (key, 1))]])
        ):
            break
    assert owner.stats()["expires"] == 0


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru", "noeviction"])
def test_transactions_on_a_full_dev_shm_commit_or_are_refused(policy):
    """Their new keys need overflow buckets. The heap has pages for those, but their marks get none."""
    with releasing_shard() as shard:
        execute(shard.owner, [["DEL", *(f"large-{number}" for number in range(12))]])
        shard.owner.configure(policy=policy)
        shard.disk.fill()
        for key in range(30):
            commands = [["SADD", key, *range(1_000)], ["SET", f"string:{key}", 1]]
            refusals = codes(execute(shard.owner, commands, _engine.FLAG_TRANSACTION))
            assert refusals <= {"NOSPACE"}
            assert shard.owner.command("SCARD", key) == (0 if refusals else 1_000)
        shard.owner.verify()


def test_large_values_on_a_full_dev_shm_with_holes_evict_little():
    """Holes look like the cheapest pages for a value, but the system cannot fill them."""
    with releasing_shard() as shard:
        owner, fetcher = shard.owner, _engine.Fetcher(b"", packing.unpack, None, None)
        fetcher = fetcher.attached(shard.regions.reader(), Codec(()), bytes, bytes, [tuple(shard.paths[:2])])
        owner.command("FLUSHALL")
        shard.write({b"%d" % key: bytes(1_000 if key % 100 else VALUE_BYTES) for key in range(15_000)})
        views = [fetcher.view(str(key)) for key in range(0, 15_000, 500)]
        execute(owner, [["DEL", key] for key in range(0, 15_000, 100) if key % 500])
        owner.configure(memory_bytes=owner.stats()["used_bytes"] + MIB // 4)
        shard.await_release()
        owner.configure(memory_bytes=32 * MIB)
        shard.disk.fill()
        for key in range(60):
            before = owner.stats()["evicted"]
            assert execute(owner, [["SET", f"new:{key}", bytes(VALUE_BYTES)]]) == ["OK"]
            assert (owner.stats()["evicted"] - before) * 1_000 < 4 * VALUE_BYTES
        assert owner.stats()["evicted"]
        assert all(len(view) == VALUE_BYTES for view in views)
        owner.verify()
