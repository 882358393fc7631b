"""A partial write of a long string costs what it changes, also in a transaction or a script."""

import json

import pytest
import redis

import shmcache
from tests.persistence.calls import keeper_call
from tests.replication.pairs import digests, pair, wait_equal
from tests.support.instance import running_instance, wait_until

SCRIPT = "for _, words in ipairs(cjson.decode(ARGV[1])) do redis.call(unpack(words)) end"


def commands(number):
    """`a` and `b` are in different shards."""
    return [
        ["SETBIT", "a", number, 1],
        ["SETBIT", "a", 20_000_000 + number, 1],
        ["EXPIRE", "a", 5000],
        ["SETRANGE", "a", 9000 + number, "xy"],
        ["APPEND", "a", "end"],
        ["BITFIELD", "a", "INCRBY", "u8", 800, 1, "INCRBY", "u8", 16_000_000, 1],
        ["PFADD", "{a}count", *(f"{number}.{one}" for one in range(5))],
    ]


def send(client, way, calls):
    keys = ["a", "{a}count", *["b"] * ("cross-shard" in way)]
    pipeline = client.pipeline(transaction="transaction" in way)
    if "cross-shard" in way:
        calls = [["INCR", "b"], *calls]
    for call in [["EVAL", SCRIPT, len(keys), *keys, json.dumps(calls)]] if "script" in way else calls:
        pipeline.execute_command(*call)
    pipeline.execute()


@pytest.mark.slow
def test_the_aof_grows_with_the_change(tmp_path):
    disks = [{"data_dir": tmp_path / name, "aof": "everysec"} for name in "ab"]
    with (
        pair(disks[0] | {"workers": 2, "resp": "127.0.0.1:0"}, disks[1]) as nodes,
        redis.Redis(port=nodes[0].resp_port, socket_timeout=60) as client,
    ):

        def logged():
            assert client.wait(1, 0) == 1
            return [
                keeper_call(node, "sync") or keeper_call(node, "status")["aof"]["bytes"] for node in nodes
            ]

        wait_until(lambda: keeper_call(nodes[1], "status")["aof"]["state"] == "good")
        client.set("a", bytes(3 << 20), ex=5000)
        client.pfadd("{a}count", *range(5000))
        logged()
        # The first one gives the value room to grow.
        client.append("a", "x")
        ways = ["pipeline", "transaction", "script", "script in a transaction"]
        for turn, way in enumerate([*ways, "cross-shard transaction", "cross-shard script"]):
            before = logged()
            for number in range(20):
                send(client, way, commands(20 * turn + number))
            assert all(0 < now - then < 30_000 for now, then in zip(logged(), before, strict=True)), way
        assert (client.getrange("a", 0, 15), client.getrange("a", 100, 100)) == (
            b"\xff" * 15 + b"\0",
            bytes([120]),
        )
        wait_equal(*nodes)
        expected = digests(nodes[0])
        assert nodes[0].stop() == 0
        assert digests(nodes[0].start(workers=3)) == expected


def test_a_command_that_changes_several_parts_has_one_event():
    with (
        running_instance(channels=True, notify="KA") as instance,
        shmcache.connect(instance.url, timeout=60) as client,
        client.pubsub(True) as pubsub,
    ):
        pubsub.subscribe("__keyspace@0__:a")
        wait_until(lambda: client.set("a", bytes(50_000)) and pubsub.get_message(timeout=0.2))
        client.append("a", "x")
        client.execute_command("BITFIELD", "a", "SET", "u1", 0, 1, "SET", "u1", 80_000, 1)
        client.delete("a")
        events = [*iter(lambda: pubsub.get_message(timeout=60)["data"], b"del")]
        assert events[-2:] == [b"append", b"setbit"]
