"""Warnings about lost messages. Subscribers' reports cause at most one per channel and CHANNEL_EVENT_S."""

import json
from collections import Counter
from typing import Any

from ..._engine import HubCore
from ...limits import CHANNEL_EVENT_S, CHANNEL_STATS_MAX
from ...protocol.redaction import redacted
from ...protocol.wire.channels import EVENTS_CHANNEL, name_of


class Losses:
    def __init__(self, core: HubCore, log: Any) -> None:
        self._core, self._log = core, log
        self._warned: dict[bytes, float] = {}
        self.unreported: Counter[bytes] = Counter()
        self._long_names = 0

    def report_long_name(self, channel: bytes) -> None:
        """Count a notification whose channel name does not fit into a message, and log at powers of two."""
        self._long_names += 1
        if self._long_names.bit_count() == 1:
            name = redacted(channel)
            self._log.warning(
                "keyspace notification dropped: the key is too long", channel=name, total=self._long_names
            )

    def report(self, topic: bytes, count: int, now: float) -> None:
        self._core.count_dropped(topic, count)
        self.unreported[topic] += count
        self._warn([topic], now)

    def warn(self, now: float) -> None:
        """Publish and log what each channel has lost since its last warning."""
        self._warn(list(self.unreported), now)
        if len(self._warned) > CHANNEL_STATS_MAX:
            self._warned = {topic: at for topic, at in self._warned.items() if now - at < CHANNEL_EVENT_S}

    def _warn(self, topics: list[bytes], now: float) -> None:
        for topic in topics:
            if now - self._warned.get(topic, -CHANNEL_EVENT_S) < CHANNEL_EVENT_S:
                continue
            self._warned[topic] = now
            name, count = name_of(topic).decode("utf-8", "replace"), self.unreported.pop(topic)
            event = {"event": "dropped", "kind": topic[:1].decode("latin-1"), "channel": name, "count": count}
            self._core.announce(EVENTS_CHANNEL, json.dumps(event).encode())
            digest = redacted(name_of(topic))
            self._log.warning("a subscriber is too slow: messages dropped", channel=digest, count=count)
