"""Checks of `test_addresses.py`. They run as a program, on a host that is no node."""

import json
import sys
import urllib.request

import redis
from redis.sentinel import Sentinel

import shmcache
from tests.support.instance import wait_until

WAIT_S = 60
KEYS = [f"key{number}" for number in range(40)]


def native(routers, value):
    """Each node alone leads a client to all data, and its hub to the others' messages."""
    with shmcache.connect(routers[0], timeout=WAIT_S) as writer:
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


def sentinel(seed, primary, replica):
    sentinels = Sentinel([tuple(seed)], socket_timeout=WAIT_S)
    wait_until(lambda: sentinels.discover_slaves("s0") == [tuple(replica)], WAIT_S, "the replica")
    assert sentinels.discover_master("s0") == tuple(primary)
    assert sentinels.master_for("s0").execute_command("ROLE")[2][0][:2] == [
        str(part).encode() for part in replica
    ]
    assert sentinels.master_for("s0").set("by sentinel", 1)
    wait_until(lambda: sentinels.slave_for("s0").get("by sentinel") == b"1", WAIT_S, "the replica's copy")


def redis_cluster(seed, nodes, value):
    with redis.RedisCluster(*seed, socket_timeout=WAIT_S) as client:
        assert sorted([node.host, node.port] for node in client.get_nodes()) == sorted(nodes)
        assert client.mget_nonatomic(KEYS) == [value.encode()] * len(KEYS)


def metrics(urls):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for url in urls:
        assert b"shmcache_" in opener.open(url, timeout=WAIT_S).read()


if __name__ == "__main__":
    for name, arguments in json.loads(sys.argv[1]).items():
        globals()[name](*arguments)
