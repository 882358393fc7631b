"""Executes the steps of an exchange on `memory://` in an asyncio loop, as `memory` does for threads."""

import asyncio
import contextlib
import time
from collections.abc import Generator
from typing import Any, TypeVar

from ..routing.exchange import Reply, Send, Step
from ..routing.memory import MemoryInstance
from .loop import Channel, LoopChannels
from .loop_inbox import Inbox, wait_for_reply
from .memory import Call, Frame

_Result = TypeVar("_Result")


class LoopMemoryChannels(LoopChannels):
    def __init__(self, memory: MemoryInstance) -> None:
        super().__init__()
        self._memory = memory

    def _of_this_loop(self) -> LoopChannels:
        """There is no socket that would belong to one loop."""
        return self

    async def _drive(
        self, steps: Generator[Step, object, _Result], inbox: Inbox, sent: list[Any], used: dict[str, Channel]
    ) -> _Result:
        loop = self.loop = asyncio.get_running_loop()

        def receive(frame: Frame) -> None:
            if asyncio._get_running_loop() is loop:
                return inbox.put(Reply(*frame))
            # The loop may be closed.
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(inbox.put, Reply(*frame))

        call = Call(self._memory, receive)
        answer: object = None
        has_waited = False
        try:
            while True:
                step = steps.send(answer)
                if type(step) is Send:
                    answer = call.send(step)
                    continue
                try:
                    seconds = 0.0 if inbox.replies else call.next_look(step.until)
                    if not inbox.replies:
                        has_waited = True
                        await wait_for_reply(inbox, time.monotonic() + seconds)
                    answer = inbox.replies.pop(0) if inbox.replies else None
                except asyncio.CancelledError as cancelled:
                    if not step.catches:
                        raise
                    answer = cancelled
        except StopIteration as stop:
            result: _Result = stop.value
        finally:
            steps.close()
            call.end()
        if not has_waited and self.owes_a_turn():
            await asyncio.sleep(0)
        return result
