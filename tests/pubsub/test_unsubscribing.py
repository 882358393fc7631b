"""As with Redis, the messages that were published before `unsubscribe` come before its confirmation."""

import asyncio
import contextlib
import random
import threading
import uuid

import pytest

import shmcache
from shmcache.client.pubsub.hub_link import HubLink
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

from .conftest import messages


@pytest.fixture
def name():
    return uuid.uuid4().hex


def rest_of(subscriber):
    return [(one["type"], one["data"]) for one in iter(subscriber.get_message, None)]


@pytest.mark.parametrize("prefix", ["", "p", "s"])
def test_unread_messages_precede_the_confirmation(client, name, prefix):
    subscriber = client.pubsub()
    getattr(subscriber, f"{prefix}subscribe")(name)
    publish = client.spublish if prefix == "s" else client.publish
    assert [publish(name, number) for number in range(100)] == [1] * 100
    getattr(subscriber, f"{prefix}unsubscribe")()
    assert publish(name, "late") == 0
    sent = [(f"{prefix}message", b"%d" % number) for number in range(100)]
    assert rest_of(subscriber) == [(f"{prefix}subscribe", 1), *sent, (f"{prefix}unsubscribe", 0)]
    assert not subscriber.subscribed
    subscriber.close()


def test_a_handler_gets_the_last_messages_of_many_channels(url, name):
    names, came = [f"{name}{number}" for number in range(1_200)], []
    with shmcache.connect(url, timeout=30) as client, client.pubsub(True) as subscriber:
        subscriber.subscribe(**dict.fromkeys(names, came.append))
        client.publish_many((one, one) for one in names)
        subscriber.unsubscribe()
        assert list(subscriber.listen()) == []
        assert [one["data"].decode() for one in came] == names


def test_an_empty_list_ends_no_subscription(client, name):
    subscriber = client.pubsub(True)
    subscriber.subscribe(name)
    subscriber.unsubscribe([])
    assert client.publish(name, "still") == 1
    subscriber.close()


def test_a_task_subscribes_again_while_another_unsubscribes(url, name):
    async def main():
        async with shmcache.aio.connect(url, timeout=30) as client, client.pubsub(True) as pubsub:
            await pubsub.subscribe(name)
            for number in range(10):
                await asyncio.gather(
                    pubsub.unsubscribe(name), pubsub.unsubscribe(name), pubsub.subscribe(name)
                )
                assert await client.publish(name, number) == 1
                assert (await pubsub.get_message(timeout=30))["data"] == b"%d" % number

    asyncio.run(main())


@pytest.mark.slow_after_first
def test_tasks_join_and_leave_one_channel(url, name):
    async def toggle(pubsub, pick):
        for _ in range(200):
            await pubsub.subscribe(name)
            await asyncio.sleep(pick.random() / 500)
            await pubsub.unsubscribe(name)

    async def main():
        async with shmcache.aio.connect(url, timeout=30) as client, client.pubsub(True) as pubsub:
            await asyncio.gather(*(toggle(pubsub, random.Random(seed)) for seed in range(6)))
            await pubsub.subscribe(name)
            assert await client.publish(name, "last") == 1
            await pubsub.unsubscribe(name)
            assert [one["data"] async for one in pubsub.listen()] == [b"last"]

    asyncio.run(main())


def test_a_long_backlog_of_another_channel_is_kept(url, name, monkeypatch):
    for module in ("subscriber", "hub_link"):
        monkeypatch.setattr(f"shmcache.client.pubsub.{module}.CHANNEL_QUEUE_BYTES_MAX", 1 << 20)
    with shmcache.connect(url, timeout=30) as client, client.pubsub(True) as subscriber:
        subscriber.subscribe(name, "idle")
        for _ in range(40):
            client.publish(name, bytes(100_000))
        subscriber.unsubscribe("idle")
        came = [one["type"] for one in messages(subscriber, 41, 30) if one["channel"] == name.encode()]
        assert came == ["message"] * 40


def test_the_last_messages_of_a_dead_hub_are_delivered(monkeypatch):
    monkeypatch.setattr("shmcache.client.pubsub.hub_link.CHANNEL_UNSUBSCRIBE_S", 0.1)
    with running_instance(channels=True) as instance, shmcache.connect(instance.url, timeout=30) as client:
        with client.pubsub(True) as subscriber:
            subscriber.subscribe("news")
            client.publish("news", "last")
            assert instance.stop() == 0
            subscriber.unsubscribe()
            assert rest_of(subscriber) == [("message", b"last"), ("missed", None)]


@pytest.mark.parametrize("step", ["_expect_answers", "_probe", "drain", "_unsubscribe"])
def test_an_interrupted_call_loses_no_message_silently(url, name, step, monkeypatch):
    def interrupt(*_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    with shmcache.connect(url, timeout=30) as client, client.pubsub(True) as subscriber:
        subscriber.subscribe(name)
        client.publish(name, "before")
        monkeypatch.setattr(HubLink, step, interrupt)
        with pytest.raises(KeyboardInterrupt):
            subscriber.unsubscribe(name)
        assert rest_of(subscriber)[-1] == ("missed", None)
        assert not subscriber.subscribed
        wait_until(lambda: client.publish(name, "after") == 0)


def test_unsubscribing_during_a_flood_has_no_gap(with_channels, name):
    """Over the stream socket, the subscriber also gets exactly those messages that counted it."""
    counts, stop = [], threading.Event()

    def flood():
        with shmcache.connect(with_channels.url, timeout=30) as publisher:
            while not stop.is_set():
                counts.append(publisher.publish(name, len(counts)))

    for url in (with_channels.url, with_channels.tcp) * 3:
        with shmcache.connect(url, timeout=30) as client, client.pubsub(True) as subscriber:
            subscriber.subscribe(name)
            publishing = threading.Thread(target=flood)
            publishing.start()
            try:
                wait_until(lambda: len(counts) > 50)
                before = len(counts)
                subscriber.unsubscribe()
            finally:
                stop.set()
                publishing.join()
            came = rest_of(subscriber)
        assert came == [("message", b"%d" % number) for number in range(len(came))]
        assert before <= len(came) <= sum(counts)
        assert url == with_channels.tcp or len(came) == sum(counts)
        counts.clear()
        stop.clear()


@pytest.mark.slow
def test_a_full_queue_and_a_silent_hub_show_as_gaps(monkeypatch):
    monkeypatch.setattr("shmcache.client.transport.sockets.CHANNEL_RECEIVE_MESSAGES", 10)
    with running_instance(channels=True, channel_queue=20) as instance, contextlib.ExitStack() as stack:
        for url in (instance.url, instance.tcp):
            client = stack.enter_context(shmcache.connect(url, timeout=30))
            subscriber = stack.enter_context(client.pubsub(True))
            subscriber.subscribe("flood", "a", "b")
            for _ in range(400):
                client.publish("flood", b"x" * 100_000)
            subscriber.unsubscribe("flood")
            came = rest_of(subscriber)
            assert came[-1][0] == "missed"
            assert sum(data if kind == "missed" else 1 for kind, data in came) == 400
            with stopped(instance.hub_pid()):
                subscriber.unsubscribe("a")
                subscriber.unsubscribe("b")
            assert rest_of(subscriber) == [("missed", None)] * 2
            assert not subscriber.subscribed
            wait_until(lambda one=client: not any(count for _, count in one.pubsub_numsub("a", "b")))
