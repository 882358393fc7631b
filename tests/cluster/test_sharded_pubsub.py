"""Pub/sub in a cluster of several replica sets."""

import asyncio
import contextlib
import time
from itertools import chain
from types import SimpleNamespace

import pytest
import redis

import shmcache
from shmcache.errors import ProtocolError, ResponseError, WrongSet
from shmcache.limits import CHANNEL_BACKLOG_S
from shmcache.protocol.connections import curve
from shmcache.protocol.wire import control
from shmcache.server.hub.sets import Chunk, SetLink
from tests.pubsub.conftest import messages
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.sharded import sharded_cluster


def hub_call(node, name, **arguments):
    return control.call(node.snapshot().hub_endpoints[0], name, arguments, SETTLE_S)


def hub_stats(node):
    return hub_call(node, "stats")["hub"]


def wait_linked(cluster):
    def is_linked():
        primaries = {name: one.primary() for name, one in cluster.sets.items()}
        for name, one in cluster.sets.items():
            for node in one.running():
                stats = hub_stats(node)
                links = stats["sets"] if node is primaries[name] else {name: stats["upstream"]}
                if not all(
                    link["up"] and link["endpoints"] == [primaries[to].tcp] for to, link in links.items()
                ):
                    return False
        return True

    wait_until(is_linked, SETTLE_S, "all hubs are linked")


