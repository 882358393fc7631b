"""Batches that stop before a write which lacks memory, and go on when there is room."""

import msgpack
import pytest

from shmcache import _engine
from shmcache.protocol.wire import codec, frames
from tests.engine.damage import Regions

MB = 1 << 20
KEYS = 30_000
MESSAGE = [b"client", frames.pack_header(), b""]


@pytest.fixture
def shard():
    """Makes a shard of 4 MB that may suspend batches."""
    regions = Regions.anonymous()

    def create(policy, keys=KEYS):
        owner = regions.create(4 * MB, policy=policy)
        for start in range(0, keys, 1000):
            owner.execute(msgpack.packb([["SET", n, bytes(80)] for n in range(start, start + 1000)]))
        _engine.allow_suspension(owner, True)
        return owner

    yield create
    regions.close()


def reply_of(lines):
    ((_, _, payload),) = lines.take_outbox()
    return payload


def start(owner, *commands):
    lines = _engine.Lines(MB)
    job = lines.submit(owner, MESSAGE, codec.encode_commands(commands), ((0, None), None), None, 0)
    return codec.decode_results(reply_of(lines)) if job is None else job


def resume(owner, job, may_evict, may_borrow):
    lines = _engine.Lines(MB)
    return reply_of(lines) if lines.resume(owner, MESSAGE, job, (may_evict, may_borrow), None) else None


def evict(owner, job):
    while (has_room := job.evict(owner, 100)) is None:
        pass
    return has_room


def finish(owner, job, *, may_evict=True, may_borrow=True):
    return codec.decode_results(resume(owner, job, may_evict, may_borrow))


def test_slices_spare_the_key_that_grows(shard):
    owner = shard("allkeys-random")
    owner.command("SET", "text", bytes(MB))
    job = start(owner, ("INCR", "count"), ("APPEND", "text", bytes(MB // 4)))
    assert (job.position, job.limits[0]) == (1, 0)
    assert evict(owner, job)
    evicted = owner.stats()["evicted"]
    assert finish(owner, job) == [1, MB + MB // 4]
    assert owner.stats()["evicted"] == evicted
    owner.verify()


def test_slices_clear_a_run_of_pages(shard):
    owner = shard("allkeys-lru", keys=38_000)
    owner.execute(msgpack.packb([["DEL", *(n for n in range(38_000) if n % 4)]]))
    job = start(owner, ("SET", "large", bytes(2 * MB)))
    assert evict(owner, job)
    compactions = owner.stats()["compactions"]
    assert finish(owner, job) == ["OK"]
    assert (owner.stats()["compactions"], owner.stats()["evicted"]) == (compactions, 0)
    owner.verify()


def test_slices_evict_nothing_for_a_value_that_cannot_fit(shard):
    owner = shard("volatile-lru")
    owner.execute(msgpack.packb([["EXPIRE", n, 1000] for n in range(5000)]))
    job = start(owner, ("SET", "large", bytes(3 * MB)))
    assert not evict(owner, job)
    assert resume(owner, job, False, True) is None
    assert job.limits[0] > 4 * MB
    assert finish(owner, job, may_evict=False, may_borrow=False)[0].code == "OOM"
    assert (owner.stats()["evicted"], owner.stats()["errors"]) == (0, 1)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
@pytest.mark.parametrize(
    "write",
    [
        ("SET", "large", bytes(5 * MB)),
        ("SETRANGE", "large", 5 * MB, "x"),
        ("MSET", "one", bytes(3 * MB), "other", bytes(2 * MB)),
        ("RPUSH", "large", *[bytes(1000)] * 4500),
        ("HSET", "large", "field", bytes(5 * MB)),
    ],
    ids=lambda write: write[0],
)
def test_the_limit_that_a_write_asks_for_is_enough(shard, policy, write):
    owner = shard(policy, keys=0)
    job = start(owner, ("MULTI", 1), ("INCR", "count"), write, ("INCR", "count"))
    assert 4 * MB < job.limits[0] < 7 * MB
    owner.configure(memory_bytes=job.limits[policy == "noeviction"])
    assert finish(owner, job)[1::2] == [1, 2]
    assert owner.stats()["errors"] == 0


def test_only_large_writes_ask_again_during_the_pause(shard):
    owner = shard("noeviction", keys=40_000)
    assert isinstance(start(owner, ("SET", "small", bytes(1000))), _engine.Suspended)
    _engine.note_failed_borrow(owner, "all is in use", 60_000)
    assert start(owner, ("SET", "small", bytes(1000)))[0].code == "OOM"
    (error,) = finish(owner, start(owner, ("SET", "large", bytes(5 * MB))), may_borrow=False)
    assert "limit is 4.0MB, and it cannot borrow enough: all is in use" in str(error)


def test_small_writes_of_a_large_batch_keep_the_pause(shard):
    owner = shard("noeviction", keys=40_000)
    writes = [("SET", f"small{n}", bytes(1000)) for n in range(1100)]
    job = start(owner, *writes)
    assert not job.is_large
    _engine.note_failed_borrow(owner, "all is in use", 60_000)
    assert finish(owner, job, may_borrow=False)[-1].code == "OOM"
    assert start(owner, ("MULTI", len(writes)), *writes).is_large


def test_an_abandoned_batch_keeps_its_earlier_results(shard):
    owner = shard("noeviction", keys=0)
    job = start(owner, ("INCR", "count"), ("SET", "large", bytes(5 * MB)), ("INCR", "count"))
    lines = _engine.Lines(MB)
    lines.abandon(owner, MESSAGE, job, "stopping")
    first, *rest = msgpack.unpackb(reply_of(lines), ext_hook=lambda _, data: msgpack.unpackb(data)[0])
    assert (first, rest, owner.command("GET", "count")) == (1, ["UNAVAILABLE"] * 2, b"1")


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_slices_take_the_new_pages_of_a_large_value(writers, policy):
    """The write itself then only copies."""
    owner = writers(64 * MB, policy=policy).owner
    _engine.allow_suspension(owner, True)
    job = start(owner, ("SET", "large", bytes(20 * MB)))
    assert job.evict(owner, 0) is None
    assert owner.stats()["heap_committed_bytes"] <= 4 * MB
    assert evict(owner, job)
    taken_bytes = owner.stats()["heap_committed_bytes"]
    assert finish(owner, job) == ["OK"]
    assert owner.stats()["heap_committed_bytes"] == taken_bytes
    owner.verify()
