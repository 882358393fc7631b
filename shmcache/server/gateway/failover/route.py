"""How the gateway of a cluster node reaches the workers."""

from collections.abc import Callable

from ....client.routing.exchange import Request
from ....client.routing.routes import Attachment
from ....errors import OutcomeUnknown, ShmcacheError, Unavailable
from ....protocol.commands import READ_ONLY
from ....protocol.wire import frames
from ..topology import GatewayRoute


class NodeRoute(GatewayRoute):
    """A cluster always forwards the writes of native clients, but those of Redis clients only on request."""

    def __init__(self, instance: str, write_error: Callable[[], ShmcacheError | None], *, forwards: bool):
        """`write_error` says why writes are refused, or None while a retry may succeed."""
        super().__init__(instance, False)
        self._write_error = write_error
        self.may_forward = forwards
        """It is also set for a moment after a planned failover: see `Phase.DRAINING`."""

    @property
    def takes_writes(self) -> bool:
        return self.may_forward or self.replica_age() is None

    def _forwards(self, attachment: Attachment) -> bool:
        return self.may_forward and super()._forwards(attachment)

    def final_error(self, request: Request, refusal: ShmcacheError) -> ShmcacheError | None:
        """See `exchange.Arbiter`."""
        if request.flags & (frames.READ_ONLY | frames.CONTROL):
            return None
        if all(command[0] in READ_ONLY for command in request.commands):
            return None
        if isinstance(refusal, OutcomeUnknown):
            # Not even a SET is repeated: the first one may have been read, and overwritten since.
            return refusal
        return self._write_error() if isinstance(refusal, Unavailable) else None
