"""Hashes, sets and sorted sets that are compact by their total size, and the conditions for that."""

import contextlib

import pytest

import shmcache
from shmcache import _engine
from shmcache.config.collection_options import CollectionsConfig
from tests.engine.regions import execute, settle

LONG = "x" * 300
NAMES = [f"{number}{LONG}" for number in range(5)]
CREATE = {
    "hash": ["HSET", "k", *(word for pair in enumerate(NAMES) for word in pair)],
    "set": ["SADD", "k", *NAMES],
    "zset": ["ZADD", "k", *(word for pair in enumerate(NAMES) for word in pair)],
    "integers": ["SADD", "k", *range(100_000, 100_300)],
}
ADD = {"hash": "HSET k {} 1", "set": "SADD k {}", "zset": "ZADD k 1 {}", "integers": "SADD k {}"}
REMOVE = {"hash": "HDEL k 0", "set": "SPOP k", "zset": "ZPOPMIN k", "integers": "SREM k 100000"}
each_shape = pytest.mark.parametrize("shape", CREATE)


@pytest.fixture
def shards(writers):
    """Makes shards with a server's default options."""
    return lambda **options: writers(**CollectionsConfig().model_dump() | options)


def is_compact(shard):
    settle(shard.owner)
    return shard.owner.stats()["parts"] == 0


def read(ask, key):
    """The contents in an order that does not depend on the form."""
    match ask("TYPE", key):
        case "hash" | b"hash":
            return {field: ask("HGET", key, field) for field in ask("HKEYS", key)}
        case "set" | b"set":
            return set(ask("SMEMBERS", key))
    return ask("ZRANGE", key, 0, -1, "WITHSCORES")


def add(shard, shape, name):
    assert shard.command(*ADD[shape].format(name).split()) == 1


@contextlib.contextmanager
def tailed(shard, name, lag_bytes_max=0):
    with contextlib.closing(_engine.LogTailer(shard.regions.log, name, None)) as tailer:
        tailer.pace(lag_bytes_max)
        yield


@each_shape
def test_it_is_compact_however_it_is_made(shards, shape):
    shard, large, loaded = shards(), shards(node=1), shards()
    for each in (shard, large):
        each.command(*CREATE[shape])
        add(each, shape, 77)
    assert not is_compact(large)
    assert shard.command("OBJECT", "ENCODING", "k") == large.command("OBJECT", "ENCODING", "k")
    shard.command("RESTORE", "restored", 0, large.command("DUMP", "k"))
    store = {"hash": "COPY k stored", "zset": "ZRANGESTORE stored k 0 -1"}.get(
        shape, "SINTERSTORE stored k k"
    )
    shard.command(*store.split())
    loaded.owner.apply(shard.news())
    assert is_compact(shard) and is_compact(loaded)
    for key in ("k", "restored", "stored"):
        assert read(loaded.command, key) == read(large.command, "k")


@pytest.mark.parametrize("is_at_once", [True, False])
@pytest.mark.parametrize(
    ("command", "first", "fitting", "too_much"),
    [
        ("HSET", ["a", "b"], ["f", "x" * 2040], ["f", "x" * 2041]),
        ("SADD", ["a"], ["x" * 2044], ["x" * 2045]),
        ("ZADD", [1, "a"], [1, "x" * 2028], [1, "x" * 2029]),
        ("HSET", ["f", "x" * 2040], ["a", "b"], ["a", "bb"]),
        ("SADD", ["x" * 2044], ["a"], ["aa"]),
        ("ZADD", [1, "x" * 2028], [1, "a"], [1, "aa"]),
        ("SADD", range(511), [-1], [-1, -2]),
        ("SADD", range(200), [-1], ["01"]),
        ("SADD", ["a"], range(127), range(128)),
        ("SADD", range(10**14, 10**14 + 255), [10**15 - 1], [10**15]),
        ("RPUSH", ["a"], ["x" * 64], ["x" * 65]),
    ],
)
def test_the_limits_are_exact(shards, is_at_once, command, first, fitting, too_much):
    shard = shards()
    for key, more in (("fits", fitting), ("exceeds", too_much)):
        for words in [[*first, *more]] if is_at_once else [first, more]:
            shard.command(command, key, *words)
        assert is_compact(shard) == (key == "fits")


@each_shape
@pytest.mark.parametrize("option", ["entries", "bytes"])
def test_other_options_are_the_only_limits_of_their_type(shards, shape, option):
    for kind in ("hash", "set", "zset"):
        shard = shards(**{f"{kind}_compact_{option}": 100})
        shard.command(*CREATE[shape])
        assert is_compact(shard) == (kind != shape.replace("integers", "set"))


