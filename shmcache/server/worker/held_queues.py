"""Replies that the engine holds by itself (`_engine.Lines`), in a queue for each thing that they wait for: which may go out, which have waited too long.

Queue 0 is that of batches without options: they wait for the disk, or for as many replicas as the instance asks for. Clients that ask for something else say so in
options; the engine learns those that only ask for replicas when they come for the first time. What it has not learned the worker holds (held_replies.py).
"""

import time
from collections.abc import Iterator
from typing import Any, Final

from ...limits import DURABLE_WAIT_S_MAX, HELD_QUEUES_MAX, TICK_MS_BUSY
from ...protocol.wire.needs import Ack
from .held_replies import reached
from .listener import Doors, Message
from .replication import Replicating

_LEARNED: Final = {"ack", "ack_timeout_ms"}


class HeldQueues:
    """Of one worker."""

    def __init__(self, doors: Doors, replicating: Replicating) -> None:
        self._doors, self._replicating = doors, replicating
        self._wants: list[tuple[Ack, float]] = [(replicating.ack, replicating.ack_timeout_s)]
        """By queue: acknowledgements (0: the disk), and how many seconds they are waited for."""
        self._overdue_at = 0.0

    def learn(self, prefix: bytes, options: dict[str, Any], ack: Ack) -> None:
        """Have the engine hold the replies to batches behind these options, if that is all that they ask for."""
        is_known = self._replicating.has_followers and not self._replicating.disk.holds
        if ack != 0 and is_known and options.keys() <= _LEARNED and len(self._wants) < HELD_QUEUES_MAX:
            self._wants.append((ack, self._replicating.patience_s(options)))
            self._replicating.has_queues = True
            self._doors.hold_behind(prefix)

    def wishes(self, queue: int) -> tuple[Ack, float]:
        """What the replies of a queue wait for, and how many seconds at most."""
        return self._wants[queue]

    def release(self) -> None:
        """Send what need not wait any longer."""
        acks = self._replicating.acks()
        for queue, (ack, _) in enumerate(self._wants):
            position = reached(ack, acks) if ack != 0 else self._replicating.settled()
            if position is not None:
                self._doors.release(queue, position)

    def take_all(self) -> Iterator[Message]:
        """Every held reply; the caller answers them."""
        for queue in range(len(self._wants)):
            for _, message in self._doors.take_held(queue, 0):
                yield message

    def overdue(self) -> Iterator[tuple[Message, int, int, bool]]:
        """Replies that have waited too long, each with the acknowledgements that it has and needs, and whether it is on the disk."""
        now = time.monotonic()
        if now < self._overdue_at:
            return
        self._overdue_at = now + TICK_MS_BUSY / 1000
        acks = self._replicating.acks()
        for queue, (ack, patience_s) in enumerate(self._wants):
            if ack == 0:
                patience_s = 0.0 if self._replicating.disk.trouble() else DURABLE_WAIT_S_MAX
            for position, message in self._doors.take_held(queue, patience_s):
                yield message, sum(at >= position for at in acks.positions), acks.needed(ack), ack != 0
