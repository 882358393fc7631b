"""Brings the data of one primary of the target to its disk, also from another host."""

from collections.abc import Callable
from typing import Any, NamedTuple

from shmcache.client.routing.exchange import Request, exchange, sole
from shmcache.errors import InstanceNotFound
from shmcache.protocol.shm.persistence import PersistenceRegion
from shmcache.protocol.wire import frames
from shmcache.protocol.wire.codec import encode_control


class Primary(NamedTuple):
    client: Any
    instance: str | None
    """Its name, unless the client reaches it through its router. A local instance may have no router."""

    def save(self, say: Callable[[str], None]) -> None:
        """Does nothing without persistence, which SAVE would turn on. Raises ShmcacheError."""
        if not self._has_persistence():
            return
        say("saving the target")
        if not self._await_fsync():
            self.client.save()

    def _await_fsync(self) -> bool:
        options = self.client.config_get("append*")
        if options["appendonly"] == "yes" and options["appendfsync"] != "no":
            return bool(self.client.waitaof(1, 0, 0)[0])
        return False

    def _has_persistence(self) -> bool:
        """Also while its keeper is down."""
        if self.instance is None:
            return self._overview()["aof"] is not None
        try:
            PersistenceRegion.open(self.instance).close()
        except InstanceNotFound:
            # An instance that has stopped has no region either.
            self.client.ping()
            return False
        return True

    def _overview(self) -> dict[str, Any]:
        client, route = self.client, self.client._route
        request = Request(0, route.slots.slot_of[0], frames.CONTROL, encode_control("overview", {}))
        client._drive(exchange(route, [request], client._deadline(None)))
        return dict(sole(request))
