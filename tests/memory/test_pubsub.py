"""What is particular to pub/sub on `memory://`. `tests/pubsub/` runs the common cases on it."""

import asyncio
import subprocess
import sys
from typing import Any

import pytest

import shmcache
import shmcache.testing
from shmcache.errors import LimitExceeded, ResponseError
from shmcache.limits import MEMORY_URL_MESSAGE_BYTES_MAX


def unread(pubsub: Any) -> list[Any]:
    return [message["data"] for message in iter(pubsub.get_message, None)]


def test_pipelines_and_scripts_publish() -> None:
    with shmcache.connect("memory://") as client, client.pubsub(True) as pubsub:
        pubsub.psubscribe("n*")
        pubsub.ssubscribe("news")
        assert client.pipeline().set("k", 1).publish("news", 1).spublish("news", 2.5).execute() == [
            True,
            1,
            1,
        ]
        script = "return {redis.call('publish', 'news', 3), redis.call('pubsub', 'shardchannels')}"
        assert client.eval(script, 0) == [1, [b"news"]]
        with pytest.raises(ResponseError, match="reserved"):
            client.eval("redis.call('publish', '__shmcache__:events', 1)", 0)
        assert shmcache.connect("memory://").publish("news", "another instance") == 0
        assert unread(pubsub) == [b"1", b"2.5", b"3"]


def test_a_reset_discards_unread_messages_and_garbage_is_unsubscribed() -> None:
    client = shmcache.connect("memory://")
    pubsub = client.pubsub(True)
    pubsub.subscribe("news")
    client.publish_many([("news", "old")] * 3_000)
    assert pubsub.get_message()
    shmcache.testing.reset()
    assert client.eval("return redis.call('publish', 'news', 'new')", 0) == 1
    assert unread(pubsub) == [b"new"]
    del pubsub
    assert client.publish("news", "nobody") == 0


def test_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shmcache.client.routing.memory.CHANNEL_QUEUE_BYTES_MAX", 1_000)
    with shmcache.connect("memory://") as client, client.pubsub(True) as pubsub:
        pubsub.subscribe("news")
        with pytest.raises(LimitExceeded, match=str(MEMORY_URL_MESSAGE_BYTES_MAX)):
            client.publish("news", bytes(MEMORY_URL_MESSAGE_BYTES_MAX + 1))
        client.publish_many([("news", bytes(600))] * 5)
        came = unread(pubsub)
        client.publish("news", "next")
        assert came + unread(pubsub) == [bytes(600), bytes(600), 3, b"next"]


def test_concurrent_calls_publish_in_their_order() -> None:
    async def main() -> None:
        async with shmcache.aio.connect("memory://") as client, client.pubsub(True) as pubsub:
            await pubsub.subscribe("news")
            await asyncio.gather(*(client.publish("news", number) for number in range(100)))
            assert [int((await pubsub.get_message())["data"]) for _ in range(100)] == list(range(100))

    asyncio.run(main())


FORK_AND_FREEZE = """
import os, freezegun, shmcache
client = shmcache.connect("memory://")
pubsub = client.pubsub(True)
with freezegun.freeze_time("2020-01-01"):
    pubsub.subscribe("news")
    assert pubsub.get_message(timeout=0.01) is None
client.publish("news", "parent")
if not (child := os.fork()):
    assert pubsub.get_message(timeout=30)["type"] == "missed"
    assert client.eval("return redis.call('publish', 'news', 'child')", 0) == 1
    assert pubsub.get_message()["data"] == b"child"
    pubsub.close()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
assert [message["data"] for message in iter(pubsub.get_message, None)] == [b"parent"]
"""


def test_a_forked_child_has_its_own_channels_and_timeouts_count_real_time() -> None:
    subprocess.run([sys.executable, "-c", FORK_AND_FREEZE], check=True, timeout=120)
