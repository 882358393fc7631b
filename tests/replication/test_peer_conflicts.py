"""Conflicting writes to one collection on active-active peers: the peers agree, and on the right result."""

import itertools
import os
import time

import pytest

from shmcache import _engine
from tests.support import peer_sites
from tests.support.instance import wait_until
from tests.support.peer_commands import read
from tests.support.peer_sites import Site, connect, heal

KEY, OTHER = "{t}key", "{t}other"
ANY_TYPE = [
    "DEL K",
    "SET K v",
    "PEXPIREAT K 1",
    "PEXPIREAT K 9999999999999",
    "RENAME K O",
    "RENAME O K",
    "COPY O K REPLACE",
    "FLUSHALL",
]
TYPES = {
    "hash": [
        "HSET K a 1 b 2 c 3",
        *("HSET K d 4", "HSET K a 9", "HDEL K a", "HDEL K b c", "HDEL K a b c", "HINCRBY K a 1"),
        *("HPEXPIREAT K 9999999999999 FIELDS 1 a", "HPEXPIREAT K 1 FIELDS 2 b c"),
    ],
    "set": [
        "SADD K a b c",
        *("SADD K d", "SREM K a", "SREM K b c", "SPOP K 2", "SMOVE K O a", "SUNIONSTORE K K O"),
    ],
    "zset": [
        "ZADD K 1 a 2 b 3 c",
        *("ZADD K 4 d", "ZINCRBY K 5 a", "ZREM K a", "ZPOPMAX K 2", "ZREMRANGEBYRANK K 0 -1"),
        "ZUNIONSTORE K 2 K O",
    ],
    "list": [
        "RPUSH K a b c",
        *("RPUSH K d", "LPUSH K d", "LPOP K", "RPOP K 2", "LSET K 1 d", "LINSERT K AFTER a d"),
        *("LTRIM K 1 1", "LREM K 0 b", "LMOVE K K LEFT RIGHT"),
    ],
    "stream": [
        "XADD K 1 a 1; XADD K 2 b 2; XGROUP CREATE K one 0; XREADGROUP GROUP one me COUNT 1 STREAMS K >",
        *("XADD K * d 4", "XDEL K 1", "XTRIM K MAXLEN 0", "XSETID K 9", "XGROUP CREATE K two 0"),
        *("XGROUP DESTROY K one", "XREADGROUP GROUP one you STREAMS K >", "XACK K one 1"),
        "XCLAIM K one you 0 1",
    ],
}
"""How a collection is created, then the commands that change it."""
ON_EMPTY_ROOTS = [
    *("DUMP K", "COPY K O", "SORT K ALPHA", "MEMORY USAGE K", "OBJECT ENCODING K"),
    *("HRANDFIELD K", "HRANDFIELD K -2", "HRANDFIELD K 2", "HSCAN K 0", "HGETALL K", "HGETDEL K FIELDS 1 a"),
    *("SPOP K", "SRANDMEMBER K", "SRANDMEMBER K -2", "SRANDMEMBER K 2", "SINTER K K", "SSCAN K 0"),
    *("ZRANDMEMBER K", "ZRANDMEMBER K -2", "ZRANDMEMBER K 2", "ZPOPMIN K", "ZMPOP 1 K MIN", "BZPOPMIN K 1"),
    *("ZRANGE K 0 -1", "ZRANGE K - + BYLEX", "ZSCAN K 0", "ZINTER 2 K K", "ZRANGESTORE O K 0 -1"),
    *("RPOP K", "LMPOP 1 K LEFT", "BLPOP K 1", "RPOPLPUSH K O", "LINDEX K 0", "LPOS K a", "LRANGE K 0 -1"),
    *("XINFO STREAM K", "XINFO STREAM K FULL", "XRANGE K - +", "XREAD STREAMS K +", "XLEN K"),
]


def run(site, text, key=KEY):
    for command in text.split(";"):
        site(*({"K": key, "O": OTHER}.get(word, word) for word in command.split()))


@pytest.fixture
def peers():
    """Two peers on which every collection is large."""
    with Site(1, compact=0) as a, Site(2, compact=0) as b:
        connect(a, b)
        yield a, b