def test_commands_with_many_members_of_a_set_of_integers(shards):
    ask, one, other = shards().command, range(0, 600, 2), range(0, 1200, 3)
    assert [ask("SADD", "a", 0), ask("SADD", "a", *one, *one), ask("SADD", "b", *other)] == [1, 299, 400]
    assert ask("SMISMEMBER", "a", *other) == [number in one for number in other]
    assert set(map(int, ask("SINTER", "a", "b"))) == {*one} & {*other}
    assert set(map(int, ask("SDIFF", "a", "b"))) == {*one} - {*other}
    assert ask("SREM", "a", *other, *other) == 100
    assert len(popped := ask("SPOP", "a", 50)) == 50
    assert sorted(map(int, [*popped, *ask("SMEMBERS", "a")])) == sorted({*one} - {*other})


@each_shape
@pytest.mark.parametrize("update", ["add", "remove", "renew"])
def test_it_stays_compact_with_replicas(shards, shape, update):
    shard, copy = shards(), shards(replica=True)
    command = {"add": ADD[shape].format(77), "remove": REMOVE[shape], "renew": "EXPIRE k 9000"}[update]
    with tailed(shard, "relay"):
        execute(shard.owner, [CREATE[shape], ["EXPIRE", "k", 5000]])
        execute(shard.owner, [command.split(), ["EXISTS", "k"]], _engine.FLAG_TRANSACTION)
    assert is_compact(shard)
    copy.owner.apply(shard.news())
    assert read(copy.command, "k") == read(shard.command, "k") and copy.command("TTL", "k") > 0


def test_a_set_of_integers_is_listed_in_ascending_order(shards):
    ask = shards().command
    ask("SADD", "s", 30, 4, 100, -7)
    assert ask("SMEMBERS", "s") == ask("SSCAN", "s", 0)[1] == [b"-7", b"4", b"30", b"100"]
    assert ask("SINTER", "s", "s") == ask("SUNION", "s", "none") == ask("SDIFF", "s") == ask("SMEMBERS", "s")
    assert ask("SORT", "s", "BY", "nosort", "LIMIT", 1, 2) == [b"4", b"30"]


def test_removals_take_no_memory_from_a_full_cache(shards):
    with tailed(shard := shards(memory_bytes=2 << 20), "relay"):
        execute(shard.owner, [["SADD", key, *CREATE["integers"][2:]] for key in range(300)])
        assert execute(shard.owner, [["SREM", key, 100_000] for key in range(300)]) == [1] * 300
    used, limit, _ = shard.owner.memory
    assert used <= limit


def become_peer(shard, node):
    shard.owner.configure(node=node)
    shard.owner.enlarge_for_peers()


def exchange(one, other):
    for source, target in [(one, other), (other, one)] * 2:
        target.owner.apply(source.news())
        settle(target.owner)


@each_shape
def test_copies_that_become_peers_keep_concurrent_writes(shards, shape):
    one, other, expected = shards(), shards(), shards()
    execute(one.owner, [CREATE[shape], ["EXPIRE", "k", 5000]])
    records = one.news()
    expected.owner.apply(records)
    other.owner.apply(records)
    for node, peer in enumerate((one, other), 77):
        become_peer(peer, node)
        add(peer, shape, node)
        add(expected, shape, node)
    exchange(one, other)
    assert read(one.command, "k") == read(other.command, "k") == read(expected.command, "k")
    assert one.command("TTL", "k") > 0


def test_an_old_copy_that_becomes_a_peer_overrules_no_later_write(shards):
    one, late = shards(), shards()
    one.command(*CREATE["hash"])
    late.owner.apply(one.news())
    become_peer(one, 1)
    one.command("HSET", "k", 0, "new")
    become_peer(late, 2)
    exchange(one, late)
    assert one.command("HGET", "k", 0) == late.command("HGET", "k", 0) == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_a_new_peer_without_room_has_only_complete_collections(shards, policy):
    shard, keys = shards(policy=policy), range(600 if policy == "noeviction" else 200)
    shard.owner.configure(memory_bytes=2 << 20)
    execute(shard.owner, [["SADD", key, *range(300)] for key in keys])
    if policy == "noeviction":
        with pytest.raises(_engine.NoRoom):
            become_peer(shard, 1)
        shard.reattach()
        shard.owner.configure(memory_bytes=16 << 20)
    become_peer(shard, 1)
    settle(shard.owner)
    sizes = [shard.command("SCARD", key) for key in keys]
    assert set(sizes) == ({300} if policy == "noeviction" else {0, 300})
    assert shard.owner.stats()["parts"] == sizes.count(300)
    shard.owner.verify()


def test_a_cache_inside_the_process_has_the_same_rules():
    with shmcache.connect("memory://") as client:
        client.hset("profile", mapping={**dict.fromkeys(range(9), 1), "long": LONG})
        assert client.execute_command("MEMORY", "USAGE", "profile") < 500
        client.delete("profile")
