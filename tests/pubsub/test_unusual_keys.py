"""Keyspace notifications of keys whose channel name cannot be a topic."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import redis

import shmcache
from tests.replication.pairs import pair
from tests.support.instance import RunningInstance, wait_until

PREFIX = b"__keyspace@0__:"
LONGEST = b"k" * (65_535 - len(PREFIX))
Nodes = dict[str, RunningInstance]


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    options = {"resp": "127.0.0.1:0", "workers": 1}
    with pair(options, options) as (primary, replica):
        for node in (primary, replica):
            with redis.Redis(port=node.resp_port) as client:
                client.config_set("notify-keyspace-events", "K$")
        yield {"primary": primary, "replica": replica}


def connect(node: RunningInstance, way: str) -> Any:
    if way == "resp":
        return redis.Redis(port=node.resp_port)
    return shmcache.connect(node.url if way == "shm" else node.tcp)


def write(nodes: Nodes, *keys: bytes) -> None:
    with connect(nodes["primary"], "resp") as client:
        for key in keys:
            client.set(key, 1)


def receive(subscriber: Any) -> Any:
    message = subscriber.get_message(timeout=10)
    assert message is not None
    return message


@pytest.mark.parametrize("way", ["shm", "tcp", "resp"])
@pytest.mark.parametrize("role", ["primary", "replica"])
def test_patterns_match_them(nodes: Nodes, role: str, way: str) -> None:
    """The subscriber of the name before the zero byte gets nothing."""
    keys = [b"a\0b", b"a\0", b"\0", b"k" * 4_096, LONGEST, b"last"]
    with connect(nodes[role], way) as client, closing(client.pubsub()) as subscriber:
        subscriber.subscribe(PREFIX + b"a")
        subscriber.psubscribe(PREFIX + b"*")
        assert [receive(subscriber)["type"] for _ in range(2)] == ["subscribe", "psubscribe"]
        write(nodes, *keys)
        for key in keys:
            message = receive(subscriber)
            assert (message["type"], message["channel"], message["data"]) == (
                "pmessage",
                PREFIX + key,
                b"set",
            )


def test_a_name_that_fits_no_message_is_a_logged_gap(nodes: Nodes) -> None:
    with connect(nodes["primary"], "shm") as client, closing(client.pubsub()) as subscriber:
        subscriber.psubscribe(PREFIX + b"*")
        assert receive(subscriber)["type"] == "psubscribe"
        write(nodes, LONGEST + b"k", b"last")
        gap = receive(subscriber)
        assert (gap["type"], gap["data"]) == ("missed", 1)
        assert receive(subscriber)["channel"] == PREFIX + b"last"
    wait_until(lambda: "the key is too long" in nodes["primary"].log())
    assert LONGEST[:20].decode() not in nodes["primary"].log()