@pytest.mark.slow_after_first
@pytest.mark.parametrize("compact", [3, 0], ids=["small", "large"])
@pytest.mark.parametrize("kind", TYPES)
def test_peers_and_a_replica_agree_after_every_pair_of_commands(kind, compact):
    """A small collection becomes large with one more element."""
    create, *changes = TYPES[kind]
    diverged = []
    with Site(1, 1, compact) as a, Site(2, 2, compact) as b, Site(0) as replica:
        connect(a, b)
        replica.follow(a)
        for first, second in itertools.product(changes + ANY_TYPE, repeat=2):
            a("FLUSHALL")
            run(a, create)
            run(a, create, OTHER)
            heal(a, b, replica)
            run(a, first)
            a.settle()
            replica.links[0].drain()
            replica.settle()
            run(b, second)
            heal(a, b, replica)
            try:
                seen = [(read(site, KEY), read(site, OTHER)) for site in (a, b, replica)]
                assert seen[0] == seen[1] == seen[2]
            except AssertionError:
                diverged.append((first, second))
    assert not diverged, f"{len(diverged)} of {len(changes + ANY_TYPE) ** 2} pairs"


@pytest.mark.parametrize("removal", ["DEL K", "SET K v", "PEXPIREAT K 1", "RENAME K O", "FLUSHALL"])
@pytest.mark.parametrize("is_freed", [True, False])
def test_only_fields_written_after_a_removal_survive_it(peers, removal, is_freed):
    a, b = peers
    run(a, "HSET K a 1 b 2")
    heal(a, b)
    run(b, "HSET K before 3")
    run(a, removal)
    if is_freed:
        a.settle()
    run(b, "HSET K after 4")
    a.links[0].drain()
    b.links[0].drain()
    for site in peers:
        assert (site("HGETALL", KEY), site("HGET", KEY, "a")) == ([b"after", b"4"], None)


def test_a_renamed_collection_shares_nothing_with_its_old_key(peers):
    a, b = peers
    run(a, "SADD K a")
    heal(a, b)
    run(a, "RENAME K O")
    run(b, "SADD K b")
    heal(a, b)
    run(a, "SADD O c")
    heal(a, b)
    for site in peers:
        assert (site("SMEMBERS", KEY), sorted(site("SMEMBERS", OTHER))) == ([b"b"], [b"a", b"c"])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_deleted_collection_frees_its_subkeys_on_all_peers(peers, restarts):
    a, b = peers
    a("SADD", KEY, *range(500))
    heal(a, b)
    b("SADD", KEY, "concurrent")
    a("DEL", KEY)
    if restarts:
        a.restart_worker()
    heal(a, b)
    assert [site.total("parts") for site in peers] == [0, 0]


@pytest.mark.slow_after_first
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("point", ["LogPublished", "WordSwung", "Applied"])
def test_peers_agree_after_a_worker_is_killed_in_a_conflict(peers, point):
    """It deletes a hash, gets its root back without fields, hides it, and applies a new field."""
    a, b = peers
    for passages in itertools.count():
        run(a, "FLUSHALL; HSET K a 1 b 2")
        heal(a, b)
        if not (pid := os.fork()):
            try:
                _engine.arm_fail_point(point, passages)
                run(a, "DEL K")
                for command in ("HDEL K a", "HSET K c 3"):
                    run(b, command)
                    a.links[0].drain()
                    a.settle()
            finally:
                os._exit(0)
        was_killed = os.waitpid(pid, 0)[1] != 0
        a.restart_worker()
        b.restart_worker()
        heal(a, b)
        a.owners[0].verify()
        assert read(a, KEY) == read(b, KEY), passages
        if not was_killed:
            break
    assert passages > 4


@pytest.mark.parametrize("restarts", [False, True])
def test_a_full_sync_keeps_collections_whose_root_arrives_before_their_subkeys(restarts):
    """Also where a third peer gets them second-hand, and where reads and restarts fall in between."""
    keys = [f"key:{number}" for number in range(40)]
    with Site(1, compact=0) as a, Site(2, compact=0) as b, Site(3, compact=0) as c:
        connect(b, c)
        connect(a, b)
        for key in keys:
            a("HSET", key, "field", key)
        sync = b.links[-1]
        sync.overrun()
        while sync.step():
            for key in keys:
                b("HGET", key, "field")
            if restarts:
                b.restart_worker()
            b.settle()
            c.links[0].overrun()
            for link in (*a.links, *c.links):
                link.drain()
        heal(a, b, c)
        for site in (a, b, c):
            assert [site("HGET", key, "field") for key in keys] == [key.encode() for key in keys]


def test_a_read_on_a_replica_does_not_delete_a_root_that_waits_for_its_subkeys():
    keys = [f"key:{number}" for number in range(40)]
    with Site(1, compact=0) as primary, Site(0) as replica:
        sync = replica.follow(primary)
        for key in keys:
            primary("ZADD", key, 1, "member")
        sync.overrun()
        while sync.step():
            for key in keys:
                replica("ZRANK", key, "member")
        assert [replica("ZRANK", key, "member") for key in keys] == [0] * len(keys)


