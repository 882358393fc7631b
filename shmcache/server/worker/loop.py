"""The worker's loop: control calls, housekeeping, and batches that the engine did not take by itself (admission.py)."""

import contextlib
import struct
import time
from functools import partial
from typing import Any, Final

from ... import _engine
from ...errors import LimitExceeded, ProtocolError, Unavailable
from ...limits import (
    PACING_POLL_MS,
    TICK_MS_BUSY,
    TICK_MS_MAX,
    TICK_MS_QUIET,
    WORKER_ACKS_DRAIN_S_MAX,
    WORKER_DRAIN_QUIET_MS,
    WORKER_DRAIN_S_MAX,
)
from ...observation.functions import read_functions
from ...protocol.connections.doorbell import Doorbell
from ...protocol.shm.directory import Directory
from ...protocol.shm.replication import RELAY_CALLS
from ...protocol.waits import SUPERSEDED
from ...protocol.wire import codec, frames
from ...protocol.wire.topology import topology
from ..common.histograms import latency_histograms
from ..common.role import StopFlag
from ..common.settings import WorkerSettings
from ..common.stats import worker_stats
from .administration import Administration
from .admission import Admission
from .borrowing import Borrower
from .limit import Limit
from .listener import Doors, Message
from .owner_calls import answer_owner_call
from .peers import PeerCalls
from .prepared_parts import Aside, Preparing
from .replication import Replicating
from .room_waits import Handlers, RoomWaits
from .scripts import enable_scripts
from .waiters import Waiters

_PEERS: Final = bytes([_engine.PEERS_VERSION])
"""First byte of what other workers send."""


