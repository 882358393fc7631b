"""`Cache` and subscribers stay connected while a cluster becomes sharded, slots move and a set leaves."""

import asyncio
import contextlib
import time
import uuid

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.cache.background import Renewal
from shmcache.cache.replica_sets.set_renewals import SetRenewals
from shmcache.cache.replica_sets.sets import tag_beside, tag_names
from shmcache.client.pubsub import Missed
from shmcache.errors import WrongSet
from shmcache.limits import NEAR_STALE_S_MAX
from shmcache.protocol.wire.membership import canonical
from shmcache.protocol.wire.slot_owners import SlotOwners
from tests.cluster.test_cache_sets import is_near
from tests.cluster.test_sharded_pubsub import hub_stats
from tests.pubsub.conftest import messages
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S
from tests.support.sharded import sharded_cluster

pytestmark = pytest.mark.slow

OPTIONS = {"initial": 1, "failover_after": "20s", "channels": True, "notify": "KAI"}


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, ((1,), (1,)), settles=False, **OPTIONS) as found:
        found.sets["s1"].primary()
        yield found


@pytest.fixture
def stack():
    with contextlib.ExitStack() as found:
        yield found


def caches_at(cluster, stack, prefix, **options):
    """By shared memory and by TCP."""
    node, options = cluster.sets["s0"].primary(), {"timeout": SETTLE_S, "when_down": "raise"} | options
    return [
        stack.enter_context(shmcache.Cache(url, prefix=prefix, **options)) for url in (node.url, node.tcp)
    ]


def subscriber_at(stack, url):
    return stack.enter_context(stack.enter_context(shmcache.connect(url, timeout=SETTLE_S)).pubsub(True))


def move(cluster, key, target):
    if target not in cluster.owners.sets:
        cluster.add_set(target)
    cluster.move(str(key_slot(key)), target)


def received(subscriber, count):
    found = messages(subscriber, count, SETTLE_S)
    return {(one["channel"], "missed" if isinstance(one, Missed) else one["data"]) for one in found}


def test_a_cache_and_subscribers_follow_a_slot(cluster, stack):
    """As the first test, it starts with one set."""
    first, second = (cluster.sets[name].primary() for name in ("s0", "s1"))
    local, remote = caches_at(cluster, stack, "{a}", near=10)
    subscribers = [subscriber_at(stack, url) for url in (first.url, first.tcp)]
    pinned, events = subscriber_at(stack, first.tcp + "?direct=true"), subscriber_at(stack, first.url)
    imports = subscriber_at(stack, second.url)
    for subscriber in (*subscribers, pinned):
        subscriber.ssubscribe("{a}news", "stays")
    local.set_many({"near": "old", "view": b"bytes"})
    local.set("tagged", 1, tags=["tag"])
    wait_until(lambda: is_near(remote, lambda: remote.get("near")), SETTLE_S, "a near hit")
    events.subscribe("__invalidate__")
    imports.psubscribe("__keyspace@0__:*")

    with local.lock("lock", 60) as lock:
        token = lock.token
        assert local.get_or_compute("loaded", lambda: move(cluster, "{a}", "s1") or "stale") == "stale"
        assert remote.get("loaded") is None
        assert not remote.lock("lock").acquire(blocking=False)
    with remote.lock("lock", 60) as lock:
        assert lock.token > token

    # Another client writes, so that only the hub can end the near copy.
    with shmcache.connect(second.url, timeout=SETTLE_S) as client:
        client.delete("{a}near")
    due = time.monotonic() + NEAR_STALE_S_MAX
    while (began := time.monotonic()) and remote.get("near") is not None:
        assert began < due, "a stale value"
    assert (bytes(local.view("view")), local.get("tagged")) == (b"bytes", 1)
    remote.delete_tag("tag")
    assert list(local.keys()) == ["view"]

    wait_until(
        lambda: (one := events.get_message(timeout=1)) and one["data"] == b"", SETTLE_S, "invalidation"
    )
    assert messages(imports, 1, SETTLE_S)[0]["channel"] != b"__keyspace@0__:{a}view"
    with pytest.raises(WrongSet):
        messages(pinned, 1, SETTLE_S)
    assert list(pinned.shard_channels) == [b"stays"]
    for subscriber in subscribers:
        assert received(subscriber, 1) == {(b"{a}news", "missed")}
    with shmcache.connect(first.tcp, timeout=SETTLE_S) as client:
        assert (client.spublish("{a}news", "moved"), client.spublish("stays", "here")) == (2, 3)
    for subscriber in subscribers:
        assert received(subscriber, 2) == {(b"{a}news", b"moved"), (b"stays", b"here")}


def test_outdated_publishers_and_an_asyncio_subscriber(cluster, stack):
    url, channel = cluster.sets["s0"].primary().tcp, cluster.key_in("s0", "shard")
    one, batch, query = (stack.enter_context(shmcache.connect(url, timeout=SETTLE_S)) for _ in range(3))

    async def follow():
        async with shmcache.aio.connect(url, timeout=SETTLE_S) as client, client.pubsub(True) as subscriber:
            await subscriber.ssubscribe(channel)
            await subscriber.subscribe("plain")
            move(cluster, channel, "s1")
            assert isinstance(await subscriber.get_message(timeout=SETTLE_S), Missed)
            assert query.pubsub_shardnumsub(channel) == [(channel.encode(), 1)]
            assert one.spublish(channel, "one") == 1
            assert batch.pipeline(False).spublish(channel, "two").publish("plain", "x").execute() == [1, 1]
            return {(await subscriber.get_message(timeout=SETTLE_S))["data"] for _ in range(3)}

    assert asyncio.run(follow()) == {b"one", b"two", b"x"}


