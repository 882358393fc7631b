"""What the router decides: where a request goes, what waits, what is refused. No sockets here."""

import struct
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from ..._engine import SENDER_BITS
from ...errors import ProtocolError, ShmcacheError
from ...limits import ROUTER_BACKLOG_BYTES_MAX, WAITERS_MAX
from ...protocol.shm.directory import SLOTS, DirectorySnapshot
from ...protocol.shm.replication import RELAY_CALLS
from ...protocol.waits import is_waiting
from ...protocol.wire import codec, envelopes, frames, plans
from ...protocol.wire.clocks import now_us
from ...protocol.wire.topology import relay_addresses, topology
from ..common.settings import RouterSettings
from ..common.stats import router_stats
from .cluster_view import ClusterView, describe
from .forwarder import MAY_BE_EXECUTED, Forwarder, Primary, Wire
from .replication_view import ReplicationView

Message = list[bytes]
Key = tuple[bytes, int]
"""Route and request id of a request: its identity as long as it is outstanding."""

_READS: Final = tuple(bytes([frames.READ_ONLY | clock]) for clock in (0, frames.HOST_CLOCK))
"""Flags of requests that may take no worker."""
_NOT_PRIMARY: Final = "UNAVAILABLE", "the write was forwarded to a replica; not executed"


@dataclass(slots=True)
class Lane:
    """One shard as the router sees it."""

    generation: int = 0
    serving: bool = False
    """What the directory says of its worker."""
    up: bool = False
    """Whether it can be sent something."""
    draining: bool = False
    """Its worker still answers what it was sent, and takes nothing new."""
    pending: dict[Key, int] = field(default_factory=dict)
    """What was forwarded, and the number that it, or the last one with that id, has on its way to the worker."""
    sent: dict[int, tuple[Message, Key, int]] = field(default_factory=dict)
    """By that number: the route back, and the position behind it in the line."""
    backlog: deque[tuple[float, Message, frames.Header]] = field(default_factory=deque)
    """What waits for a worker to come: with the monotonic time at which it is refused."""
    backlog_bytes: int = 0


