"""The router's lines to the workers: made, and made anew, without waiting for anybody."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ... import _engine
from ...limits import ROUTER_BACKLOG_BYTES_MAX, ROUTER_POLL_MS
from ...protocol.wire.lines import Opening
from ..common.network.poller import Selector

_OPEN_MS: Final = 5
"""How long a worker that is busy may keep this process."""


class WorkerLines:
    """A line to the worker of each shard, as long as the directory names one."""

    def __init__(
        self, selector: Selector, reached: Callable[[int], None], answered: Callable[[int, bytes, bytes], None], lost: Callable[[int, int], None], log: Any
    ) -> None:
        """`reached`: the worker can be sent something. `answered`: shard, header, payload. `lost`: the line to a shard's worker has ended, which had taken all up to
        that position; it is made anew.
        """
        self._selector, self._reached, self._answered, self._lost, self._log = selector, reached, answered, lost, log
        self._endpoints: dict[int, tuple[str, int]] = {}
        """Where the workers listen, and their pids."""
        self._openings: dict[int, Opening] = {}
        self._lines: dict[int, _engine.Line] = {}
        self._owed: dict[int, int] = {}
        """How many answers each line owes."""
        self._asked: set[int] = set()
        """Shards that were sent something since `look`."""
        self._again_at = 0.0

    def lead(self, shard: int, endpoint: str | None, pid: int = 0) -> None:
        """The worker is there now, or nowhere."""
        self._end(shard)
        self._endpoints.pop(shard, None)
        if endpoint is not None:
            self._endpoints[shard] = endpoint, pid
            self._open(shard)

    @property
    def is_complete(self) -> bool:
        """Whether every worker that the directory names has a line."""
        return len(self._lines) == len(self._endpoints)

    def retry(self) -> None:
        """Ask again for the lines that are missing; to be called often."""
        if self.is_complete or time.monotonic() < self._again_at:
            return
        for shard in self._endpoints:
            if shard not in self._lines and shard not in self._openings:
                self._open(shard)

    def _open(self, shard: int) -> None:
        self._again_at = time.monotonic() + ROUTER_POLL_MS / 1000
        endpoint, pid = self._endpoints[shard]
        try:
            opening = Opening(endpoint, waits=False, is_router=True, open_ms=_OPEN_MS)
        except OSError as error:
            self._log.debug("no shared-memory channel to a worker yet", shard=shard, reason=str(error))
            return
        if opening.pid != pid:
            # Its successor, at the same path: the directory will tell.
            return opening.close()
        self._openings[shard] = opening
        self._selector.add_bell(opening.fileno(), partial(self._opened, shard))

    def _opened(self, shard: int) -> None:
        opening = self._openings.pop(shard)
        self._selector.remove_bell(opening.fileno())
        try:
            line = opening.line()
        except (OSError, _engine.EngineError) as error:
            self._log.debug("a worker refused a shared-memory channel", shard=shard, reason=str(error))
            line = None
        if line is None:
            opening.close()
            return
        self._lines[shard], self._owed[shard] = line, 0
        self._selector.add_bell(line.fileno(), partial(self.hear, shard))
        self._reached(shard)
        # Having looked once, it is rung for.
        self._asked.add(shard)

    def send(self, shard: int, message: list[bytes]) -> int:
        """The position behind it; 0: it is not sent."""
        line = self._lines.get(shard)
        if line is None or line.sent - line.taken > ROUTER_BACKLOG_BYTES_MAX:
            return 0
        self._asked.add(shard)
        try:
            line.send(*message)
        except _engine.LineGone:
            return 0
        self._owed[shard] += 1
        return line.sent

    def look(self) -> None:
        """After something was sent: take the answers that come at once. The others are rung for."""
        asked, self._asked = self._asked, set()
        for shard in asked:
            if shard in self._lines:
                self._take(shard, self._lines[shard].linger)
            self.hear(shard)

    def hear(self, shard: int) -> None:
        """Take what has come."""
        if shard in self._lines:
            self._take(shard, self._lines[shard].take, until_empty=True)

    def _take(self, shard: int, take: Callable[[], tuple[bytes, bytes] | None], *, until_empty: bool = False) -> None:
        try:
            while (until_empty or self._owed[shard] > 0) and (found := take()) is not None:
                self._owed[shard] -= 1
                self._answered(shard, *found)
        except _engine.LineGone:
            taken = self._lines[shard].taken
            self._end(shard)
            self._again_at = time.monotonic() + ROUTER_POLL_MS / 1000
            self._lost(shard, taken)

    def _end(self, shard: int) -> None:
        if (opening := self._openings.pop(shard, None)) is not None:
            self._selector.remove_bell(opening.fileno())
            opening.close()
        if (line := self._lines.pop(shard, None)) is not None:
            self._selector.remove_bell(line.fileno())

    def close(self) -> None:
        for shard in list(self._endpoints):
            self.lead(shard, None)