class Service:
    """Serves one shard's owner on a ROUTER socket."""

    def __init__(
        self, owner: _engine.Owner, directory: Directory, settings: WorkerSettings, limit: Limit, log: Any
    ) -> None:
        self._owner, self._directory, self._settings, self._log = owner, directory, settings, log
        self._epoch: int = settings.epoch
        self._doors = Doors(owner, settings, log)
        self._replicating = Replicating(owner, settings, self._doors, log)
        self._scripts = enable_scripts(owner, directory, settings, log)
        self._preparing = Preparing(owner, self._scripts, self._replicating, settings, log)
        self._administration = Administration(settings, self._doors.watch, log)
        self._limit = limit
        limit.listen(self._doors.watch)
        self._aside = Aside()
        self._waiters = Waiters(owner, self._supersede)
        self._peers = PeerCalls(directory, self._doors.watch, self._doors.unwatch)
        self._borrower = Borrower(owner, limit)
        self._admission = Admission(owner, settings, self._doors, self._replicating, self._waiters)
        handlers = Handlers(self._answer, self._admission.resume, self._admission.abandon, self._unavailable)
        self._room = RoomWaits(owner, settings.shard, settings.shards, self._doors, self._borrower, self._peers, handlers)

    def bind(self) -> None:
        """Listen at the shard's endpoints; a dead predecessor's socket files are replaced."""
        self._doors.bind()
        if self._replicating.disk.holds:
            self._replicating.hear()

    def hear_claims(self, bell: Doorbell) -> None:
        self._doors.watch(bell.fileno(), bell.silence)
        self._doors.lines.set_claim_bell(bell.fileno())

    def run(self, stop: StopFlag) -> None:
        """Serve until `stop` is set."""
        answer, doors, replicating = self._answer, self._doors, self._replicating
        room, borrower, now = self._room, self._borrower, time.monotonic_ns
        doors.hear_signals()
        due = 0
        while not stop.set:
            was_holding = self._holds
            awaits_room = bool(room.waits or borrower.requests)
            polls = was_holding or awaits_room or self._waiters.parked or replicating.paused or not doors.is_accepting
            was_staying = doors.stay_until(None if polls or replicating.watches_writes else replicating.disk.awaited_path)
            wait_ms = TICK_MS_BUSY if was_holding or awaits_room else TICK_MS_MAX if polls else TICK_MS_QUIET
            message = self._next(0 if awaits_room and room.is_due else PACING_POLL_MS if room.is_paced else wait_ms)
            if not doors.is_staying and (was_staying or now() >= due):
                self._look()
            if message is not None:
                answer(message)
                self._owner.received(1, 0)
            if self._waiters.parked:
                self._waiters.wake(answer)
            if room.waits or borrower.requests:
                borrower.review()
                room.step()
            if replicating.is_rung or (not was_holding and self._holds):
                self._admission.review()
            if now() < due:
                continue
            # What has waited too long.
            if self._holds:
                self._admission.review()
            self._look()
            doors.update()
            due = now() + TICK_MS_BUSY * 1_000_000
        self._drain()

    def _look(self) -> None:
        """Whether replies wait for the disk changes only here. The engine must know it before the next request."""
        self._replicating.look()
        self._doors.lines.set_disk_path(self._replicating.disk.path)
        self._doors.lines.durable = self._replicating.disk.position()

    def _next(self, wait_ms: int) -> Message | None:
        """As `Doors.next`; what was laid aside comes first, and what waits for room is kept."""
        replicating = self._replicating
        self._doors.lines.durable = replicating.disk.position()
        if self._aside.messages:
            message: Message | None = self._aside.take()
        else:
            message = self._doors.next(wait_ms, replicating.mode)
        return None if message is None or self._room.takes(message) else message

    @property
    def _holds(self) -> bool:
        """Whether replies wait for replicas or the disk."""
        return self._doors.lines.held > 0

    @property
    def _owes_acks(self) -> bool:
        """Whether a write, here or at an upstream, would lose its reply if this worker ended."""
        return self._doors.lines.has_unacknowledged or self._replicating.is_needed

    def _drain(self) -> None:
        """Answer what was sent before the directory said that this worker ends, and let held replies go."""
        _engine.drain_parked(self._owner)
        self._room.end_all("the worker is stopping")
        now = time.monotonic()
        until, quiet_until = now + WORKER_DRAIN_S_MAX, now + WORKER_DRAIN_QUIET_MS / 1000
        acks_until = now + WORKER_ACKS_DRAIN_S_MAX
        while (now < until and (now < quiet_until or self._holds)) or (now < acks_until and self._owes_acks):
            served = self._doors.served
            message = self._next(WORKER_DRAIN_QUIET_MS)
            if message is not None:
                self._answer(message)
            self._room.end_all("the worker is stopping")
            for waiter in self._waiters.take_all():
                self._unavailable(waiter, "the worker is stopping; not executed")
            self._admission.review()
            now = time.monotonic()
            if message is not None or self._doors.served > served:
                quiet_until = now + WORKER_DRAIN_QUIET_MS / 1000

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening."""
        self._replicating.close()
        self._scripts.close()
        self._doors.close()

    def _supersede(self, old: Message, new: Message) -> None:
        """Answer a waiting request whose holder has asked again, unless the new one is a mere copy of it."""
        header, by = frames.unpack_header(old[-2]), frames.request_id_of(new[-2])
        if (old[:-2], header.request_id) != (new[:-2], by):
            reply = frames.pack_header(frames.ERROR, header.slot, self._epoch, header.request_id, by if old[0] == new[0] else 0)
            self._doors.send([*old[:-2], reply, codec.encode_error(SUPERSEDED, "superseded by a newer request of the same holder")])

    def _answer(self, message: Message, ticket: int = 0) -> None:
        if len(message) < 3:
            return self._refuse(message[:1], None, "PROTOCOL", "malformed message: expected [header][payload]")
        if message[-2][:1] == _PEERS and type(message[0]) is int:
            # A coordinator is gone, and has left this shard's part prepared.
            self._preparing.adopt(*struct.unpack("<QQ", message[-1]))
            return self._hold_shard()
        header = None
        try:
            header = frames.unpack_header(message[-2])
            job = None if header.flags & frames.CONTROL else self._admission.submit(message, header, ticket)
        except ProtocolError as error:
            return self._refuse(message[:-2], header, "PROTOCOL", str(error))
        if job is not None:
            self._room.add(message, job, ticket)
        elif header.flags & frames.CONTROL and self._admission.admits_call(message):
            self._control(message, header)
        return None

    def _unavailable(self, message: Message, text: str) -> None:
        """Refuse a request that has not begun."""
        with contextlib.suppress(ProtocolError, IndexError):
            self._refuse(message[:-2], frames.unpack_header(message[-2]), "UNAVAILABLE", text)

    def _refuse(self, route: Message, header: frames.Header | None, code: str, text: str) -> None:
        self._owner.received(0, 1)
        slot, request_id = (header.slot, header.request_id) if header else (0, 0)
        reply = frames.pack_header(frames.ERROR, slot, self._epoch, request_id, 0)
        self._doors.send([*route, reply, codec.encode_error(code, text)])

    def _control(self, message: Message, header: frames.Header) -> None:
        try:
            call, arguments = codec.decode_control(message[-1])
            if call == "wait":
                wishes = {"ack": arguments["replicas"], "ack_timeout_ms": arguments["timeout_ms"]}
                return self._admission.count_acks(message, wishes)
            if call == "borrow":
                return self._borrower.borrow(*_engine.take_asked_shortage(self._owner), partial(self._reply, message, header))
            if call == "administer":
                return self._administer(message, header, arguments)
            result = self._relay_call(call, arguments) if call in RELAY_CALLS else self._call(call, arguments)
        except _engine.CommandError as error:
            code, text = (error.code, error.message) if call in RELAY_CALLS else ("PROTOCOL", str(error))
            return self._refuse(message[:-2], header, code, text)
        except (ProtocolError, _engine.EngineError, AttributeError, TypeError, KeyError, ValueError, OverflowError) as error:
            return self._refuse(message[:-2], header, "PROTOCOL", str(error))
        except LimitExceeded as error:
            return self._refuse(message[:-2], header, "LIMIT", str(error))
        self._reply(message, header, result)

    def _relay_call(self, call: str, arguments: dict[str, Any]) -> Any:
        if call == "role":
            self._room.end_all("the shard's role changes")
        if call in ("role", "nothing") and self._holds:
            # No reply is held from one epoch into the next.
            self._admission.review()
        if call == "import":
            return self._limit.import_with_room(len(arguments["records"]), partial(self._replicating.call, call, arguments))
        if call == "apply":
            self._limit.expect_records(len(arguments["records"]), may_evict=True)
        result = self._replicating.call(call, arguments)
        if call == "role":
            self._limit.hold_fitting_data()
        return result | {"holds": self._holds or self._peers.is_waiting} if call == "nothing" else result

    def _reply(self, message: Message, header: frames.Header, result: Any) -> None:
        head = frames.pack_header(0, header.slot, self._epoch, header.request_id, 0)
        self._doors.send([*message[:-2], head, codec.encode_results([result])])

    def _administer(self, message: Message, header: frames.Header, arguments: dict[str, Any]) -> None:
        def reply(result: Any) -> None:
            if isinstance(result, Unavailable):
                return self._refuse(message[:-2], header, "UNAVAILABLE", str(result))
            self._reply(message, header, result)

        # A line, which has a number, is always of a process on this host; the router says that it speaks for others.
        is_local = type(message[0]) is int and "by_router" not in arguments
        self._administration.begin(list(map(str, arguments["words"])), is_local, reply)

    # --- transactions over several shards -----------------------------------------------------------
    def _hold_shard(self) -> None:
        """All messages wait, in their order, until the held part has ended."""
        preparing = self._preparing
        while preparing.token:
            wait_ms = preparing.wait_ms()
            if not wait_ms:
                preparing.look()
                continue
            message = self._doors.next(wait_ms, _engine.LINES_HELD)
            if message is not None and not self._aside.add(message):
                self._unavailable(message, "the shard is locked by a transaction; not executed")

    def _call(self, call: str, arguments: dict[str, Any]) -> Any:
        if call == "topology":
            return topology(self._directory.snapshot())
        if call == "stats":
            histograms = latency_histograms(self._owner.command_calls())
            more: dict[str, Any] = {"scripts": self._scripts.figures(), "latency_histograms": histograms}
            more["blocked_commands"], more["blocked_keys"] = _engine.parked_counts(self._owner)
            more["waiting_writes"] = len(self._room.waits)
            more.update(_engine.cross_counts(self._owner))
            more["paced_ms"] = int(self._room.paced_s * 1000)
            if self._settings.in_cluster:
                more["fenced_writes"] = self._doors.lines.fenced_writes
            if self._settings.shard == 0:
                more["functions"] = read_functions(self._settings.instance)
            counts_clients = bool(arguments.get("counts_clients", True))
            return worker_stats(self._owner, self._settings.shard, self._doors.connections, counts_clients=counts_clients) | more
        if call == "fsyncs":
            return self._replicating.fsyncs(arguments.get("mark"))
        if call == "import_lock":
            return self._replicating.import_lock.call(arguments)
        if call == "leases":
            return {"leases": self._owner.leases, "waiters": len(self._waiters.parked)}
        if call == "command_calls":
            calls = self._owner.command_calls()
            return {"shard": self._settings.shard, "generation": self._owner.generation, "calls": calls}
        if call == "only_reads":
            return self._scripts.only_reads(str(arguments["command"]), str(arguments["name"]))
        result = answer_owner_call(self._owner, call, arguments, self._log)
        if call == "configure" and "memory_bytes" in arguments:
            self._limit.hold_fitting_data()
        return result