class Routing:
    """State and decisions of the router."""

    def __init__(
        self,
        snapshot: DirectorySnapshot,
        settings: RouterSettings,
        send_reply: Callable[[Message], None],
        forward: Callable[[int, Message], int],
        read: Callable[[bytes, bytes], tuple[bytes, bytes] | None] = lambda _header, _payload: None,
        connections: Callable[[], dict[str, int]] = dict,
        clock: Callable[[], float] = time.monotonic,
        start_relay: Callable[[], None] = lambda: None,
        observe: Callable[[str, Callable[[Any], None]], bool] = lambda _call, _reply: False,
        cluster: ClusterView | None = None,
        replication: ReplicationView | None = None,
        connect: Callable[[Primary, Callable[[Message], None]], Wire | None] = lambda _primary, _take: None,
    ) -> None:
        """`forward` gets [header, payload] for a shard, with a number of the router's own, and returns the position behind it in the line.
        0: it is not sent. `read`: the reply to a request that only reads, if it takes no worker. `connect`: as in `Forwarder`.
        `start_relay`: somebody wants to follow this instance. `observe`: `Observers.ask`.
        """
        self._snapshot = snapshot
        self._shard_of = struct.unpack(f"<{SLOTS}H", snapshot.slots)
        # One more than shards: the last one leads to the primary that a replica forwards writes to.
        self._lanes = [Lane() for _ in range(len(snapshot.shards) + 1)]
        self.upstream = len(snapshot.shards)
        self._forwards = False
        self._replication = replication or ReplicationView(snapshot)
        self._forwarder = Forwarder(connect, self._replication, self._forwarded, lambda: round(clock() * 1e6))
        self._unsent: set[tuple[tuple[bytes, ...], int]] = set()
        """Route and request id of the writes that wait for a primary."""
        self._public = settings.public
        self._per_client_max: int = settings.outstanding_per_client
        self._per_shard_max: int = settings.outstanding_per_shard
        self._wait_s: float = settings.unavailable_wait_ms / 1000
        self._send_reply, self._forward, self._read, self._clock = send_reply, forward, read, clock
        self._connections, self._observe, self._cluster = connections, observe, cluster
        self._start_relay = start_relay
        self._per_client: Counter[bytes] = Counter()
        self._waiters: Counter[Key] = Counter()
        """Requests with WAIT. They have a limit of their own, or they would keep out the FILL that they wait for."""
        self._number = 0
        self._late: list[tuple[Message, frames.Header]] = []
        self._late_bytes = 0
        self._is_closing = False
        self._counts: Counter[str] = Counter()

    @property
    def outstanding(self) -> int:
        """Requests that have no answer yet."""
        return self._per_client.total() + self._waiters.total()

    @property
    def forwarded(self) -> int:
        """Those of them that a worker, or the primary, has."""
        return sum(len(lane.pending) for lane in self._lanes) + self._forwarder.outstanding

    @property
    def is_idle(self) -> bool:
        """Whether all workers can be reached, no request is outstanding, and no primary has to be probed."""
        if self._per_client or self._waiters or self._forwards or self._is_closing or not self._forwarder.is_idle:
            return False
        return all(lane.up for lane in self._lanes[:-1])

    @property
    def awaits_replication(self) -> bool:
        """Whether a reply or a request waits for something that only shared memory tells."""
        return self._forwarder.is_holding or bool(self._lanes[self.upstream].backlog)

    def update(self, snapshot: DirectorySnapshot) -> Iterator[tuple[int, str | None]]:
        """Take note of a changed directory; yields (shard, endpoint or None) of every worker that came or
        went.
        """
        self._snapshot = snapshot
        self._shard_of = struct.unpack(f"<{SLOTS}H", snapshot.slots)
        for lane, record in zip(self._lanes[:-1], snapshot.shards, strict=True):
            if record.state == "draining" and lane.serving and record.generation == lane.generation:
                lane.serving, lane.up, lane.draining = False, False, True
            if record.state == "draining" and lane.draining:
                continue
            serving = record.state == "serving"
            if (serving, record.generation) == (lane.serving, lane.generation) and not lane.draining:
                continue
            self._forget(lane)
            lane.serving, lane.draining, lane.generation = serving, False, record.generation
            yield record.shard, record.endpoints[-1] if serving else None

    def _forget(self, lane: Lane) -> None:
        """Whether a request that had been forwarded was executed, nobody knows: its client decides what that means."""
        for key in lane.pending:
            self._settle(key)
        for route, key, _ in lane.sent.values():
            if self._cluster is not None and route[-1] == envelopes.MARK:
                # The other node cannot see that this worker has exited.
                header = frames.Header(0, 0, 0, key[1], 0)
                self._refuse(route, header, "OUTCOMEUNKNOWN", "a worker of the primary has exited" + MAY_BE_EXECUTED)
        lane.pending.clear()
        lane.sent.clear()
        lane.up = False

    def lost(self, shard: int, taken: int) -> None:
        """The line to a worker has ended: what lies behind the position `taken` it never saw."""
        lane = self._lanes[shard]
        refused = [lane.sent.pop(number)[:2] for number, (_, _, end) in list(lane.sent.items()) if end > taken]
        self._forget(lane)
        for route, key in refused:
            header = frames.Header(0, 0, 0, key[1], 0)
            self._refuse(route, header, "UNAVAILABLE", "the worker exited before it received the request; not executed")

    def follow_primary(self) -> None:
        """Take note of a changed role or primary."""
        if (primary := self._replication.primary()) != self._forwarder.primary:
            self._forwarder.follow(primary)
            self._forwards = self._forwarder.is_active
            if self._forwards:
                self._review_unsent()
            else:
                self.expire(everything=True)

    def tick_forwarder(self) -> None:
        """To be called often."""
        self._forwarder.tick()
        self.resume_forwarding()

    def resume_forwarding(self) -> None:
        """Release the replies and send the writes that need wait no longer."""
        self._forwarder.release()
        if self._lanes[self.upstream].backlog and self._forwarder.is_ready:
            self._review_unsent()

    def _review_unsent(self) -> None:
        """Dispatch the writes that wait for a primary again. It may be another one than they were planned for."""
        lane = self._lanes[self.upstream]
        waiting, lane.backlog, lane.backlog_bytes = lane.backlog, deque(), 0
        self._unsent.clear()
        for _, message, header in waiting:
            if message[-2][plans.MARK_AT] == plans.MARK_BYTE and self._refuses_plan(message):
                self._settle((message[0], header.request_id))
            else:
                self._dispatch(self.upstream, message, header)

    def flush(self, shard: int) -> None:
        """The shard's worker can be reached: forward what has waited for it."""
        lane = self._lanes[shard]
        lane.up = True
        waiting, lane.backlog, lane.backlog_bytes = lane.backlog, deque(), 0
        for _, message, header in waiting:
            self._dispatch(shard, message, header)

    def request(self, message: Message) -> None:
        """Handle one message from a client."""
        self._counts["requests"] += 1
        if (len(message) > 4 or self._cluster is not None) and self._is_fenced(message):
            return None
        if len(message) >= 3 and message[-2][plans.MARK_AT] == plans.MARK_BYTE and self._refuses_plan(message):
            return None
        # Behind a write that is under way a read goes the same way.
        if len(message) == 3 and message[1][1:2] in _READS and message[0] not in self._per_client and not self._is_closing:
            found = self._read(message[1], message[2])
            if found is not None:
                self._counts["replies"] += 1
                return self._send_reply([message[0], *found])
        if len(message) < 3:
            return self._refuse(message[:1], None, "PROTOCOL", "malformed message: expected [header][payload]")
        try:
            header = frames.unpack_header(message[-2])
        except ProtocolError as error:
            return self._refuse(message[:-2], None, "PROTOCOL", str(error))
        if header.flags & frames.CONTROL and self._control(message, header):
            return None
        if header.deadline_us and not header.flags & frames.HOST_CLOCK:
            header = frames.to_host_clock(header)
            message[-2] = frames.pack_header(*header)
        if self._is_closing:
            return self._put_aside(message, header)
        shard = self._shard_of[header.slot]
        if self._forwards and not header.flags & (frames.READ_ONLY | frames.CONTROL):
            shard = self.upstream
        client = message[0]
        waits = is_waiting(header.flags, message[-1]) and len(self._waiters) < WAITERS_MAX
        if not waits and self._is_repeated(shard, message, header):
            return None
        # Another node's router speaks for many clients, and has applied the limit to each.
        is_node = self._cluster is not None and message[-3] == envelopes.MARK and not self._forwards
        if not waits and not is_node and self._per_client[client] >= self._per_client_max:
            text = f"{self._per_client_max} requests of this client are outstanding (outstanding_per_client)"
            return self._refuse(message[:-2], header, "LIMIT", text)
        lane = self._lanes[shard]
        sent = self._forwarder.outstanding if shard == self.upstream else max(len(lane.pending), len(lane.sent))
        if sent + len(lane.backlog) >= self._per_shard_max + len(self._waiters):
            text = f"{self._per_shard_max} requests for shard {shard} are outstanding (outstanding_per_shard)"
            return self._refuse(message[:-2], header, "LIMIT", text)
        if waits:
            self._waiters[client, header.request_id] += 1
        else:
            self._per_client[client] += 1
        self._dispatch(shard, message, header)
        return None

    def _is_repeated(self, shard: int, message: Message, header: frames.Header) -> bool:
        """A client that repeats a write gets the reply to its first request.

        A copy could take effect long after that reply: it may wait for room, or reach the next primary.
        """
        if shard == self.upstream:
            key = tuple(message[:-2]), header.request_id
            return self._cluster is not None and (key in self._unsent or self._forwarder.has(key))
        lane = self._lanes[shard]
        number = lane.pending.get((message[0], header.request_id))
        # A program that does not number its requests repeats none.
        if number is None or not header.request_id or header.flags & (frames.READ_ONLY | frames.CONTROL):
            return False
        return lane.sent[number][0] == message[:-2]

    def _is_fenced(self, message: Message) -> bool:
        """Refuse what only a cluster's current primary, or no single node, may answer. A forwarded write keeps a bare envelope."""
        if len(message) < 3:
            return False
        envelope = envelopes.MARK
        if len(message) > 4 and message[-3].startswith(envelopes.MARK):
            envelope, message[-3] = message[-3], envelopes.MARK
        try:
            header = frames.unpack_header(message[-2])
        except ProtocolError:
            return False
        refusal = None
        if envelope != envelopes.MARK:
            # One hop only: replicas that disagree about the primary would pass a write in circles.
            refusal = _NOT_PRIMARY if self._cluster is None or self._forwards else self._cluster.refuse_forwarded(envelope)
        elif self._cluster is not None and header.flags & (frames.READ_ONLY | frames.CONTROL) == frames.READ_ONLY:
            refusal = None if self._replication.is_replica else self._cluster.refuse_read(header.flags, message[-1])
        if refusal is None and self._cluster is not None:
            refusal = self._cluster.refuse_partial(header, message[-1])
        if refusal is not None:
            self._refuse(message[:-2], header, *refusal)
        return refusal is not None

    def _refuses_plan(self, message: Message) -> bool:
        """Refuse a request that its client split by another slot map than the one it would meet."""
        try:
            header = frames.unpack_header(message[-2])
        except ProtocolError:
            return False
        if self._cluster is not None and not plans.is_of_epoch(header.epoch, self._cluster.memory().state.epoch):
            self._refuse(message[:-2], header, "UNAVAILABLE", "the primary has changed; not executed")
            return True
        forwarded = self._forwards and not header.flags & (frames.READ_ONLY | frames.CONTROL)
        table = self._replication.primary_table if forwarded else self._snapshot.table
        if plans.is_current(header.epoch, table.code, forwarded=forwarded, is_direct=len(message) == 3):
            return False
        self._refuse(message[:-2], header, "REPLAN", "the slot map has changed; not executed")
        return True

    def _forwarded(self, route: Message, request_id: int, reply: Message | None) -> None:
        """A request that the forwarder took has ended."""
        self._settle((route[0], request_id))
        if reply is not None:
            self._counts["replies"] += 1
            self._send_reply([*route, *reply])

    def answered(self, shard: int, header: bytes, payload: bytes) -> None:
        """Handle what a shard's worker has answered."""
        lane = self._lanes[shard]
        number = frames.request_id_of(header)
        sent = lane.sent.pop(number, None)
        if sent is None:
            return
        route, key, _ = sent
        if lane.pending.get(key) == number:
            del lane.pending[key]
            self._settle(key)
        if header[1] & frames.ERROR and lane.sent.get(frames.stamp_of(header), ())[:2] == (route, key):
            # SUPERSEDED by a copy of the same request, whose number it names: the client waits for the reply to that.
            return
        self._counts["replies"] += 1
        if route[-1] == envelopes.MARK and not header[1] & frames.ERROR:
            route = [*route[:-1], envelopes.for_reply(self._replication.head_stamps())]
        self._send_reply([*route, frames.renumbered(header, key[1]), payload])

    # --- the end ------------------------------------------------------------------------------------
    def begin_close(self) -> None:
        """From now on nothing is forwarded; what was is still answered."""
        self._is_closing = True

    def _put_aside(self, message: Message, header: frames.Header) -> None:
        """Kept until `close`: a client that were refused now would be back before this router has gone, and what it sent then lost."""
        if self._late_bytes + len(message[-1]) > ROUTER_BACKLOG_BYTES_MAX:
            return self._refuse(message[:-2], header, "UNAVAILABLE", "the router is stopping; not executed")
        self._late_bytes += len(message[-1])
        self._late.append((message, header))

    def close(self) -> None:
        """Refuse all that was not forwarded, for the clients to try again at the next router."""
        self._forwarder.close()
        for lane in self._lanes:
            self._late += [(message, header) for _, message, header in lane.backlog]
            lane.backlog, lane.backlog_bytes = deque(), 0
        late, self._late, self._late_bytes = self._late, [], 0
        for message, header in late:
            self._refuse(message[:-2], header, "UNAVAILABLE", "the router stopped; not executed")

    def expire(self, everything: bool = False) -> None:
        """Refuse what has waited too long for a worker that does not come; or all that waits for the primary."""
        now = self._clock()
        for shard, lane in enumerate(self._lanes):
            while lane.backlog and (lane.backlog[0][0] <= now or (everything and shard == self.upstream)):
                _, message, header = lane.backlog.popleft()
                lane.backlog_bytes -= len(message[-1])
                self._unavailable(shard, message, header)

    def _dispatch(self, shard: int, message: Message, header: frames.Header) -> None:
        lane = self._lanes[shard]
        if shard == self.upstream and not lane.backlog and self._forwarder.is_ready:
            if not self._forwarder.send(message, header):
                self._unavailable(shard, message, header)
        elif lane.up:
            key = (message[0], header.request_id)
            if key in lane.pending:
                # A client that asks again under the same id: one of the two counts.
                self._settle(key)
            self._number += 1
            # While a write waits for room, the worker holds back only the requests with the same bits.
            number = self._number | hash(message[0]) & SENDER_BITS
            if end := self._forward(shard, [frames.renumbered(message[-2], number), message[-1]]):
                lane.sent[number] = message[:-2], key, end
                lane.pending[key] = number
            else:
                lane.pending.pop(key, None)
                self._unavailable(shard, message, header)
        elif lane.backlog_bytes + len(message[-1]) > ROUTER_BACKLOG_BYTES_MAX:
            self._unavailable(shard, message, header)
        else:
            lane.backlog.append((self._clock() + self._wait_s, message, header))
            lane.backlog_bytes += len(message[-1])
            if shard == self.upstream:
                self._unsent.add((tuple(message[:-2]), header.request_id))

    def _unavailable(self, shard: int, message: Message, header: frames.Header) -> None:
        self._settle((message[0], header.request_id))
        self._unsent.discard((tuple(message[:-2]), header.request_id))
        reason = "no primary can be reached" if shard == self.upstream else f"the worker of shard {shard} is not running"
        self._refuse(message[:-2], header, "UNAVAILABLE", f"{reason}; not executed")

    def _settle(self, key: Key) -> None:
        if self._waiters and key in self._waiters:
            if left := self._waiters.pop(key) - 1:
                self._waiters[key] = left
            return
        self._per_client[key[0]] -= 1
        if self._per_client[key[0]] <= 0:
            del self._per_client[key[0]]

    def _control(self, message: Message, header: frames.Header) -> bool:
        """Answer a control call that concerns the router; False if it is one for a worker."""
        try:
            call, arguments = codec.decode_control(message[-1])
        except ProtocolError as error:
            self._refuse(message[:-2], header, "PROTOCOL", str(error))
            return True
        result: Any
        if call == "topology":
            primary, coordinates = self._replication.primary_table if self._forwards else None, self._replication.primary_coordinates
            result = topology(self._snapshot, primary, coordinates=coordinates, is_compact=arguments.get("compact") is True)
            if self._replication.is_replicated:
                result["is_replicated"] = True
            if self._cluster is not None:
                result["cluster"] = describe(self._cluster.memory()) | {
                    "has_lease": self._cluster.has_lease(),
                    "served": self._cluster.served(),
                    "hub": self._hub_endpoints(),
                }
        elif call == "clock":
            result = {"us": now_us()}
        elif call == "channels":
            result = {"endpoints": self._hub_endpoints()}
            if self._cluster is not None:
                result["in_cluster"] = True
        elif call == "stats" and arguments.get("router"):
            result = router_stats(self._figures())
        elif call in ("overview", "clients"):
            if not self._observe(call, lambda found: self._tell(message, header, found)):
                self._refuse(message[:-2], header, "UNAVAILABLE", "too many monitoring requests at once")
            return True
        elif call == "replication":
            try:
                result = {name: self._public(one) for name, one in relay_addresses(self._snapshot.instance).items()}
            except ShmcacheError as error:
                if any(endpoint.startswith("tcp://") for endpoint in self._snapshot.router_endpoints):
                    # It has done without so far.
                    self._start_relay()
                    self._refuse(message[:-2], header, "UNAVAILABLE", "the relay of this instance is starting; try again")
                else:
                    self._refuse(message[:-2], header, "ERR", str(error))
                return True
        elif call in RELAY_CALLS:
            self._refuse(message[:-2], header, "PROTOCOL", f"{call!r} is reserved for the relay and its workers")
            return True
        else:
            if call == "administer":
                # Here, because to the worker this router is a process of its own host.
                message[-1] = codec.encode_control(call, {**arguments, "by_router": True})
            return False
        self._tell(message, header, result)
        return True

    def _hub_endpoints(self) -> list[str]:
        return [self._public(endpoint) for endpoint in self._snapshot.hub_endpoints[2:4]]

    def _tell(self, message: Message, header: frames.Header, result: Any) -> None:
        if isinstance(result, Exception):
            return self._refuse(message[:-2], header, "UNAVAILABLE", str(result))
        answer = frames.pack_header(0, header.slot, self._snapshot.epoch, header.request_id, 0)
        self._send_reply([*message[:-2], answer, codec.encode_results([result])])

    def _figures(self) -> dict[str, Any]:
        return {
            "requests": self._counts["requests"],
            "replies": self._counts["replies"],
            "refused": self._counts["refused"],
            "outstanding": self.outstanding,
            "waiting": sum(len(lane.backlog) for lane in self._lanes),
            **self._connections(),
        }

    def _refuse(self, route: Message, header: frames.Header | None, code: str, text: str) -> None:
        self._counts["refused"] += 1
        slot, request_id = (header.slot, header.request_id) if header else (0, 0)
        answer = frames.pack_header(frames.ERROR, slot, self._snapshot.epoch, request_id, 0)
        self._send_reply([*route, answer, codec.encode_error(code, text)])
