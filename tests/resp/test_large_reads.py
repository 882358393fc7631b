"""Local clients and the Redis port read large collections from shared memory."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from tests.support.instance import running_instance
from tests.support.signals import stopped

COUNT = 1500
NAMES = [b"%030d" % number for number in range(COUNT)]


@pytest.fixture(scope="module")
def server():
    with running_instance(resp="127.0.0.1:0") as found:
        with shmcache.connect(found.url, timeout=60) as client:
            client.hset("hash", mapping=dict.fromkeys(NAMES, "v"))
            client.sadd("set", *NAMES)
            client.zadd("zset", {name: number for number, name in enumerate(NAMES)})
            client.rpush("list", *NAMES)
            for number, name in enumerate(NAMES):
                client.xadd("stream", {"f": name}, f"1-{number}")
        yield found


@pytest.fixture(params=["local", "port"])
def reader(request, server):
    if request.param == "local":
        client = shmcache.connect(server.url, timeout=10)
    else:
        client = redis.Redis(port=server.resp_port, protocol=2, socket_timeout=10)
    with contextlib.closing(client):
        client.ping()
        client.get("attached")
        yield client


def test_all_types_are_read_while_the_worker_is_stopped(server, reader):
    with stopped(server.worker_pid()):
        assert reader.hgetall("hash") == dict(reader.hscan_iter("hash")) == dict.fromkeys(NAMES, b"v")
        assert reader.smembers("set") == set(reader.sscan_iter("set")) == set(NAMES)
        assert dict(reader.zscan_iter("zset")) == {name: number for number, name in enumerate(NAMES)}
        assert reader.zrange("zset", 700, 720) == reader.zrangebyscore("zset", 700, 720) == NAMES[700:721]
        assert reader.zrevrange("zset", 0, 19) == NAMES[:-21:-1]
        assert (reader.zrank("zset", NAMES[900]), reader.zcount("zset", 10, 1009)) == (900, 1000)
        assert (reader.lrange("list", -600, -1), reader.lindex("list", 777)) == (NAMES[-600:], NAMES[777])
        assert [entry[1][b"f"] for entry in reader.xrange("stream", "1-500", "1-999")] == NAMES[500:1000]
        assert reader.xrevrange("stream", count=1)[0][1] == {b"f": NAMES[-1]}
        counts = reader.hlen("hash"), reader.scard("set"), reader.zcard("zset"), reader.llen("list")
        assert {*counts, reader.xlen("stream")} == {COUNT}


def test_a_reader_beside_a_writer_sees_only_states_that_existed(server, reader):
    """Each transaction moves a window of consecutive numbers by one."""

    def slide():
        for number in range(COUNT, 2 * COUNT):
            step = writer.pipeline(transaction=True).rpush("feed", number).lpop("feed")
            step.zadd("ranks", {number: number}).zrem("ranks", number - COUNT).execute()

    with shmcache.connect(server.url, timeout=60) as writer, ThreadPoolExecutor(1) as pool:
        writer.delete("feed", "ranks")
        writer.rpush("feed", *range(COUNT))
        writer.zadd("ranks", {number: number for number in range(COUNT)})
        writing, first = pool.submit(slide), 0
        while first < COUNT:
            if writing.done():
                writing.result()
            for found in (reader.lrange("feed", 0, -1), reader.zrange("ranks", 0, -1)):
                assert int(found[0]) >= first
                first = int(found[0])
                assert [*map(int, found)] == [*range(first, first + COUNT)]