@contextlib.contextmanager
def subscribed(nodes, *channels):
    """A client and a subscriber at each node's own hub."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(shmcache.connect(node.url, timeout=SETTLE_S)) for node in nodes]
        subscribers = [stack.enter_context(client.pubsub(True)) for client in clients]
        for subscriber in subscribers:
            subscriber.subscribe(*channels)
        yield clients, subscribers


def primary_and_replica(cluster):
    primary = cluster.sets["s1"].primary()
    return primary, next(node for node in cluster.sets["s1"].running() if node is not primary)


def data(subscriber, count):
    return [message["data"] for message in messages(subscriber, count, SETTLE_S)]


def assert_all_reach_all(nodes, channel):
    """Once, and in each publisher's order. A duplicate would come before its publisher's last message."""
    sent = [[b"%d:%d" % (at, number) for number in range(200)] for at in range(len(nodes))]
    with subscribed(nodes, channel) as (clients, subscribers):
        for client, own in zip(clients, sent, strict=True):
            client.publish(channel, own[0])
            client.publish_many((channel, message) for message in own[1:])
        for subscriber in subscribers:
            assert sorted(data(subscriber, 200 * len(nodes)), key=lambda one: one[:1]) == list(chain(*sent))


@pytest.fixture(scope="module")
def cluster(etcd):
    options = {"channels": True, "notify": "KA", "resp": "127.0.0.1:0", "failover_after": "20s"}
    # A replica would take 13 s to become the standby.
    with sharded_cluster(etcd, ((1,), (1, 1)), settles=False, resp_cluster=True, **options) as found:
        wait_linked(found)
        yield found


@pytest.mark.slow
def test_messages_reach_every_node(cluster):
    assert_all_reach_all(cluster.running(), "everywhere")


def test_a_large_message_reaches_every_node(cluster):
    large = bytes(range(256)) * 20_000
    with subscribed([cluster.sets["s0"].primary(), *primary_and_replica(cluster)], "large") as found:
        clients, subscribers = found
        for client in clients[::2]:
            client.publish("large", large)
            assert all(data(subscriber, 1) == [large] for subscriber in subscribers)


def test_a_script_reaches_other_sets_and_the_count_is_local(cluster):
    with subscribed([cluster.sets["s0"].primary(), *primary_and_replica(cluster)], "script") as found:
        (client, *_), subscribers = found
        subscribers[2].psubscribe("scr*")
        assert client.eval("return redis.call('PUBLISH', 'script', 'x')", 1, cluster.key_in("s0")) == 1
        assert [data(one, count) for one, count in zip(subscribers, (1, 1, 2), strict=True)] == [
            [b"x"], [b"x"], [b"x", b"x"],
        ]  # fmt: skip


def test_numsub_adds_up_to_the_subscribers_of_all_nodes(cluster):
    nodes = cluster.running()
    with subscribed(nodes + nodes[1:], "counted") as (clients, _):
        assert [client.pubsub_numsub("counted")[0][1] for client in clients[:3]] == [1, 2, 2]
        assert [client.publish("counted", "x") for client in clients[:3]] == [1, 2, 2]


def test_keyspace_notifications_stay_in_their_set(cluster):
    keys = [cluster.key_in(name, "told") for name in ("s0", "s1", "s1")]
    with subscribed([cluster.sets["s0"].primary(), *primary_and_replica(cluster)], "end") as found:
        clients, subscribers = found
        for subscriber in subscribers:
            subscriber.psubscribe("__keyspace@0__:told*")
        for client, key in zip(clients[:2], keys, strict=False):
            client.set(key, 1)
        for subscriber, key in zip(subscribers, keys, strict=True):
            assert messages(subscriber, 1, SETTLE_S)[0]["channel"] == f"__keyspace@0__:{key}".encode()
        for client in clients:
            client.publish("__keyspace@0__:other", "local")
            client.publish("end", "end")
        assert [data(subscriber, 3) for subscriber in subscribers] == [[b"end"] * 3] * 3


def test_a_hub_refuses_shard_channels_of_another_set(cluster):
    own, foreign = cluster.key_in("s0", "shard"), cluster.key_in("s1", "shard")
    with subscribed([cluster.sets["s0"].primary()], "plain") as ((client,), (subscriber,)):
        subscriber.ssubscribe(own)
        with shmcache.connect(cluster.sets["s0"].primary().tcp + "?direct=true", timeout=SETTLE_S) as pinned:
            with pinned.pubsub() as refused, pytest.raises(WrongSet, match="another replica set"):
                refused.ssubscribe(foreign)
        script = "return redis.call('SPUBLISH', ARGV[1], 'x')"
        with pytest.raises(ResponseError, match="another replica set"):
            client.eval(script, 1, own, foreign)
        other = cluster.sets["s1"].primary()
        with subscribed([other], "marker") as (_, (there,)):
            cut = hub_stats(other)["cut"]
            assert client.eval(script, 1, own, own) == 1
            client.publish("marker", "end")
            assert data(subscriber, 1) + data(there, 1) == [b"x", b"end"]
            assert hub_stats(other)["cut"] == cut, "the shard message was sent to the other set"


@pytest.mark.parametrize("scheme", ["url", "tcp"])
def test_clients_find_the_set_of_a_shard_channel(cluster, scheme):
    own, foreign = (cluster.key_in(name, scheme).encode() for name in ("s0", "s1"))
    url = getattr(cluster.sets["s0"].primary(), scheme)

    async def publish():
        async with shmcache.aio.connect(url, timeout=SETTLE_S) as client:
            return await client.spublish(foreign, "async")

    with shmcache.connect(url, timeout=SETTLE_S) as client, client.pubsub(True) as subscriber:
        subscriber.ssubscribe(foreign)
        assert client.spublish(foreign, "one") == asyncio.run(publish()) == 1
        assert client.pipeline(False).spublish(own, "x").spublish(foreign, "two").execute() == [0, 1]
        assert data(subscriber, 3) == [b"one", b"async", b"two"]
        assert client.pubsub_shardnumsub(foreign, own) == [(foreign, 1), (own, 0)]
        assert client.pubsub_shardchannels(f"{scheme}*") == [foreign]
        subscriber.ssubscribe(own)
        for channel in (own, foreign):
            assert client.spublish(channel, channel) == 1
            assert data(subscriber, 1) == [channel]
    with shmcache.connect(cluster.sets["s0"].primary().tcp + "?direct=true", timeout=SETTLE_S) as pinned:
        with pytest.raises(WrongSet):
            pinned.spublish(foreign, "x")


def test_the_redis_port_publishes_to_other_sets(cluster):
    primary, replica = primary_and_replica(cluster)
    host, _, port = memory_of(replica).node.resp.rpartition(":")
    with subscribed([cluster.sets["s0"].primary(), primary], "port") as (_, subscribers):
        with redis.Redis(host, int(port), socket_timeout=SETTLE_S) as client:
            client.publish("port", "x")
        assert [data(subscriber, 1) for subscriber in subscribers] == [[b"x"]] * 2


def test_losses_become_gaps_and_late_messages_are_dropped(cluster):
    primary, replica = primary_and_replica(cluster)

    def broadcast(node, numbers, missed=()):
        entries = [[b"c", b"gap", b"%d" % number, 7, number, 1, 0] for number in numbers]
        return hub_call(node, "broadcast", messages=entries, missed=list(missed))

    with subscribed([primary, replica], "gap") as (_, subscribers):
        subscribers[0].unsubscribe()
        subscribers[0].psubscribe("ga?")
        assert broadcast(replica, [1]) is False
        assert broadcast(primary, [2])
        assert broadcast(primary, [1, 2, 9], [[b"gap", 5]])
        assert [data(subscriber, 3) for subscriber in subscribers] == [[b"2", 5, b"9"]] * 2
    with pytest.raises(ProtocolError, match="malformed loss"):
        broadcast(primary, [], [[b"gap", -1]])


def test_a_link_repeats_refused_calls_and_reports_expired_messages(monkeypatch):
    calls = []
    link = SetLink(None, None)
    monkeypatch.setattr(link, "_call", lambda _name, **arguments: not calls.append(arguments))
    now = time.monotonic()
    old, new = ((b"c", b"news", b"", 1, number, 1, 0) for number in (1, 2))
    link.add(Chunk(now - CHANNEL_BACKLOG_S - 1, 1, [old]))
    link.add(Chunk(now, 1, [new]))
    link.up = True
    link.tick(now)
    monkeypatch.setattr("shmcache.server.hub.sets.time", SimpleNamespace(monotonic=lambda: now))
    link._answered(False)
    assert len(calls) == 1
    link.tick(now + 1)
    link._answered(True)
    assert calls == [{"messages": [new], "missed": [(b"news", 1)]}] * 2
    assert (link.forwarded, link.unforwarded, link.has_messages) == (1, 1, False)


@pytest.mark.slow
def test_curve_keys_listed_under_the_advertised_name(etcd, tmp_path):
    curve.generate(tmp_path, "node")
    curve.authorize(tmp_path / "keys", curve.public_key(tmp_path / "node.pub"), "localhost")
    key, keys = str(tmp_path / "node.key"), str(tmp_path / "keys")
    options = {"server_key": key, "peer_keys": keys, "authorized": keys, "advertise": "localhost"}
    with sharded_cluster(etcd, ((1,), (1,)), channels=True, curve="on", **options) as cluster:
        assert_all_reach_all(cluster.running(), "secured")
        foreign = cluster.key_in("s1")
        with shmcache.connect(cluster.sets["s0"].primary().url, client_key=key, timeout=SETTLE_S) as client:
            with client.pubsub(True) as subscriber:
                subscriber.ssubscribe(foreign)
                assert client.spublish(foreign, "x") == 1
                assert data(subscriber, 1) == [b"x"]


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_failover_of_the_first_set_with_curve(etcd, tmp_path):
    curve.generate(tmp_path, "node")
    curve.authorize(tmp_path / "authorized", curve.public_key(tmp_path / "node.pub"), "node")
    keys = {"server_key": "node.key", "peer_keys": "node.pub", "authorized": "authorized"}
    options = {name: str(tmp_path / file) for name, file in keys.items()}
    with sharded_cluster(etcd, ((1, 1), (1,), (1,)), channels=True, curve="on", **options) as cluster:
        wait_linked(cluster)
        assert_all_reach_all(cluster.running(), "before")
        first = cluster.sets["s0"]
        primary, standby = first.settle()
        others = [cluster.sets[name].primary() for name in ("s1", "s2")]
        with subscribed([*others, standby], "during") as (clients, subscribers):
            first.kill_host(primary)
            sent = [b"%d" % number for number in range(50)]
            for message in sent:
                clients[0].publish("during", message)
            assert data(subscribers[1], 50) == sent
            first.primary()
            wait_linked(cluster)
            clients[0].publish("during", "last")
            gap, *rest = messages(subscribers[2], 2, SETTLE_S)
            assert gap["type"] == "missed"
            found = [one["data"] for one in rest] + data(subscribers[2], 50 - gap.count)
            assert found == [*sent[gap.count :], b"last"]
        first.start(primary)
        cluster.settle()
        wait_linked(cluster)
        assert_all_reach_all(cluster.running(), "after")
