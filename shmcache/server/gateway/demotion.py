"""Unblocking clients when the instance becomes a replica. As in Redis, their connections close then."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from ...errors import ReadOnly, Unblocked
from ...limits import RESP_LOG_LOOK_MS


class Demotion:
    """Polls the role, while a client of this gateway process is blocked."""

    def __init__(self, gateway: Any) -> None:
        self._gateway = gateway
        self._unblock: dict[int, Callable[[], object]] = {}
        """By client id."""
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, client: Any, unblock: Callable[[], object]) -> None:
        """Inside `blocking`: `unblock` must make the command raise `Unblocked`."""
        if client.id in self._unblock:
            self._unblock[client.id] = unblock
            self._schedule()

    def unblock(self, client: Any) -> bool:
        """End a blocking command as at a demotion. False if the client has none that began on a primary."""
        if (unblock := self._unblock.get(client.id)) is not None:
            unblock()
        return unblock is not None

    @contextlib.contextmanager
    def blocking(self, client: Any, *, may_repeat: bool = False) -> Iterator[None]:
        """Around a command that may block. A command that starts on a replica is left alone.

        `may_repeat`: in a cluster it ends with READONLY, which Sentinel clients repeat at the new primary.
        """
        if not self._gateway.route.takes_writes:
            yield
            return
        self._unblock[client.id] = lambda: None
        try:
            yield
        except ReadOnly:
            client.close_after_reply()
            if may_repeat and self._gateway.node is not None:
                raise self._gateway.node.not_primary() from None
            raise Unblocked.by_demotion() from None
        finally:
            del self._unblock[client.id]

    def _schedule(self) -> None:
        if self._timer is None:
            self._timer = self._gateway.loop.call_later(RESP_LOG_LOOK_MS / 1000, self._poll)

    def _poll(self) -> None:
        self._timer = None
        # The relay may have been started since the directory was read.
        self._gateway.attachment()
        if not self._gateway.route.takes_writes:
            for unblock in list(self._unblock.values()):
                unblock()
        if self._unblock:
            self._schedule()