def test_a_deleted_subkey_is_gone_although_its_tombstone_stays(peers):
    a, _ = peers
    run(a, "ZADD K 1 a 2 b 3 c; ZREM K a; ZADD O 1 a")
    assert a("ZINTER", 2, OTHER, KEY) == []
    run(a, "DEL K; XADD K 1 a 1; XGROUP CREATE K one 0; XREADGROUP GROUP one me STREAMS K >; XACK K one 1")
    assert a("XCLAIM", KEY, "one", "you", 0, 1) == []
    run(a, "XGROUP DESTROY K one")
    assert a("XGROUP", "CREATE", KEY, "one", 0) == "OK"


def test_a_full_peer_evicts_large_collections_and_frees_their_subkeys():
    with Site(1, compact=0, policy="allkeys-lru") as a, Site(2, policy="allkeys-lru") as b:
        connect(a, b)
        for number in range(300):
            assert a("RPUSH", f"list:{number}", *[bytes(4000)] * 10) == 10
            b.links[0].drain()
            a.links[0].drain()
        heal(a, b)
        assert a.total("evicted") > 50
        for site in (a, b):
            site.owners[0].verify()
            assert site.total("parts") == site("DBSIZE") > 100


def test_the_expiry_of_the_last_known_field_keeps_a_concurrent_field(peers):
    a, b = peers
    run(a, "HSET K a 1")
    heal(a, b)
    run(b, "HSET K b 2")
    run(a, "HPEXPIRE K 1 FIELDS 1 a")
    wait_until(lambda: a.settle() or not a("EXISTS", KEY))
    heal(a, b)
    assert [site("HGETALL", KEY) for site in peers] == [[b"b", b"2"]] * 2


@pytest.mark.parametrize("kind", TYPES)
def test_every_command_works_on_a_root_without_subkeys(peers, kind):
    """Such a root is visible until the next tick hides it."""
    a, b = peers
    create, *changes = TYPES[kind]
    for command in changes + ANY_TYPE + ON_EMPTY_ROOTS:
        run(b, f"FLUSHALL; {create}")
        heal(a, b)
        run(a, "DEL K")
        run(b, "PEXPIRE K 100000")
        a.links[0].drain()
        assert a("EXISTS", KEY) == 1
        run(a, command)
        heal(a, b)
        assert read(a, KEY) == read(b, KEY), command


def test_a_sync_deletes_the_members_of_a_huge_set_in_slices():
    with Site(1) as site:
        for key, count in (("huge", 20_000), ("other", 300)):
            site("SADD", key, *range(count))
        owner, slots, seen = site.owners[0], site.bitmaps[0], [[1, 0, 1 << 46]]
        assert owner.mark_seen(0, slots, seen, 10**7) == 0
        site("SADD", "huge", "new")
        cursor, counts = 0, []
        while cursor or not counts:
            cursor, deleted = owner.sweep_seen(cursor, slots, seen, 10**7)
            counts.append(deleted)
        assert max(counts) < 1000
        assert (site("SMEMBERS", "huge"), site("EXISTS", "other")) == ([b"new"], 0)
        owner.verify()


def test_a_deletion_of_a_huge_set_keeps_a_concurrent_member(peers):
    a, b = peers
    a("SADD", KEY, *range(3000))
    heal(a, b)
    a("DEL", KEY)
    time.sleep(0.002)
    b("SADD", KEY, "new")
    heal(a, b)
    assert [site("SMEMBERS", KEY) for site in peers] == [[b"new"]] * 2


def test_a_peer_whose_data_have_grown_evicts_their_excess_gradually(monkeypatch):
    """As after an upgrade, B's copy of A's data exceeds B's limit."""
    members = [word for number in range(200) for word in (number, b"%040d" % number)]
    monkeypatch.setattr(peer_sites, "MEMORY_BYTES", 64 << 20)
    with Site(1) as a:
        monkeypatch.setattr(peer_sites, "MEMORY_BYTES", 16 << 20)
        with Site(2, policy="allkeys-lru") as b:
            for number in range(700):
                a("ZADD", f"board:{number}", *members)
            b.follow(a).overrun()
            heal(a, b)
            assert b("DBSIZE") == 700 and b.owners[0].memory[0] > 18 << 20
            for number in range(200):
                evicted = b.total("evicted")
                a("ZADD", f"new:{number}", *members)
                heal(a, b)
                assert b.total("evicted") - evicted < 10
            assert b.owners[0].memory[0] <= 16 << 20
