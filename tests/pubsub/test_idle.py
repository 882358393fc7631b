"""The idle asyncio subscribers of a client share one check of the hub, and still notice its failure."""

import asyncio
import contextlib
import os
import signal

import pytest

import shmcache
from shmcache.client.pubsub import rota
from shmcache.client.pubsub.hub_link import HubLink
from tests.support.instance import running_instance
from tests.support.signals import suspend

COUNT = 20


class Idle:
    """Listening subscribers. The test moves their rota's clock, so each count is exact."""

    def __init__(self, monkeypatch):
        self.checked, self.came, self.subscribers = [], [], []
        check = HubLink.check_steps
        monkeypatch.setattr(
            HubLink, "check_steps", lambda link, left_s: self.checked.append(link) or check(link, left_s)
        )
        monkeypatch.setattr(rota, "CHANNEL_CHECK_S", 600)

    async def _listen(self, subscriber):
        async for message in subscriber.listen():
            self.came.append(message)

    @contextlib.asynccontextmanager
    async def listening(self, url):
        async with shmcache.aio.connect(url, timeout=30) as client, contextlib.AsyncExitStack() as stack:
            for number in range(COUNT):
                self.subscribers.append(subscriber := await stack.enter_async_context(client.pubsub(True)))
                await subscriber.subscribe(f"idle{number}")
                stack.callback(asyncio.create_task(self._listen(subscriber)).cancel)
                subscriber._links[None].check_at = 0
            await self.settle()
            yield client

    async def settle(self):
        await until(lambda: (own := self.subscribers[0]._rota) and len(own._resting) == COUNT)
        await until(lambda: all(subscriber._waiters.is_waiting for subscriber in self.subscribers))

    def tick(self):
        self.subscribers[0]._rota._tick()


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.002)


@pytest.fixture
def idle(monkeypatch):
    return Idle(monkeypatch)


def test_one_subscriber_checks_at_a_time_and_each_in_turn(url, idle, monkeypatch):
    async def main():
        async with idle.listening(url):
            # A subscriber that checked for itself would do so now.
            for subscriber in idle.subscribers:
                subscriber._links[None].check_at = 0
                subscriber._waiters.wake()
            idle.checked.clear()
            await idle.settle()
            monkeypatch.setattr("shmcache.client.pubsub.hub_link.CHANNEL_CHECK_S", 600)
            for turn in range(1, COUNT + 1):
                idle.tick()
                await idle.settle()
                assert len(set(idle.checked)) == len(idle.checked) == turn

    asyncio.run(main())


def test_a_subscriber_checks_for_itself_after_a_message(url, idle):
    """The end of a burst may have been dropped."""

    async def main():
        async with idle.listening(url) as client:
            idle.checked.clear()
            await client.publish("idle7", "message")
            await until(lambda: idle.came and idle.checked)
            await idle.settle()
            assert set(idle.checked) == {idle.subscribers[7]._links[None]}

    asyncio.run(main())


def test_one_unanswered_check_wakes_all(with_channels, idle):
    async def main():
        async with idle.listening(with_channels.url):
            idle.checked.clear()
            suspend(hub := with_channels.hub_pid())
            try:
                idle.tick()
                await until(lambda: idle.checked)
                idle.tick()
                await until(lambda: len(set(idle.checked)) == COUNT)
            finally:
                os.kill(hub, signal.SIGCONT)
            await idle.settle()
            assert not idle.came

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_all_follow_a_restart_after_two_checks(way, idle):
    async def main(instance):
        async with idle.listening(getattr(instance, way)) as client:
            instance.stop()
            instance.start()
            idle.tick()
            idle.tick()
            await until(lambda: len(idle.came) == COUNT)
            assert {(one["type"], one["data"]) for one in idle.came} == {("missed", None)}
            assert [await client.publish(f"idle{number}", "again") for number in range(COUNT)] == [1] * COUNT

    with running_instance(channels=True) as instance:
        asyncio.run(main(instance))


def test_the_timer_gives_turns(with_channels, idle, monkeypatch):
    monkeypatch.setattr(rota, "CHANNEL_CHECK_S", 0.01)

    async def main():
        async with idle.listening(with_channels.url):
            idle.checked.clear()
            await until(lambda: len(set(idle.checked)) == COUNT)

    idle.settle = lambda: until(lambda: all(subscriber._rota for subscriber in idle.subscribers))
    asyncio.run(main())


def test_a_subscriber_with_a_new_loop_for_each_call_checks_for_itself(with_channels, idle):
    client = shmcache.aio.connect(with_channels.url, timeout=30)
    subscriber = client.pubsub(True)

    async def rest():
        subscriber._links[None].check_at, before = 0, len(idle.checked)
        await subscriber.get_message()
        assert len(idle.checked) > before
        while not subscriber._rests():
            await subscriber.get_message(timeout=0.01)

    asyncio.run(subscriber.subscribe("idle"))
    for _ in range(2):
        asyncio.run(rest())
    asyncio.run(subscriber.close())
    asyncio.run(client.close())
