"""Executes the steps of an exchange on `memory://` for threads. `loop_memory` does it for asyncio.

The engine has no thread. So a waiting call wakes whenever a waiter's time may be over, and runs the engine.
"""

import time
from collections.abc import Callable, Generator, Sequence
from queue import Empty, SimpleQueue
from typing import TypeVar

from ..._engine import Embedded
from ...errors import Unsupported
from ...protocol.wire import codec, frames
from ..routing.endpoints import MEMORY_HUB
from ..routing.exchange import POLL_S, Reply, Send, Step
from ..routing.memory import MemoryInstance
from .channels import Channels
from .lines import Sent

_Result = TypeVar("_Result")
Frame = tuple[bytes, bytes]


class Call:
    """The requests of one call. When it ends, none of them waits any longer."""

    def __init__(self, memory: MemoryInstance, receive: Callable[[Frame], None]) -> None:
        self._memory, self._receive = memory, receive
        self._sent: list[tuple[Embedded, int]] = []

    def send(self, step: Send) -> bool:
        if step.header[1] & frames.CONTROL:
            self._receive((frames.pack_header(0, request_id=step.request_id), self._control(step.payload)))
        elif step.endpoint == MEMORY_HUB:
            results = self._memory.hub().execute(step.payload)
            self._receive((frames.pack_header(0, request_id=step.request_id), results))
        else:
            self._sent.append((engine := self._memory.shard().engine, step.request_id))
            engine.send(step.header, step.payload, self._receive)
        return True

    def _control(self, payload: bytes) -> bytes:
        call, arguments = codec.decode_control(payload)
        if call == "wait":
            return codec.encode_results([0])
        if call in ("replay", "dropped"):
            return codec.encode_results([[]])
        if call == "fsyncs":
            return codec.encode_results([{"mark": None, "is_replica": False, "local": None, "rows": 0}])
        command = arguments.get("words", [call])[0]
        hint = (
            "; SHMCACHE_MEMORY and SHMCACHE_POLICY set the limit and the policy"
            if command == "CONFIG"
            else ""
        )
        raise Unsupported(f"{command} needs a server, and memory:// has none: connect to shm://NAME{hint}")

    def next_look(self, until: float) -> float:
        """Answer what is due, and return the seconds that the caller may sleep."""
        due_s = self._memory.shard().engine.catch_up()
        return max(0.0, min(until - time.monotonic(), POLL_S, POLL_S if due_s is None else due_s))

    def end(self) -> None:
        for engine, request_id in self._sent:
            engine.forget(request_id)


def _next_reply(call: Call, replies: "SimpleQueue[Frame]", until: float) -> Reply | None:
    try:
        return Reply(*replies.get(timeout=call.next_look(until) if replies.empty() else None))
    except Empty:
        return None


def _pause(until: float) -> Reply | None:
    """gevent and eventlet poll instead of waiting, and they patch `sleep` but not the queue."""
    time.sleep(max(0.0, until - time.monotonic()))
    return None


class MemoryChannels(Channels):
    def __init__(self, memory: MemoryInstance) -> None:
        super().__init__()
        self._memory = memory

    def run(self, steps: Generator[Step, object, _Result], sent: Sequence[Sent] = ()) -> _Result:
        replies: SimpleQueue[Frame] = SimpleQueue()
        for one in sent:
            assert one.reply is not None
            replies.put(one.reply)
        call = Call(self._memory, replies.put)
        answer: object = None
        owed = len(sent)
        try:
            while True:
                step = steps.send(answer)
                if type(step) is Send:
                    answer, owed = call.send(step), owed + 1
                    continue
                try:
                    answer = _next_reply(call, replies, step.until) if owed else _pause(step.until)
                    owed -= answer is not None
                except BaseException as interrupt:
                    if not step.catches:
                        raise
                    answer = interrupt
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
        finally:
            call.end()
            steps.close()
