"""Lowers the message limit while a hub of an earlier release is linked, as during a rolling upgrade.

Such a hub discards messages over its own limit. It is recognised by pings and answers that lack `any_size`.
"""

import time

from ..._engine import HubCore
from ...limits import (
    CHANNEL_EARLIER_MESSAGE_BYTES,
    CHANNEL_LINK_LOST_S,
    CHANNEL_LINK_S,
    CHANNEL_MESSAGE_BYTES_MAX,
)
from ..common.settings import HubSettings


def earlier_message_bytes(settings: HubSettings) -> int:
    """An earlier hub does not report its limit, so it is assumed to have this node's options."""
    return CHANNEL_EARLIER_MESSAGE_BYTES if settings.is_message_bytes_default else settings.message_bytes


class EarlierHubs:
    def __init__(self, core: HubCore, message_bytes: int) -> None:
        self._core = core
        self.message_bytes = message_bytes
        self.is_limiting = False
        self._until = self._direct_until = 0.0

    @property
    def has_neighbour(self) -> bool:
        """Only direct links are reported to other hubs, so that two hubs cannot keep each other limited."""
        return time.monotonic() < self._direct_until

    def note(self, *, is_direct: bool) -> None:
        """An earlier hub is linked to this one, or to one of its neighbours."""
        self._until = time.monotonic() + CHANNEL_LINK_LOST_S + CHANNEL_LINK_S
        if is_direct:
            self._direct_until = self._until
        self.is_limiting = True
        self._core.set_linked_message_bytes(self.message_bytes)

    def tick(self, now: float) -> None:
        if self.is_limiting and now >= self._until:
            self.is_limiting = False
            self._core.set_linked_message_bytes(CHANNEL_MESSAGE_BYTES_MAX)
