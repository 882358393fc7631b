"""One subscriber among several tasks or threads, and what it holds for a caller that does not read."""

import asyncio
import contextlib
import selectors
import socket
import threading
import uuid
from queue import SimpleQueue
from typing import Any

import pytest

import shmcache
from tests.support.instance import RunningInstance, wait_until

from .conftest import messages


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def without_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """No periodic check makes up for a lost wake-up."""
    for module in ("pubsub", "hub_link"):
        monkeypatch.setattr(f"shmcache.client.pubsub.{module}.CHANNEL_CHECK_S", 600)


@pytest.mark.usefixtures("without_checks")
def test_tasks_subscribe_while_another_listens(url: str, name: str) -> None:
    async def main() -> None:
        async with shmcache.aio.connect(url, timeout=30) as client, client.pubsub(True) as pubsub:
            came: asyncio.Queue[bytes] = asyncio.Queue()

            async def listen() -> None:
                async for message in pubsub.listen():
                    came.put_nowait(message["data"])

            await pubsub.subscribe(name)
            listener = asyncio.create_task(listen())
            for number in range(20):
                await asyncio.gather(*(pubsub.subscribe(f"{name}{end}") for end in (number, number, -number)))
                assert await client.publish(f"{name}{number}", number) == 1
                assert await came.get() == b"%d" % number
            await pubsub.unsubscribe()
            await listener

    asyncio.run(asyncio.wait_for(main(), 30))


@pytest.mark.usefixtures("without_checks")
@pytest.mark.parametrize("end", ["unsubscribe", "close"])
def test_a_thread_subscribes_while_another_listens(url: str, name: str, end: str) -> None:
    came: SimpleQueue[Any] = SimpleQueue()
    with shmcache.connect(url, timeout=30) as client, client.pubsub() as pubsub:
        pubsub.subscribe(name)
        listener = threading.Thread(
            target=lambda: [came.put(one["data"]) for one in pubsub.listen()], daemon=True
        )
        listener.start()
        assert came.get(timeout=30) == 1
        for number in range(2, 30):
            pubsub.subscribe(f"{name}{number}")
            assert came.get(timeout=30) == number
            client.publish(f"{name}{number}", "x")
            assert came.get(timeout=30) == b"x"
        getattr(pubsub, end)()
        wait_until(lambda: not listener.is_alive())


def test_polling_and_a_backlog_let_other_tasks_run(url: str, name: str) -> None:
    async def main() -> None:
        async with shmcache.aio.connect(url, timeout=30) as client, client.pubsub(True) as pubsub:
            await pubsub.subscribe(name)
            other = asyncio.create_task(asyncio.sleep(0))
            assert [await pubsub.get_message() for _ in range(3)] == [None] * 3
            assert other.done()
            await client.publish_many([(name, "x")] * 1_000)
            other = asyncio.create_task(asyncio.sleep(0))
            assert all([await pubsub.get_message(timeout=30) for _ in range(1_000)])
            assert other.done()

    asyncio.run(main())


def test_the_loop_sleeps_beside_an_unread_message_and_without_subscriptions(url: str, name: str) -> None:
    class Counting(selectors.DefaultSelector):
        iterations = 0

        def select(self, timeout: float | None = None) -> Any:
            Counting.iterations += 1
            return super().select(timeout)

    async def main() -> None:
        async with shmcache.aio.connect(url, timeout=30) as client, client.pubsub(True) as pubsub:
            await pubsub.subscribe(name)
            await pubsub.get_message(timeout=0.01)
            await client.publish(name, "unread")
            Counting.iterations = 0
            await asyncio.sleep(0.1)
            assert Counting.iterations < 30
            await pubsub.close()
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    for _ in range(3):
                        await pubsub.get_message(timeout=None)

    with contextlib.closing(asyncio.SelectorEventLoop(Counting())) as loop:
        loop.run_until_complete(main())


def test_unread_messages_are_bounded_and_the_rest_is_reported(
    url: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`subscribe` has to read past them. The gap shows although another channel is never silent."""
    monkeypatch.setattr("shmcache.client.pubsub.subscriber.CHANNEL_QUEUE_BYTES_MAX", 100_000)
    with shmcache.connect(url, timeout=30) as client, client.pubsub(True) as pubsub:
        pubsub.subscribe(name)
        client.publish_many([(name, bytes(20_000))] * 20)
        pubsub.subscribe(name + "busy")
        assert [message["seq"] for message in messages(pubsub, 5)] == [1, 2, 3, 4, 5]

        def gap() -> Any:
            client.publish(name + "busy", "x")
            (message,) = messages(pubsub, 1, 30)
            return message["channel"] == name.encode() and message

        assert wait_until(gap).count == 15


def test_a_broken_connection_shows_as_a_gap(with_channels: RunningInstance, name: str) -> None:
    """The same hub then numbers a pattern's messages from the start again."""
    with shmcache.connect(with_channels.url, timeout=30) as client, client.pubsub(True) as pubsub:
        pubsub.psubscribe(name + "*")
        client.publish_many([(name, "before")] * 3)
        messages(pubsub, 3, 30)
        pubsub._links[None].socket._stream.shutdown(socket.SHUT_RDWR)
        wait_until(lambda: client.publish(name, "lost") == 0)
        assert messages(pubsub, 1, 30)[0]["type"] == "missed"
        client.publish(name, "after")
        assert messages(pubsub, 1, 30)[0]["data"] == b"after"


def test_confirmations_and_pongs_are_those_of_redis(client: Any, name: str) -> None:
    first, second = name.encode(), name.encode() + b"2"
    pubsub = client.pubsub()
    client.publish(first, "earlier")
    pubsub.subscribe(first, replay=1)
    assert pubsub.get_message()["type"] == "subscribe"
    while pubsub.get_message():
        pass
    pubsub.subscribe({first: 0, second: 0}.keys())
    pubsub.ping("alive")
    pubsub.unsubscribe(second, first)
    assert [(one["type"], one["channel"], one["data"]) for one in iter(pubsub.get_message, None)] == [
        ("subscribe", first, 1),
        ("subscribe", second, 2),
        ("pong", None, b"alive"),
        ("unsubscribe", second, 1),
        ("unsubscribe", first, 0),
    ]
    pubsub.close()
