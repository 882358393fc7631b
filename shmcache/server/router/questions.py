"""The requests that the native threads leave to Python: control calls, and a cluster's rare refusals."""

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from ... import _engine
from ...errors import ProtocolError, ResponseError, ShmcacheError
from ...limits import OUTCOMES_IDS_MAX
from ...protocol.shm.replication import RELAY_CALLS
from ...protocol.wire import codec, frames
from ...protocol.wire.clocks import now_us
from ...protocol.wire.topology import presumed_table, relay_addresses, topology
from ..common.stats import router_stats
from .cluster_view import describe
from .forwarder import Message
from .instance_view import InstanceView
from .observers import Observers


@dataclass
class Questions:
    native: _engine.Router
    view: InstanceView
    observers: Observers
    public: Callable[[str], str]
    """`Settings.public`."""
    figures: Callable[[], dict[str, int]]
    start_relay: Callable[[], None]
    node: str = ""
    """`RouterSettings.node`."""
    run: bytes = field(default_factory=lambda: os.urandom(8))
    """Tells this router process from its successors."""

    def decide(self, message: Message, curve_key: bytes) -> None:
        """Answer the request or let it pass. Its client's later requests wait until then."""
        header, passes = frames.unpack_header(message[-2]), False
        try:
            passes = (
                self._passes_control(message, curve_key)
                if header.flags & frames.CONTROL
                else self._check(message, header)
            )
        except ProtocolError as error:
            self.native.refuse(message, "PROTOCOL", str(error))
        except ResponseError as error:
            self.native.refuse(message, error.code, error.message)
        self.native.resume(message, passes)

    def _check(self, message: Message, header: frames.Header) -> bool:
        """Raises ResponseError for a read that only a cluster's current primary may answer."""
        cluster, is_replica = self.view.cluster, self.view.replication.is_replica
        assert cluster is not None
        if not is_replica and (refusal := cluster.refuse_read(header.flags, message[-1])):
            raise ResponseError(*refusal)
        return True

    def _passes_control(self, message: Message, curve_key: bytes) -> bool:
        """Answer a call that concerns the router. True if it is one for a worker."""
        call, arguments = codec.decode_control(message[-1])
        tell = partial(self._tell, message)
        opens = call == "clock" and arguments.get("open") is True
        has_session = self.native.check_session(message, curve_key, opens)
        if has_session is False:
            raise ResponseError("NOSESSION", "the connection has no open session; not executed")
        if call == "topology":
            tell(self._topology(is_compact=arguments.get("compact") is True))
        elif call == "clock":
            snapshot = self.view.snapshot
            session = {"router": self.run, "message_bytes": snapshot.shards[0].message_bytes}
            session |= {"node": self.node} | self.view.replication.epoch_fields
            tell({"us": now_us(), "release": snapshot.release, **(session if has_session else {})})
        elif call == "outcomes":
            tell(self._outcomes(arguments.get("token"), arguments.get("ids"), curve_key))
        elif call == "channels":
            tell({"endpoints": self._hub_endpoints()} | ({"in_cluster": True} if self.view.cluster else {}))
        elif call == "stats" and arguments.get("router"):
            tell(router_stats(self.figures()))
        elif call in ("overview", "clients"):
            if not self.observers.ask(call, tell):
                raise ResponseError("UNAVAILABLE", "too many monitoring requests at once")
        elif call == "replication":
            tell(self._relay_addresses())
        elif call in RELAY_CALLS:
            raise ProtocolError(f"{call!r} is reserved for the relay and its workers")
        else:
            if call == "administer":
                # Here, because to the worker this router is a process of its own host.
                message[-1] = codec.encode_control(call, {**arguments, "by_router": True})
            return True
        return False

    def _outcomes(self, token: object, ids: object, curve_key: bytes) -> list[list[bytes] | str] | None:
        if not isinstance(token, bytes):
            raise ProtocolError("outcomes: `token` must be a binary string")
        if not isinstance(ids, list) or len(ids) > OUTCOMES_IDS_MAX:
            raise ProtocolError(f"outcomes: `ids` must be an array of at most {OUTCOMES_IDS_MAX} request ids")
        if not all(type(one) is int and one >= 0 for one in ids):
            raise ProtocolError("outcomes: `ids` must be unsigned integers")
        return self.native.outcomes(token, curve_key, ids)

    def _topology(self, *, is_compact: bool) -> dict[str, Any]:
        view, replication = self.view, self.view.replication
        primary = presumed_table(replication.primary_table) if view.upstream.forwards else None
        result = topology(view.snapshot, primary, is_compact=is_compact)
        if replication.is_replicated:
            result["is_replicated"] = True
        if (cluster := view.cluster) is not None:
            own = {"has_lease": cluster.has_lease(), "served": cluster.served(), "hub": self._hub_endpoints()}
            result["cluster"] = describe(cluster.memory()) | own
        return result

    def _relay_addresses(self) -> dict[str, str]:
        snapshot = self.view.snapshot
        try:
            return {name: self.public(one) for name, one in relay_addresses(snapshot.instance).items()}
        except ShmcacheError as error:
            if not any(endpoint.startswith("tcp://") for endpoint in snapshot.router_endpoints):
                raise ResponseError("ERR", str(error)) from None
        # The instance has had no replica so far.
        self.start_relay()
        raise ResponseError("UNAVAILABLE", "the relay of this instance is starting; try again")

    def _hub_endpoints(self) -> list[str]:
        return [self.public(endpoint) for endpoint in self.view.snapshot.hub_endpoints[2:4]]

    def _tell(self, message: Message, result: Any) -> None:
        if isinstance(result, BaseException):
            self.native.refuse(message, "UNAVAILABLE", str(result))
            return
        request = frames.unpack_header(message[-2])
        header = frames.pack_header(0, request.slot, self.view.snapshot.epoch, request.request_id)
        self.native.answer([*message[:-2], header, codec.encode_results([result])])
