"""Thousands of tasks that wait for one connection."""

import asyncio
import math
import time
from types import SimpleNamespace

from shmcache._engine import LinePool
from shmcache.client.routing.exchange import Send
from shmcache.client.transport import loop_socket
from shmcache.client.transport.connection import Connection
from shmcache.client.transport.loop_inbox import Inbox, SharedTimer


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


def test_each_wait_on_a_shared_timer_ends_at_its_own_time():
    async def main():
        timer, now = SharedTimer(), time.monotonic()
        late, first, second = (timer.wait(Inbox(), now + delay) for delay in (3600, 0, 0.02))
        await asyncio.wait_for(asyncio.gather(first, second), 30)
        assert time.monotonic() >= now + 0.02
        assert not late.done()

    asyncio.run(main())