def test_sunsubscribe_before_a_subscriber_has_followed_its_slot(cluster, stack):
    url, channel = cluster.sets["s0"].primary().tcp, cluster.key_in("s0", "ending")
    client = stack.enter_context(shmcache.connect(url, timeout=SETTLE_S))
    subscriber = subscriber_at(stack, url)
    subscriber.ssubscribe(channel)
    assert client.spublish(channel, "before") == 1
    move(cluster, channel, "s1")
    subscriber.sunsubscribe(channel)
    assert messages(subscriber, 1, SETTLE_S)[0]["data"] == b"before"
    assert all(isinstance(one, Missed) for one in iter(subscriber.get_message, None))
    assert (client.spublish(channel, "after"), subscriber.subscribed) == (0, False)


def test_permits_stay_with_their_holders(cluster, stack):
    local, remote = caches_at(cluster, stack, "{c}")
    with local.semaphore("permit", 2), remote.semaphore("permit", 2, ttl=60):
        for target in ("s1", "s0"):
            move(cluster, "{c}", target)
            # The wait outlasts the time in which only holders get permits.
            assert not remote.semaphore("permit", 2).acquire(timeout=3)
    with remote.semaphore("permit", 2, timeout=SETTLE_S):
        pass


def test_a_load_is_void_after_its_slot_has_moved_away_and_back(cluster, stack):
    local, remote = caches_at(cluster, stack, "{b}")

    def load():
        move(cluster, "{b}", "s1")
        remote.delete("key")
        move(cluster, "{b}", "s0")
        return "stale"

    assert (local.get_or_compute("key", load), local.get("key")) == ("stale", None)


@pytest.mark.timeout(300)
def test_growing_and_draining(etcd, stack, monkeypatch):
    monkeypatch.setattr("shmcache.cache.scans.CACHE_SCAN_KEYS", 20)
    cluster = stack.enter_context(sharded_cluster(etcd, ((2,), (1,)), settles=False, **OPTIONS))
    first, second = (cluster.sets[name].primary() for name in ("s0", "s1"))
    local, remote = caches_at(cluster, stack, "p:")
    others, values = caches_at(cluster, stack, "m:"), {f"k{number}": 0 for number in range(300)}
    memoized, clearing = (cache.memoize(key="{key}")(lambda key: uuid.uuid4().hex) for cache in others)
    local.set_many(values)
    others[1].get("connects")
    subscribers = [subscriber_at(stack, url) for url in (first.url, first.tcp)]
    for subscriber in subscribers:
        subscriber.subscribe("plain")
    cluster.add_set("s1")
    added = subscriber_at(stack, second.url)
    added.subscribe("plain")
    wait_until(lambda: hub_stats(first).get("sets", {}).get("s1", {}).get("up"), SETTLE_S, "a link")
    remote.client.publish("plain", "grown")
    assert [received(one, 1) for one in (*subscribers, added)] == [{(b"plain", b"grown")}] * 3
    # A TCP subscriber learns of other sets only while it reads.
    wait_until(lambda: subscribers[1].get_message() or subscribers[1]._client._sets, SETTLE_S, "the sets")

    cluster.move("0-8191", "s1")
    results = [memoized(f"k{number}") for number in range(20)]
    clearing.cache_clear()
    assert {memoized(f"k{number}") for number in range(20)}.isdisjoint(results)
    for cache, slots, target in ((remote, "4096-8191", "s0"), (local, "4096-16383", "s1")):
        keys = cache.keys()
        seen = {next(keys) for _ in range(100)}
        cluster.move(slots, target)
        assert seen | set(keys) == set(values)

    assert len(others[1]) == 20
    cluster.change(lambda registry: {"slots": canonical(registry.owners.without("s0").to_json())})
    wait_until(lambda: not hub_stats(second)["sets"], SETTLE_S, "the end of the link")
    assert isinstance(wait_until(subscribers[0].get_message, SETTLE_S, "a message without waiting"), Missed)
    assert local.client.publish("plain", "drained") == 2
    assert [received(one, 1) for one in (subscribers[0], added)] == [{(b"plain", b"drained")}] * 2
    cluster.sets["s0"].kill_host(first)
    wait_until(lambda: isinstance(subscribers[1].get_message(timeout=1), Missed), SETTLE_S, "another hub")
    assert remote.client.publish("plain", "off") == 3
    assert [received(one, 1) for one in (*subscribers, added)] == [{(b"plain", b"off")}] * 3
    clearing.cache_clear()
    assert len(others[1]) == 0
    assert remote.get_many(values) == values
    remote.clear()
    assert remote.get_many(values) == {}


def test_the_names_of_a_function_tag_are_fixed():
    owners, names = SlotOwners.initial(["a", "b", "c"]), set(tag_names(b"tag:f"))
    chosen = {tag_beside(owners, b"%d" % number, b"tag:f") for number in range(50)}
    assert chosen < names
    assert sorted(owners.by_slot[key_slot(name)] for name in chosen) == ["a", "b", "c"]


def test_a_renewal_changes_its_thread_with_its_slot():
    sent, owners = [], SlotOwners.initial(["a"]).moved(0, "b")
    renewals = SetRenewals(lambda commands: sent.append(commands) or commands)
    renewals.follow(owners)
    renewals.add(renewal := Renewal([("GET", b"stays"), ("GET", b"moves")], 3600))
    renewals.follow(owners.moved(1 << key_slot("moves"), "b"))
    wait_until(lambda: len(sent) == 2, SETTLE_S, "both renewals")
    renewals.remove(renewal)
    assert sorted(sent) == [[("GET", b"moves")], [("GET", b"stays")]]
