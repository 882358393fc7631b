"""The result types of the sync client, its pipelines, locks, scripts and subscribers."""

from collections.abc import Iterator
from typing import Any, assert_type

import shmcache
from shmcache import Client, Pipeline
from shmcache.client.lock import Lock
from shmcache.client.pubsub import Missed, PubSubMessage


class Subclass(Client):
    def get(self, name: Any, *, timeout: float | None = None) -> bytes | None:
        return super().get(f"app:{name}", timeout=timeout)


def decoding(unknown: bool) -> None:
    assert_type(shmcache.connect(db=1), Client[bytes])
    assert_type(shmcache.connect(decode_responses=True, timeout=1), Client[str])
    assert_type(shmcache.connect(decode_responses=unknown), Client[Any])
    assert_type(Client("shm://main", server_key="key"), Client[bytes])
    assert_type(Client(decode_responses=True), Client[str])
    assert_type(Client(decode_responses=unknown), Client[Any])
    assert_type(Client.from_url("shm://main"), Client[bytes])
    assert_type(Client.from_url("shm://main", decode_responses=True), Client[str])
    assert_type(Subclass.from_url("shm://main"), Subclass)
    with shmcache.connect(decode_responses=True) as client:
        assert_type(client.with_options(ack=1).get("k"), str | None)
        assert_type(client.hgetall("k"), dict[str, str])
        assert_type(client.dump("k"), bytes | None)


def commands(client: Client) -> None:
    assert_type(client.get("k"), bytes | None)
    assert_type(client["k"], bytes)
    assert_type(client.mget(["a", "b"]), list[bytes | None])
    assert_type(client.incr("k"), int)
    assert_type(client.smembers("k"), set[bytes])
    assert_type(client.xrange("k"), list[tuple[bytes, dict[bytes, bytes]]])
    assert_type(client.publish("news", "hello"), int)
    assert_type(client.wait(1, 100), int)
    assert_type(client.config_get(), dict[str, str])
    assert_type(client.bitfield("k").get("u8", 0).execute(), list[int | None])
    assert_type(client.scan_iter(), Iterator[bytes])
    assert_type(client.hscan_iter("k"), Iterator[tuple[bytes, bytes]])
    assert_type(client.hscan_iter("k", no_values=True), Iterator[bytes])


def options_that_change_the_result(client: Client, unknown: bool) -> None:
    assert_type(client.set("k", 1, ex=60), bool | None)
    assert_type(client.set("k", 1, get=True), bytes | None)
    assert_type(client.lpop("k"), bytes | None)
    assert_type(client.lpop("k", 2), list[bytes] | None)
    assert_type(client.zrange("k", 0, -1), list[bytes])
    assert_type(client.zrange("k", 0, -1, withscores=True), list[tuple[bytes, float]])
    assert_type(client.zrange("k", 0, -1, withscores=unknown), list[bytes] | list[tuple[bytes, float]])
    assert_type(client.zrange("k", 0, -1, False, True), list[bytes] | list[tuple[bytes, float]])
    assert_type(client.sort("k", get="#", store="sorted"), int)


def helpers(client: Client) -> None:
    with client.pipeline() as pipe:
        assert_type(pipe.get("k").set("k", 1, ex=5).lpop("k", 2).publish("news", "hello"), Pipeline)
        assert_type(pipe.bitfield("k").get("u8", 0).execute(), Pipeline)
        assert_type(pipe.execute(), list[Any])
    assert_type(client.transaction(lambda pipe: pipe.incr("k"), "k"), list[Any])
    with client.lock("k") as lock:
        assert_type(lock, Lock)
        assert_type(lock.owned(), bool)
    assert_type(client.register_script("return 1").sha, str)


def messages(client: Client[str]) -> None:
    def as_dict(message: dict[str, Any]) -> None: ...

    with client.pubsub() as subscriber:
        subscriber.subscribe(news=as_dict)
        assert_type(subscriber.get_message(), PubSubMessage[str] | Missed | None)
        for message in subscriber.listen():
            if isinstance(message, Missed):
                assert_type(message.count, int | None)
            else:
                assert_type(message["channel"], str)


def mistakes(client: Client) -> None:
    client.get("k").decode()  # type: ignore[union-attr]
    client.set("k", {"a": 1})  # type: ignore[call-overload]
    client.hgetal("k")  # type: ignore[attr-defined]
    client.pipeline().set("k", 1, expires=5)  # type: ignore[call-arg]
    client.pipeline().config_get()  # type: ignore[attr-defined]
    shmcache.connect(decode=True)  # type: ignore[call-overload]
    commands(shmcache.connect(decode_responses=True))  # type: ignore[arg-type]
