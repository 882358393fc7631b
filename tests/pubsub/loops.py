"""The ways in which programs read redis-py's PubSub. Each loop runs until "stop" comes."""

import asyncio
import contextlib
import inspect
import threading
import time
from typing import Any

import shmcache

CHANNEL = "loops"


class Loop(threading.Thread):
    """One subscriber in a thread of its own. With `has_callback`, gaps go to `on_missed`."""

    def __init__(self, url: str, way: str, has_callback: bool) -> None:
        super().__init__(name=f"{way} at {url}, {has_callback=}", daemon=True)
        self.url, self._way = url, getattr(self, way)
        self.seen: list[bytes | str] = []
        self._options: dict[str, Any] = (
            {"on_missed": lambda _: self.seen.append("gap")} if has_callback else {}
        )
        self.done, self.is_subscribed = threading.Event(), False

    def take(self, message: Any) -> None:
        if message is None or message["type"].endswith("subscribe"):
            return
        if message["type"] == "missed":
            self.seen.append("gap in the stream" if self._options else "gap")
        elif message["data"] == b"stop":
            self.done.set()
        else:
            self.seen.append(message["data"])

    def run(self) -> None:
        if inspect.iscoroutinefunction(self._way):
            return asyncio.run(self._run_async())
        with shmcache.connect(self.url, timeout=60) as client, client.pubsub(**self._options) as pubsub:
            pubsub.subscribe(**{CHANNEL: self.take if self._way == self.in_thread else None})
            self.is_subscribed = True
            self._way(pubsub)

    async def _run_async(self) -> None:
        async with (
            shmcache.aio.connect(self.url, timeout=60) as client,
            client.pubsub(**self._options) as pubsub,
        ):
            await pubsub.psubscribe(**{CHANNEL + "*": self.take if self._way == self.in_task else None})
            self.is_subscribed = True
            await self._way(pubsub)

    def poll(self, pubsub: Any) -> None:
        while not self.done.is_set():
            self.take(pubsub.get_message())
            time.sleep(0.05)

    def wait(self, pubsub: Any) -> None:
        while not self.done.is_set():
            self.take(pubsub.get_message(ignore_subscribe_messages=True, timeout=1))

    def listen(self, pubsub: Any) -> None:
        for message in pubsub.listen():
            self.take(message)
            if self.done.is_set():
                pubsub.unsubscribe()

    def in_thread(self, pubsub: Any) -> None:
        thread = (
            pubsub.run_in_thread(0.1, True) if self._options else pubsub.run_in_thread(self.take, daemon=True)
        )
        self.done.wait()
        thread.stop()
        thread.join()

    async def poll_async(self, pubsub: Any) -> None:
        while not self.done.is_set():
            self.take(await pubsub.get_message())
            await asyncio.sleep(0.05)

    async def cancel_async(self, pubsub: Any) -> None:
        while not self.done.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.3):
                    self.take(await pubsub.get_message(timeout=None))

    async def listen_async(self, pubsub: Any) -> None:
        async for message in pubsub.listen():
            self.take(message)
            if self.done.is_set():
                await pubsub.punsubscribe()

    async def in_task(self, pubsub: Any) -> None:
        task = asyncio.create_task(pubsub.run())
        await asyncio.to_thread(self.done.wait)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


def all_loops(url: str) -> list[Loop]:
    ways = ("poll", "wait", "listen", "in_thread", "poll_async", "cancel_async", "listen_async")
    with_callback = ("poll", "listen", "in_thread", "listen_async", "in_task")
    return [Loop(url, way, False) for way in ways] + [Loop(url, way, True) for way in with_callback]
