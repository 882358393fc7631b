"""Several step generators as one, so that a single driver runs them concurrently. No I/O."""

from collections.abc import Generator, Sequence
from typing import Any

from ...errors import ShmcacheError
from ...protocol.wire.frames import request_id_of
from .exchange import Receive, Send, Step, Steps


def parallel(tasks: Sequence[Steps]) -> Generator[Step, Any, list[Any]]:
    """Return the results of all tasks in order. A ShmcacheError that a task raises takes its place."""
    results: list[Any] = [None] * len(tasks)
    sender_of: dict[int, int] = {}
    """The task of each request id."""
    waits_until: dict[int, float] = {}
    answers: dict[int, Any] = dict.fromkeys(range(len(tasks)))
    try:
        while True:
            for number, answer in answers.items():
                waits_until.pop(number, None)
                try:
                    step = tasks[number].send(answer)
                    while isinstance(step, Send):
                        sender_of[step.request_id] = number
                        step = tasks[number].send((yield step))
                    waits_until[number] = step.until
                except StopIteration as end:
                    results[number] = end.value
                except ShmcacheError as error:
                    results[number] = error
            if not waits_until:
                return results
            reply = yield Receive(min(waits_until.values()))
            if reply is None:
                # A task may take silence as evidence, so it is told None only when no reply is unread.
                answers = dict.fromkeys(waits_until)
            else:
                sender = sender_of.get(request_id_of(reply.header), -1)
                answers = {sender: reply} if sender in waits_until else {}
    finally:
        for task in tasks:
            task.close()
