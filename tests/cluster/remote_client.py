"""Checks of `test_addresses.py`. They run as a program, on one of its hosts."""

import json
import sys
import urllib.request
from functools import partial

import redis
from redis.sentinel import Sentinel

import shmcache
from tests.support.instance import wait_until

WAIT_S = 60
KEYS = [f"key{number}" for number in range(40)]


def native(routers, value):
    """Each node alone leads a client to all data, and its hub to the others' messages."""
    url = "tcp://" + ",".join(router.removeprefix("tcp://") for router in routers)
    with shmcache.connect(url, timeout=WAIT_S) as writer:
        for key in KEYS:
            writer.set(key, value)
        for router in routers:
            with shmcache.connect(router, timeout=WAIT_S) as client:
                assert client.mget(KEYS) == [value.encode()] * len(KEYS)
            with shmcache.connect(f"{router}?direct=true", timeout=WAIT_S) as client, client.pubsub() as news:
                news.subscribe("news")

                def arrives(news=news):
                    writer.publish("news", value)
                    return news.get_message(timeout=0.2, ignore_subscribe_messages=True)

                assert wait_until(arrives, WAIT_S, f"a message at {router}")["data"] == value.encode()


def local(url, value):
    """On a node, whose client reaches the primaries by itself."""
    with shmcache.connect(url, timeout=WAIT_S) as client:
        assert all(client.set(key, value) for key in KEYS)


def _connection(has_tls):
    return {"socket_timeout": WAIT_S} | ({"ssl": True, "ssl_cert_reqs": "none"} if has_tls else {})


def sentinel(kinds):
    """For each kind of port: the two Sentinels, the primary, the replica, and whether they use TLS."""
    for seed, other, primary, replica, has_tls in kinds:
        options = _connection(has_tls)
        found = Sentinel([tuple(seed)], sentinel_kwargs=options, **options)
        wait_until(partial(found.discover_slaves, "s0"), WAIT_S, "the replica")
        assert [*found.discover_master("s0"), *found.discover_slaves("s0")[0]] == [*primary, *replica]
        assert [[one["ip"], one["port"]] for one in found.sentinels[0].sentinel_sentinels("s0")] == [other]
        assert found.master_for("s0").role()[2][0][:2] == [str(part).encode() for part in replica]
        assert found.slave_for("s0").role()[1:3] == [primary[0].encode(), primary[1]]


def redis_cluster(kinds, value):
    """For each kind of port: all nodes, and whether they use TLS."""

    def are_listed(nodes, has_tls):
        """A replica that has just started may be missing."""
        with redis.RedisCluster(*nodes[0], **_connection(has_tls)) as client:
            return sorted([node.host, node.port] for node in client.get_nodes()) == sorted(nodes)

    for nodes, has_tls in kinds:
        wait_until(partial(are_listed, nodes, has_tls), WAIT_S, "all nodes")
        with redis.RedisCluster(*nodes[0], **_connection(has_tls)) as client:
            assert client.mget_nonatomic(KEYS) == [value.encode()] * len(KEYS)


def metrics(urls):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for url in urls:
        assert b"shmcache_" in opener.open(url, timeout=WAIT_S).read()


if __name__ == "__main__":
    for name, arguments in json.loads(sys.argv[1]).items():
        globals()[name](*arguments)
