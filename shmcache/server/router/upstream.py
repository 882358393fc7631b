"""The writes of a forwarding replica that wait for a primary. `Forwarder` sends them. No I/O."""

import time
from collections import deque
from collections.abc import Callable
from typing import Final

from ..._engine import plan_refusal
from ...limits import ROUTER_BACKLOG_BYTES_MAX
from ...protocol.wire import frames
from .cluster_view import ClusterView
from .forwarder import Forwarder, Message, Primary
from .replication_view import ReplicationView
from .upstream_writes import OpenLink

_UNREACHED: Final = "UNAVAILABLE", "no primary can be reached; not executed"


class Upstream:
    def __init__(
        self,
        finish: Callable[[Message, int, Message | None], None],
        refuse: Callable[[Message, str, str], None],
        connect: Callable[[Primary], OpenLink | None],
        replication: ReplicationView,
        cluster: ClusterView | None,
        wait_s: float,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`finish` is called once for each write. `wait_s`: how long one waits for a primary."""
        self._finish, self._replication, self._cluster = finish, replication, cluster
        self._send_refusal, self._wait_s, self._clock = refuse, wait_s, clock
        self._forwarder = Forwarder(connect, replication, finish, lambda: round(clock() * 1e6))
        self.forwards = False
        """Whether writes belong here."""
        self._backlog: deque[tuple[float, Message, bytes]] = deque()
        """With the monotonic time at which each is refused, and its CURVE key."""
        self._backlog_bytes = 0

    @property
    def waiting(self) -> int:
        return len(self._backlog)

    @property
    def is_idle(self) -> bool:
        """Whether `tick` has nothing to do."""
        return not self.forwards and not self._backlog and self._forwarder.is_idle

    @property
    def awaits_replication(self) -> bool:
        """Whether a reply or a request waits for something that only shared memory tells."""
        return self._forwarder.is_holding or bool(self._backlog)

    def follow_primary(self) -> None:
        """Take note of a changed role or primary."""
        if (primary := self._replication.primary()) != self._forwarder.primary:
            self._forwarder.follow(primary)
            self.forwards = self._forwarder.is_active
            self._review()

    def write(self, message: Message, key: bytes = b"") -> None:
        """The thread may have passed it on just before a role change."""
        header = frames.unpack_header(message[-2])
        epoch = self._cluster.memory().state.epoch if self._cluster else None
        table_code = self._replication.primary_table.code
        refusal = plan_refusal(
            header.epoch, epoch, table_code, is_forwarded=True, is_direct=len(message) == 3
        )
        if not self.forwards or refusal:
            self._refuse(message, *(refusal if refusal and self.forwards else _UNREACHED))
        elif not self._backlog and self._forwarder.is_ready:
            if not self._forwarder.send(message, header):
                self._refuse(message, *_UNREACHED)
        elif self._backlog_bytes + len(message[-1]) > ROUTER_BACKLOG_BYTES_MAX:
            self._refuse(message, *_UNREACHED)
        else:
            self._backlog.append((self._clock() + self._wait_s, message, key))
            self._backlog_bytes += len(message[-1])

    def tick(self) -> None:
        """Probe the primary, and refuse what has waited too long. To be called often."""
        self._forwarder.tick()
        if self._backlog:
            self.resume()
        while self._backlog and self._backlog[0][0] <= self._clock():
            message = self._backlog.popleft()[1]
            self._backlog_bytes -= len(message[-1])
            self._refuse(message, *_UNREACHED)

    def resume(self) -> None:
        """Release the replies and send the writes that need wait no longer."""
        self._forwarder.release()
        if self._backlog and self._forwarder.is_ready:
            self._review()

    def revoke(self, keys: frozenset[bytes]) -> None:
        """Refuse the waiting writes of these keys."""
        waiting, self._backlog = self._backlog, deque(one for one in self._backlog if one[2] not in keys)
        for _, message, key in waiting:
            if key in keys:
                self._backlog_bytes -= len(message[-1])
                self._refuse(message, *_UNREACHED)

    def close(self) -> None:
        self._forwarder.close()
        self.forwards = False
        self._review()

    def _review(self) -> None:
        """The primary may be another one than the waiting writes were planned for."""
        waiting, self._backlog, self._backlog_bytes = self._backlog, deque(), 0
        for _, message, key in waiting:
            self.write(message, key)

    def _refuse(self, message: Message, code: str, text: str) -> None:
        self._finish(message[:-2], frames.request_id_of(message[-2]), None)
        self._send_refusal(message, code, text)
