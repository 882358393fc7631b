"""A worker's prepared part of a cross-shard transaction, whose coordinator may be gone.

The lowest shard of a transaction is its decider. The other shards do what the decider did, whether or not
they are notified: they see it in its region (`_engine.Decisions`).
"""

import time
from collections import deque
from typing import Any

from ... import _engine
from ...limits import (
    TRANSACTION_ASIDE_BYTES_MAX,
    TRANSACTION_ASIDE_MESSAGES_MAX,
    TRANSACTION_HELD_S_MAX,
    TRANSACTION_LOOK_MS,
)
from ..common.settings import WorkerSettings
from ..common.shard_regions import outcome_of_part
from .replication import Replicating


class Preparing:
    """At most one part at a time: while there is one the worker does nothing else."""

    def __init__(
        self,
        owner: _engine.Owner,
        scripts: _engine.Scripts,
        replicating: Replicating,
        settings: WorkerSettings,
        log: Any,
    ) -> None:
        self._owner, self._scripts, self._replicating, self._log = owner, scripts, replicating, log
        self._settings = settings
        self.token = 0
        """Of what is held; 0: nothing is."""
        self._decider = 0
        self._look_at = self._held_until = 0.0

    def adopt(self, token: int, decider: int) -> None:
        """The coordinating worker is gone, and this shard's part is prepared."""
        self.token, self._decider = token, decider
        self._look_at, self._held_until = 0.0, time.monotonic() + TRANSACTION_HELD_S_MAX

    def wait_ms(self) -> int:
        """How long messages may be waited for until it is time to `look`."""
        left = self._look_at - time.monotonic()
        return int(left * 1000) + 1 if left > 0 else 0

    def look(self) -> None:
        """The coordinator may be gone: end the part if that is due."""
        now = time.monotonic()
        if self._decider == self._settings.shard:
            return self._end(False)
        outcome = outcome_of_part(self._settings, self._decider, self.token, self._held_until, self._log)
        if outcome is None:
            self._look_at = now + TRANSACTION_LOOK_MS / 1000
            return None
        return self._end(outcome)

    def _end(self, commits: bool) -> None:
        if commits:
            self._owner.commit_prepared()
        else:
            self._owner.abandon_prepared()
        self.token = 0
        self._scripts.send_messages()
        self._replicating.ring_tailers()


class Aside:
    """Messages that came while the shard was held."""

    def __init__(self) -> None:
        self.messages: deque[list[bytes]] = deque()
        self._bytes = 0

    def add(self, message: list[bytes]) -> bool:
        """False if there is no room for it."""
        size = len(message[-1])
        is_full = (
            len(self.messages) >= TRANSACTION_ASIDE_MESSAGES_MAX
            or self._bytes + size > TRANSACTION_ASIDE_BYTES_MAX
        )
        # A suspended batch may have run in part, so it cannot be refused as a whole.
        if is_full and not isinstance(message[-1], _engine.Suspended):
            return False
        self._bytes += size
        self.messages.append(message)
        return True

    def take(self) -> list[bytes]:
        """The one that came first."""
        message = self.messages.popleft()
        self._bytes -= len(message[-1])
        return message
