"""Brings the data of one primary of the target to its disk, also from another host."""

import contextlib
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from shmcache.client.routing.exchange import Request, exchange, sole
from shmcache.errors import InstanceNotFound, ProtocolError
from shmcache.protocol.shm.persistence import PersistenceRegion
from shmcache.protocol.wire import frames
from shmcache.protocol.wire.codec import encode_control

from ..common.folder import keeper_call


class Primary(NamedTuple):
    client: Any
    instance: str | None
    """Its name, unless the client reaches it through its router. A local instance may have no router."""

    def save(self, say: Callable[[str], None]) -> None:
        """Does nothing without persistence, which SAVE would turn on. Raises ShmcacheError."""
        has_persistence, now_s = self._persistence()
        if not has_persistence:
            return
        say("saving the target")
        if not self._await_fsync():
            self.client.save()
            # An earlier release's SAVE joins a running snapshot even if that lacks the last writes.
            if self._snapshot_began_ms() < int(now_s * 1000):
                self.client.save()

    def _await_fsync(self) -> bool:
        options = self.client.config_get("append*")
        if options["appendonly"] == "yes" and options["appendfsync"] != "no":
            # An earlier release has no WAITAOF.
            with contextlib.suppress(ProtocolError):
                return bool(self.client.waitaof(1, 0, 0)[0])
        return False

    def _persistence(self) -> tuple[bool, float]:
        """Whether it has any, also while its keeper is down, and the Unix time on its host."""
        if self.instance is None:
            overview = self._overview()
            return overview["aof"] is not None, overview["time"]
        try:
            PersistenceRegion.open(self.instance).close()
        except InstanceNotFound:
            # An instance that has stopped has no region either.
            self.client.ping()
            return False, time.time()
        return True, time.time()

    def _snapshot_began_ms(self) -> int:
        """Of the latest finished one; 0 if it is unknown."""
        if self.instance is None:
            keeper = self._overview()["keeper"]
        else:
            keeper = keeper_call(self.instance, "status", timeout=self.client.timeout)
        return int(keeper["last_snapshot"]["began_ms"]) if keeper and keeper["last_snapshot"] else 0

    def _overview(self) -> dict[str, Any]:
        client, route = self.client, self.client._route
        request = Request(0, route.slots.slot_of[0], frames.CONTROL, encode_control("overview", {}))
        client._drive(exchange(route, [request], client._deadline(None)))
        return dict(sole(request))
