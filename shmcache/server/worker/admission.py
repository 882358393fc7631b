"""Hands requests to the engine, which admits them and sends or holds their replies (its module `serving`).

This module decides nothing. It supplies what the engine cannot see: a request's options, the current refusal,
and how far the disk is.
"""

from functools import partial
from typing import Any, Final

from ... import _engine
from ...limits import DURABLE_WAIT_S_MAX, HELD_QUEUES_MAX, HELD_REPLIES_MAX
from ...protocol.wire import frames
from ...protocol.wire.needs import ack_level
from ..common.settings import WorkerSettings
from .listener import Doors, Message
from .replication import Replicating, split_options
from .waiters import Waiters

_ACK_OPTIONS: Final = {"ack", "ack_timeout_ms"}
_TIMEOUT_MS_MAX: Final = (1 << 32) - 1


class Admission:
    def __init__(
        self,
        owner: _engine.Owner,
        settings: WorkerSettings,
        doors: Doors,
        replicating: Replicating,
        waiters: Waiters,
    ) -> None:
        self._owner, self._doors, self._lines = owner, doors, doors.lines
        self._replicating, self._waiters = replicating, waiters
        ack_ms = min(settings.ack_timeout_ms, _TIMEOUT_MS_MAX)
        self._learned: set[bytes] = set()
        timeouts_ms = ack_ms, int(DURABLE_WAIT_S_MAX * 1000)
        self._lines.limit_held(timeouts_ms, HELD_REPLIES_MAX)
        self._lines.set_disk_path(replicating.disk.path)

    def submit(self, message: Message, header: frames.Header, ticket: int) -> _engine.Suspended | None:
        """Returns the batch if it waits for room. Raises ProtocolError for malformed options."""
        payload = message[-1]
        options, batch = split_options(payload) if header.flags & frames.OPTIONS else ({}, payload)
        encoded, ack = payload[: len(payload) - len(batch)], self._ack(options)
        meaning = ack, options.get("reply_bytes")
        only_asks_acks = options and ack[0] and options.keys() <= _ACK_OPTIONS
        is_learnable = only_asks_acks or options.keys() == {"reply_bytes"}
        if is_learnable and encoded not in self._learned and len(self._learned) < HELD_QUEUES_MAX:
            self._learned.add(encoded)
            self._lines.learn(encoded, meaning)
        refusal = self._replicating.refuse(header.flags, options)
        run = partial(self._lines.submit, self._owner, message, batch, meaning, refusal)
        job = self._waiters.execute(message, run, ticket)
        if job is not None:
            message[-1] = encoded
        self._doors.flush()
        return job

    def resume(self, message: Message, job: _engine.Suspended, may_evict: bool, may_borrow: bool) -> bool:
        """Continue a batch that has waited for room. False if it waits again."""
        header = frames.unpack_header(message[-2])
        options = split_options(message[-1])[0] if message[-1] else {}
        refusal = self._replicating.refuse(header.flags, options)
        is_done = self._lines.resume(self._owner, message, job, (may_evict, may_borrow), refusal)
        self._doors.flush()
        return is_done

    def abandon(self, message: Message, job: _engine.Suspended, text: str) -> None:
        self._lines.abandon(self._owner, message, job, text)
        self._doors.flush()

    def admits_call(self, message: Message) -> bool:
        """Whether a control call may be executed. If not, it has been refused."""
        is_admitted = self._lines.admit_call(self._owner, message)
        self._doors.flush()
        return is_admitted

    def count_acks(self, message: Message, options: dict[str, Any]) -> None:
        """Answer the control call `wait` when the replicas have the whole log, or at its timeout."""
        self._lines.count_acks(self._owner, message, self._ack(options))
        self.review()

    def _ack(self, options: dict[str, Any]) -> tuple[int, int | None]:
        timeout_ms = options.get("ack_timeout_ms")
        if timeout_ms is not None:
            timeout_ms = int(min(max(float(timeout_ms), 0), _TIMEOUT_MS_MAX))
        return ack_level(self._replicating.ack_of(options)), timeout_ms

    def review(self) -> None:
        """Have the engine answer the held replies that are due."""
        replicating, lines = self._replicating, self._lines
        replicating.is_rung = False
        if not lines.held:
            return
        lines.durable = replicating.disk.position()
        lines.release(self._owner, replicating.disk.trouble())
        self._doors.flush()
        if lines.held and replicating.hear():
            # An acknowledgement may have arrived before there was a socket to announce it.
            self.review()
