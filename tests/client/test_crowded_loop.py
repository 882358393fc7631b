"""Thousands of tasks that wait for one connection."""

import asyncio
import math
from types import SimpleNamespace

from shmcache._engine import LinePool
from shmcache.client.routing.exchange import Send
from shmcache.client.transport import loop_socket
from shmcache.client.transport.connection import Connection
from shmcache.client.transport.loop_inbox import Inbox


def test_a_handshake_goes_on_during_a_long_turn_but_not_once_for_each_task(monkeypatch):
    clock, steps = SimpleNamespace(now=0.0, monotonic=lambda: clock.now), []
    link = SimpleNamespace(
        connect=lambda: steps.append(clock.now), awaited=lambda: (-1, 0), close=lambda: None, poll_s=math.inf
    )
    monkeypatch.setattr(loop_socket, "time", clock)
    monkeypatch.setattr(
        loop_socket, "new_connection", lambda *_: Connection(lambda *_: link, clock.monotonic)
    )

    async def main():
        socket = loop_socket.LoopSocket("", asyncio.get_running_loop(), None, LinePool())

        async def call(number):
            clock.now += 0.001
            await socket.send(Send("", number, b"", b""), Inbox())

        await asyncio.gather(*map(call, range(900)))
        socket.close()

    asyncio.run(main())
    assert 10 < len(steps) < 50
