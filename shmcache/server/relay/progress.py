"""The progress of a relay's full syncs, in both directions, and of the slot move that it receives."""

from collections.abc import Iterator
from dataclasses import astuple
from typing import Any

from ...limits import PROGRESS_SAMPLE_S
from ...replication.relay import Relay
from ..common.progress import LoggedProgress

Key = tuple[str, str, str]
"""The operation, `from` or `to`, and the other instance."""


class Transfers:
    def __init__(self, relay: Relay, log: Any) -> None:
        self._relay, self._steering, self._log = relay, relay.steering, log
        self._running: dict[Key, LoggedProgress] = {}
        self._due_at = 0.0

    def tick(self, now: float) -> None:
        if now >= self._due_at:
            self._sample(now)

    def _sample(self, now: float) -> None:
        self._due_at, running = now + PROGRESS_SAMPLE_S, {}
        for key, permille, work in self._measure(now):
            operation, direction, peer = key
            log = self._log.bind(**{direction: peer})
            running[key] = self._running.get(key) or LoggedProgress(operation, log)
            running[key].note(permille or 0, None if permille is None else 1000, work)
        self._running = running

    def _measure(self, now: float) -> Iterator[tuple[Key, int | None, object]]:
        """With the permille, and the `work` of `Estimator.note`."""
        relay = self._relay
        for address, link in relay.roles.links.items():
            if link.stream is not None and (sync := link.stream.sync).copies:
                yield ("full sync", "from", address), sync.permille, (sync.size, sync.walk_steps)
        if any(follower.syncing for follower in relay.node.acks.followers.values()):
            for row in relay.followers.rows(now):
                if row["connected"] and (permille := row["sync_permille"]) is not None:
                    # Before and after the copy the replica walks its own index, which only it can see.
                    work = now if permille in (0, 1000) else None
                    yield ("full sync", "to", row["router"] or row["name"]), permille, work
        mover = self._steering.mover if self._steering else None
        if mover is not None and mover.is_importing and (report := mover.report).phase == "copying":
            yield ("slot move", "from", mover.peer), report.permille, report.copied_bytes

    def to_json(self, now: float) -> list[dict[str, Any]]:
        """For the relay's status."""
        self._sample(now)
        return [one.progress().to_json() | {key[1]: key[2]} for key, one in self._running.items()]

    def incoming(self) -> tuple[Any, ...]:
        """For `RelayReport.progress`."""
        return next((astuple(one.progress()) for key, one in self._running.items() if key[1] == "from"), ())
