"""Records that exceed the memory limit leave each collection complete or absent."""

import pytest

from shmcache import _engine
from tests.engine.regions import execute, settle, walk
from tests.support.large_collections import LENGTH, TYPES, additions

MB = 1 << 20
LIMIT_BYTES = 4 * MB
KEYS, ELEMENTS, ELEMENT_BYTES = 150, 100, 1_000
"""15 MB, which is also more than the limit with its reserve."""
HOUR_S = 3600


def kind_of(number):
    return TYPES[number % len(TYPES)]


def fill(source, has_ttl=lambda number: False):
    """Each collection is written twice, the second time by a transaction that rewrites its root."""
    for number in range(KEYS):
        execute(source.owner, additions(kind_of(number), f"c{number}", range(ELEMENTS - 1), ELEMENT_BYTES))
        source.command("EXPIRE", f"c{number}", HOUR_S)
    for number in range(KEYS):
        commands = additions(kind_of(number), f"c{number}", [ELEMENTS], ELEMENT_BYTES)
        commands.append(["EXPIRE", f"c{number}", HOUR_S] if has_ttl(number) else ["PERSIST", f"c{number}"])
        execute(source.owner, commands, _engine.FLAG_TRANSACTION)


def snapshot_of(source):
    return list(walk(source.regions.reader(), 64 << 10))


def records_of(source, form):
    return snapshot_of(source) if form == "snapshot" else [source.news()]


def load(owner, pieces):
    owner.begin_load()
    for _ in range(2):
        for records in pieces:
            owner.apply(records)
        if owner.end_load():
            return settle(owner)
    raise AssertionError("a load has at most two passes")


def present(writer):
    """The numbers of the collections that exist. All of them must be complete."""
    lengths = {number: writer.command(LENGTH[kind_of(number)], f"c{number}") for number in range(KEYS)}
    found = {number for number in lengths if writer.command("EXISTS", f"c{number}")}
    assert {lengths[number] for number in found} == {ELEMENTS}
    writer.owner.verify()
    return found


@pytest.fixture
def source(writers):
    return writers(64 * MB, 64 * MB)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("form", ["snapshot", "log"])
@pytest.mark.parametrize("policy", ["allkeys-density", "allkeys-lru", "allkeys-random"])
def test_a_load_keeps_the_collections_that_fit(writers, source, form, policy):
    fill(source)
    target = writers(LIMIT_BYTES, policy=policy)
    load(target.owner, records_of(source, form))
    assert len(present(target)) * ELEMENTS * ELEMENT_BYTES > LIMIT_BYTES // 2
    assert target.owner.stats()["used_bytes"] <= LIMIT_BYTES
    # Cluster nodes compare their stamps to find the newest data.
    assert target.owner.last_stamp <= source.owner.last_stamp


@pytest.mark.parametrize("form", ["snapshot", "log"])
def test_a_volatile_policy_keeps_every_collection_without_a_ttl(writers, source, form):
    fill(source, has_ttl=lambda number: number % 7)
    target = writers(LIMIT_BYTES, policy="volatile-lru")
    load(target.owner, records_of(source, form))
    assert present(target) >= set(range(0, KEYS, 7))


@pytest.mark.slow_after_first
@pytest.mark.parametrize("form", ["snapshot", "log"])
@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_a_load_fails_if_the_policy_may_not_evict_enough(writers, source, form, policy):
    fill(source)
    with pytest.raises(_engine.EngineError, match="OutOfMemory"):
        load(writers(LIMIT_BYTES, policy=policy).owner, records_of(source, form))


def test_a_collection_above_the_limit_costs_no_other_key(writers, source):
    execute(source.owner, [["SET", f"s{number}", bytes(100)] for number in range(5_000)])
    execute(source.owner, additions("hash", "huge", range(15_000), ELEMENT_BYTES))
    target = writers(LIMIT_BYTES, policy="allkeys-lru")
    load(target.owner, snapshot_of(source))
    assert (target.command("DBSIZE"), target.command("EXISTS", "huge")) == (5_000, 0)


def test_a_load_that_can_borrow_keeps_a_collection_that_is_written_whole(writers, source):
    execute(source.owner, additions("set", "first", range(15_000), ELEMENT_BYTES))
    source.news()
    source.command("SUNIONSTORE", "union", "first")
    records, target = source.news(), writers(32 * MB, policy="allkeys-lru")
    target.owner.set_limit(LIMIT_BYTES)
    target.owner.begin_load(32 * MB)
    with pytest.raises(_engine.EngineError, match="OutOfMemory"):
        target.owner.apply(records)
    target.owner.set_limit(32 * MB)
    target.owner.apply(records)
    assert target.owner.end_load()
    assert target.command("SCARD", "union") == 15_000


@pytest.mark.slow_after_first
@pytest.mark.parametrize("form", ["snapshot", "log"])
def test_peers_agree_on_whole_collections_when_one_evicts(writers, form):
    source = writers(64 * MB, 64 * MB, node=1)
    fill(source)
    target = writers(LIMIT_BYTES, 64 * MB, policy="allkeys-lru", node=2)
    for records in records_of(source, form):
        target.owner.apply(records)
    settle(target.owner)
    source.owner.apply(target.news())
    settle(source.owner)
    assert present(target) == present(source)


def test_a_promotion_frees_subkeys_whose_root_never_came(writers, source):
    fill(source)
    replica = writers(LIMIT_BYTES, policy="allkeys-lru", replica=True)
    for records in snapshot_of(source)[:100]:
        replica.owner.apply(records)
    replica.owner.configure(replica=False)
    replica.owner.tick()
    settle(replica.owner)
    execute(replica.owner, [["DEL", f"c{number}"] for number in range(KEYS)])
    settle(replica.owner)
    assert replica.owner.stats()["parts"] == 0
