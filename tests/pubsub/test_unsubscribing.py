"""As with Redis, the messages that were published before `unsubscribe` come before its confirmation."""

import asyncio
import contextlib
import threading
import uuid

import pytest

import shmcache
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped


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
