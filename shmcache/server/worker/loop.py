"""The worker's loop: requests that the engine did not answer by itself (listener.py), replies, housekeeping.

Between two requests stands as little Python as possible: plain bytes, one native call for the batch.
"""

import contextlib
import math
import struct
import time
from functools import partial
from typing import Any, Final

from ... import _engine
from ...errors import IN_MEMORY, LimitExceeded, ProtocolError, ResponseError, Unavailable, from_reply
from ...limits import (
    TICK_MS_BUSY,
    TICK_MS_MAX,
    TICK_MS_QUIET,
    WORKER_DRAIN_QUIET_MS,
    WORKER_DRAIN_S_MAX,
)
from ...protocol.shm.directory import Directory
from ...protocol.shm.replication import RELAY_CALLS
from ...protocol.waits import SUPERSEDED
from ...protocol.wire import codec, frames
from ...protocol.wire.needs import Ack
from ...protocol.wire.topology import topology
from ..common.histograms import latency_histograms
from ..common.role import StopFlag
from ..common.settings import WorkerSettings
from ..common.stats import worker_stats
from . import refused_writes
from .administration import Administration
from .borrowing import Borrower
from .held_queues import HeldQueues
from .library_waits import LibraryWaits
from .limit import Limit
from .listener import Doors, Message
from .owner_calls import answer_owner_call
from .peers import PeerCalls, join
from .prepared_parts import CALLS as TRANSACTION_CALLS
from .prepared_parts import Aside, Preparing, is_ending
from .replication import Refusal, Replicating, split_options
from .room_waits import Handlers, RoomWaits
from .scripts import enable_scripts
from .waiters import Waiters

_ENGINE_FLAGS: Final = tuple(
    (_engine.FLAG_TRANSACTION if flags & frames.TRANSACTION else 0)
    | (_engine.FLAG_READ_ONLY if flags & frames.READ_ONLY else 0)
    | (_engine.FLAG_SCRIPTS if flags & frames.SCRIPTS else 0)
    for flags in range(256)
)
_PLAIN: Final = frames.TRANSACTION | frames.READ_ONLY | frames.OPTIONS | frames.HOST_CLOCK | frames.SCRIPTS
"""Flags of batches that the engine can execute by itself."""
_NO_LEASE: Final = ("UNAVAILABLE", "this node has no primary lease; not executed")
_LATE: Final = ("DEADLINE", "the request timed out before execution")
_PEERS: Final = bytes([_engine.PEERS_VERSION])
"""First byte of what other workers send."""


def _is_refused(reply: bytes) -> bool:
    """Whether every command of a batch was answered with an error."""
    return all(isinstance(result, ResponseError) for result in codec.decode_results(reply))


class Service:
    """Serves one shard's owner on a ROUTER socket."""

    def __init__(
        self, owner: _engine.Owner, directory: Directory, settings: WorkerSettings, limit: Limit, log: Any
    ) -> None:
        self._owner, self._directory, self._settings, self._log = owner, directory, settings, log
        self._epoch: int = settings.epoch
        self._doors = Doors(owner, settings, lambda: self._replicating.ring_tailers(), log)
        self._replicating = Replicating(owner, settings, self._doors.watch, log)
        self._queues = HeldQueues(self._doors, self._replicating)
        self._scripts = enable_scripts(owner, directory, settings, log)
        self._library_waits = LibraryWaits(settings, self._replicating)
        self._preparing = Preparing(owner, self._scripts, self._replicating, settings, log)
        self._administration = Administration(settings, self._doors.watch, log)
        self._limit = limit
        limit.listen(self._doors.watch)
        self._aside = Aside()
        self._waiters = Waiters(owner, self._supersede)
        self._peers = PeerCalls(directory, self._doors.watch, self._doors.unwatch)
        self._borrower = Borrower(owner, limit)
        self._room = RoomWaits(owner, settings.shard, settings.shards, self._doors, self._borrower, self._peers, Handlers(self._answer, self._resume, self._abandon))
        self._fenced_writes = 0

    def bind(self) -> None:
        """Listen at the shard's endpoints; a dead predecessor's socket files are replaced."""
        self._doors.bind()
        if self._replicating.disk.holds:
            self._replicating.hear()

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
            message = self._next(0 if awaits_room and room.is_due else wait_ms)
            if not doors.is_staying and (was_staying or now() >= due):
                replicating.look()
            if message is not None:
                answer(message)
                self._owner.received(1, 0)
            if self._waiters.parked:
                self._waiters.wake(answer)
            if room.waits or borrower.requests:
                borrower.review()
                room.step()
            # Without a standby, `ack="standby"` waits for nothing, so no acknowledgement would ring.
            if replicating.is_rung or (not was_holding and self._holds):
                self._review()
            if now() < due:
                continue
            # What has waited too long.
            if self._holds:
                self._review()
            replicating.look()
            doors.update()
            due = now() + TICK_MS_BUSY * 1_000_000
        self._drain()

    def _next(self, wait_ms: int) -> Message | None:
        """As `Doors.next`; what was laid aside comes first, and what waits for room is kept."""
        replicating = self._replicating
        if self._aside.messages:
            message: Message | None = self._aside.take()
        else:
            message = self._doors.next(wait_ms, replicating.mode, replicating.disk.durable() if replicating.disk.holds else 0)
        return None if message is None or self._room.takes(message) else message

    @property
    def _holds(self) -> bool:
        """Whether replies wait for replicas or the disk."""
        return bool(self._replicating.holding or self._doors.holds or self._library_waits.waiting)

    def _review(self) -> None:
        """Let the replies go that have waited long enough."""
        self._replicating.is_rung = False
        is_fenced = self._is_fenced()
        self._library_waits.review(math.inf if is_fenced else time.monotonic())
        if is_fenced:
            for message in self._queues.take_all():
                self._refuse_late(message, frames.unpack_header(message[-2]))
            return self._replicating.review(math.inf)
        if self._doors.holds:
            self._queues.release()
            for message, have, wanted, is_durable in self._queues.overdue():
                self._release(message, frames.unpack_header(message[-2]), have, wanted, is_durable)
        self._replicating.review(time.monotonic())

    def _is_fenced(self) -> bool:
        """Whether this is a cluster node without the primary lease."""
        return self._settings.in_cluster and not self._owner.lease_epoch()

    def _refuse_fenced(self, message: Message, header: frames.Header) -> None:
        self._fenced_writes += 1
        self._refuse(message[:-2], header, *_NO_LEASE)

    def _refuse_late(self, message: Message, header: frames.Header) -> None:
        """In place of the reply to a write during which the primary lease has ended."""
        self._refuse(message[:-2], header, "OUTCOMEUNKNOWN", _engine.LEASE_ENDED)

    def _drain(self) -> None:
        """Answer what was sent before the directory said that this worker ends, and let held replies go."""
        _engine.drain_parked(self._owner)
        self._room.end_all("the worker is stopping")
        now = time.monotonic()
        until, quiet_until = now + WORKER_DRAIN_S_MAX, now + WORKER_DRAIN_QUIET_MS / 1000
        while now < until and (now < quiet_until or self._holds):
            served = self._doors.served
            message = self._next(WORKER_DRAIN_QUIET_MS)
            if message is not None:
                self._answer(message)
            self._room.end_all("the worker is stopping")
            for waiter in self._waiters.take_all():
                self._refuse(waiter[:-2], frames.unpack_header(waiter[-2]), "UNAVAILABLE", "the worker is stopping; not executed")
            self._review()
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
            return self._across(message)
        payload = message[-1]
        try:
            header = frames.unpack_header(message[-2])
        except ProtocolError as error:
            return self._refuse(message[:-2], None, "PROTOCOL", str(error))
        flags, slot, _, request_id, deadline_us = header
        if deadline_us and frames.is_late(header):
            return self._refuse(message[:-2], header, *_LATE)
        if flags & frames.CONTROL:
            return self._control(message, header)
        options: dict[str, Any] = {}
        asked = payload
        replicating = self._replicating
        watched = replicating.watches_writes or replicating.paused
        if flags & frames.OPTIONS:
            try:
                options, payload = split_options(payload)
            except ProtocolError as error:
                return self._refuse(message[:-2], header, "PROTOCOL", str(error))
            watched = True
        if watched and (refusal := replicating.refuse(flags, slot, options)) is not None:
            return self._answer_reads(message, header, payload, refusal)
        needs_lease = self._settings.in_cluster and not flags & frames.READ_ONLY and not self._owner.is_replica
        lease = self._owner.lease_epoch() if needs_lease else 0
        if needs_lease and not lease:
            return self._refuse_fenced(message, header)
        try:
            # Before anything is executed: what cannot be carried out is refused whole.
            ack = replicating.ack_of(options) if watched else 0
        except ProtocolError as error:
            return self._refuse(message[:-2], header, "PROTOCOL", str(error))
        before = self._owner.log_position if watched else 0
        library_changes = self._scripts.library_changes
        self._owner.request = request_id
        try:
            reply = self._waiters.execute(message, payload, _ENGINE_FLAGS[flags], ticket)
        except ProtocolError as error:
            return self._refuse(message[:-2], header, "PROTOCOL", str(error))
        except LimitExceeded as error:
            return self._refuse(message[:-2], header, "LIMIT", str(error))
        except _engine.CommandError as error:
            return self._refuse(message[:-2], header, error.code, error.message)
        if reply is None:
            return None
        message[-1] = asked[: len(asked) - len(payload)]
        if not isinstance(reply, bytes):
            return self._room.add(message, reply, ticket)
        changes_libraries = needs_lease and self._scripts.library_changes != library_changes
        self._conclude(message, header, reply, options, ack, lease, watched and self._owner.log_position != before, changes_libraries)

    def _conclude(
        self,
        message: Message,
        header: frames.Header,
        reply: bytes,
        options: dict[str, Any],
        ack: Ack,
        lease: int,
        has_written: bool,
        changes_libraries: bool = False,
    ) -> None:
        """Send or hold the reply to a batch. The message's payload is only its options. `lease`: 0 if it needed none."""
        replicating, flags, prefix = self._replicating, header.flags, message[-1]
        replicating.ring_tailers()
        message[-2:] = frames.pack_header(0, header.slot, self._epoch, header.request_id, self._owner.last_stamp), reply
        rests = self._owner.take_rests()
        if lease and self._owner.lease_epoch() != lease:
            return self._refuse_late(message, header)
        if changes_libraries:
            release = partial(self._release_library_change, message, header, ack, options, rests)
            return self._library_waits.add(options.get("ack_timeout_ms"), release)
        if rests and (ack != 0 or replicating.disk.holds):
            return self._hold_across(message, header, ack, options, rests)
        # Also a write that found nothing to do: why there was nothing to do may still be on its way. (A DEL that is sent again finds
        # its key gone; when the first one is lost after this answer, a promise is broken.)
        if (ack != 0 or replicating.disk.holds) and (has_written or not (flags & frames.READ_ONLY or _is_refused(reply))):
            if options and flags == flags & _PLAIN:
                self._queues.learn(prefix, options, ack)
            return self._hold(message, header, ack, options)
        self._doors.send(message)

    def _resume(self, message: Message, job: _engine.Suspended, may_evict: bool, may_borrow: bool) -> bool:
        """Go on with a batch that has waited for room, if it would still be admitted. False if it waits again."""
        header = frames.unpack_header(message[-2])
        options = split_options(message[-1])[0] if message[-1] else {}
        refusal = _LATE if header.deadline_us and frames.is_late(header) else self._replicating.refuse(header.flags, header.slot, options)
        if job.lease and self._owner.lease_epoch() != job.lease:
            refusal = _NO_LEASE
        has_begun, before = job.position > 0, self._owner.log_position
        if refusal is not None:
            self._abandon(message, job, refusal[1], refusal[0])
        elif (reply := job.resume(self._owner, may_evict, may_borrow)) is not None:
            self._conclude(message, header, reply, options, self._replicating.ack_of(options), job.lease, has_begun or self._owner.log_position != before)
        else:
            return False
        return True

    def _abandon(self, message: Message, job: _engine.Suspended | None, text: str, code: str = "UNAVAILABLE") -> None:
        """Refuse a request. If some of its commands have run, the others get UNAVAILABLE."""
        with contextlib.suppress(ProtocolError, IndexError):
            header = frames.unpack_header(message[-2])
            if job is None or not job.position:
                return self._refuse(message[:-2], header, code, text)
            options = split_options(message[-1])[0] if message[-1] else {}
            self._conclude(message, header, job.abandon(self._owner, text), options, self._replicating.ack_of(options), job.lease, True)

    def _release_library_change(
        self, message: Message, header: frames.Header, ack: Ack, options: dict[str, Any], rests: list[int], is_at_standby: bool
    ) -> None:
        """The batch may also have writes that wait for replicas or the disk."""
        if is_at_standby and (ack != 0 or self._replicating.disk.holds):
            return self._hold_across(message, header, ack, options, rests or [])
        self._release(message, header, int(is_at_standby), 1, True)

    def _answer_reads(self, message: Message, header: frames.Header, batch: bytes, refusal: Refusal) -> None:
        """Refuse a batch, unless only writes are refused and it does not write. Its reply waits for no replica or disk."""
        code, text = refusal
        if code not in refused_writes.CODES:
            return self._refuse(message[:-2], header, *refusal)
        # The error of a script is in Redis' terms.
        error = from_reply("MISCONF" if code == "NOTDURABLE" else code, text)
        self._owner.request = header.request_id
        try:
            if not refused_writes.may_only_read(batch):
                return self._refuse(message[:-2], header, *refusal)
            self._scripts.refuse_writes(error.code, error.message)
            flags = header.flags if header.flags & frames.SCRIPTS else header.flags | frames.READ_ONLY
            reply = self._owner.execute(batch, _ENGINE_FLAGS[flags])
        except (ProtocolError, LimitExceeded, _engine.CommandError):
            return self._refuse(message[:-2], header, *refusal)
        finally:
            self._scripts.allow_writes()
        self._replicating.ring_tailers()
        if header.flags & frames.SCRIPTS and refused_writes.is_all_refused(reply, error.code):
            return self._refuse(message[:-2], header, *refusal)
        self._doors.send([*message[:-2], frames.pack_header(0, header.slot, self._epoch, header.request_id, self._owner.last_stamp), reply])

    # --- commands over several shards ---------------------------------------------------------------
    def _across(self, message: Message) -> None:
        """What the engine says of them: another worker has left this shard's part prepared, or a reply may have to wait for several logs."""
        marked, payload = message[-2], message[-1]
        if marked[1] not in (_engine.PEERS_RESTING, _engine.PEERS_SERVED):
            self._preparing.adopt(*struct.unpack("<QQ", payload))
            return self._hold_shard()
        queue, count = struct.unpack_from("<HH", payload)
        shards = list(struct.unpack_from(f"<{count}H", payload, 4))
        header = frames.unpack_header(bytes([frames.VERSION, 0]) + marked[2:])
        message[-2:] = [frames.pack_header(0, header.slot, self._epoch, header.request_id, header.deadline_us), payload[4 + 2 * count :]]
        if marked[1] == _engine.PEERS_SERVED:
            return self._hold_served(message, header, queue, shards)
        ack, patience_s = self._queues.wishes(queue)
        return self._hold_across(message, header, ack, {"ack_timeout_ms": int(patience_s * 1000)}, shards)

    def _hold_served(self, message: Message, header: frames.Header, options_bytes: int, shards: list[int]) -> None:
        """Hold the reply to a blocked command that has written. Its request's options stand in front of it."""
        options, message[-1] = split_options(message[-1]) if options_bytes else ({}, message[-1])
        ack = self._replicating.ack_of(options)
        if ack == 0 and not self._replicating.disk.holds:
            return self._doors.send(message)
        return self._hold_across(message, header, ack, options, shards)

    def _hold_across(self, message: Message, header: frames.Header, ack: Ack, options: dict[str, Any], shards: list[int]) -> None:
        """As `_hold`; the reply rests on the logs of other shards, too."""
        release = join(1 + len(shards), partial(self._release, message, header))
        wishes = {"ack": ack, "ack_timeout_ms": int(self._replicating.patience_s(options) * 1000)}
        for shard in shards:
            self._peers.settle(shard, wishes, release)
        self._replicating.hold(ack, options, release, durable=self._replicating.disk.holds)

    def _settle(self, message: Message, header: frames.Header, arguments: dict[str, Any]) -> None:
        """Tell another worker when replicas and the disk have all that is in the log now."""

        def settled(have: int, wanted: int, is_durable: bool) -> None:
            self._reply(message, header, [have, wanted, is_durable])

        self._replicating.hold(self._replicating.ack_of(arguments), arguments, settled, durable=self._replicating.disk.holds)

    def _hold(self, message: Message, header: frames.Header, ack: Ack, options: dict[str, Any]) -> None:
        """Send the reply of a write when as many replicas as were asked for, and the disk, have everything it may rest on."""
        release = partial(self._release, message, header)
        return self._replicating.hold(ack, options, release, durable=self._replicating.disk.holds)

    def _release(self, message: Message, header: frames.Header, have: int, wanted: int, is_durable: bool) -> None:
        """Send a reply that was held, or say what it has waited for in vain."""
        if self._is_fenced():
            return self._refuse_late(message, header)
        if not is_durable:
            reason = self._replicating.disk.trouble() or "the write did not reach the disk in time"
            return self._refuse(message[:-2], header, "NOTDURABLE", f"{reason}; executed in memory only", {"reason": IN_MEMORY})
        if have >= wanted:
            return self._doors.send(message)
        text = f"applied locally, acknowledged by {have} of {wanted} replicas"
        self._refuse(message[:-2], header, "NOTREPLICATED", text, {"acknowledged": have, "needed": wanted})

    def _refuse(
        self,
        route: Message,
        header: frames.Header | None,
        code: str,
        text: str,
        fields: dict[str, Any] | None = None,
    ) -> None:
        self._owner.received(0, 1)
        slot, request_id = (header.slot, header.request_id) if header else (0, 0)
        reply = frames.pack_header(frames.ERROR, slot, self._epoch, request_id, 0)
        self._doors.send([*route, reply, codec.encode_error(code, text, fields)])

    def _control(self, message: Message, header: frames.Header) -> None:
        try:
            call, arguments = codec.decode_control(message[-1])
            if call == "wait":
                return self._wait(message, header, arguments)
            if call == "settle":
                return self._settle(message, header, arguments)
            if call == "borrow":
                return self._borrower.borrow(*_engine.take_asked_shortage(self._owner), partial(self._reply, message, header))
            if call == "administer":
                return self._administer(message, header, arguments)
            if call in TRANSACTION_CALLS:
                return self._part(call, message, header, arguments)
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
            self._review()
        if call == "import":
            return self._limit.import_with_room(len(arguments["records"]), partial(self._replicating.call, call, arguments))
        if call == "apply":
            self._limit.expect_records(len(arguments["records"]), may_evict=True)
        result = self._replicating.call(call, arguments)
        if call == "role":
            self._limit.hold_fitting_data()
        return result | {"holds": self._holds or self._peers.is_waiting} if call == "nothing" else result

    def _reply(self, message: Message, header: frames.Header, result: Any) -> None:
        self._doors.send(self._answered(message, header, result))

    def _answered(self, message: Message, header: frames.Header, result: Any) -> Message:
        """The reply to a control call."""
        head = frames.pack_header(0, header.slot, self._epoch, header.request_id, 0)
        return [*message[:-2], head, codec.encode_results([result])]

    def _administer(self, message: Message, header: frames.Header, arguments: dict[str, Any]) -> None:
        def reply(result: Any) -> None:
            if isinstance(result, Unavailable):
                return self._refuse(message[:-2], header, "UNAVAILABLE", str(result))
            self._reply(message, header, result)

        # A line, which has a number, is always of a process on this host; the router says that it speaks for others.
        is_local = type(message[0]) is int and "by_router" not in arguments
        self._administration.begin(list(map(str, arguments["words"])), is_local, reply)

    # --- transactions over several shards -----------------------------------------------------------
    def _part(self, call: str, message: Message, header: frames.Header, arguments: dict[str, Any]) -> None:
        """A call about this shard's part of a transaction. Raises what `Preparing` does."""
        preparing, replicating = self._preparing, self._replicating
        if call == "prepare":
            if self._is_fenced() and not self._owner.is_replica and not int(arguments["flags"]) & frames.READ_ONLY:
                return self._refuse_fenced(message, header)
            found = preparing.prepare(header.slot, arguments)
            if isinstance(found, tuple):
                return self._refuse(message[:-2], header, *found)
            self._reply(message, header, found)
            return self._hold_shard()
        if call == "abandon":
            return self._reply(message, header, preparing.abandon(arguments))
        options = split_options(arguments["options"])[0] if arguments["options"] else {}
        ack = replicating.ack_of(options)
        waits = ack != 0 or replicating.disk.holds
        if call == "decide":
            # Its reply waits for nobody, because the other shards wait for it. Who must wait asks again, by `commit`.
            is_committed = preparing.decide(arguments)
            if is_committed and self._is_fenced():
                return self._refuse_late(message, header)
            return self._reply(message, header, [is_committed, waits])
        is_committed = preparing.commit(arguments)
        if not is_committed or not waits:
            return self._reply(message, header, is_committed)
        return self._hold(self._answered(message, header, is_committed), header, ack, options)

    def _hold_shard(self) -> None:
        """As long as a part is held only what ends it is answered; all else waits, in its order."""
        preparing = self._preparing
        while preparing.token:
            wait_ms = preparing.wait_ms()
            if not wait_ms:
                preparing.look()
                continue
            message = self._doors.next(wait_ms, _engine.LINES_HELD)
            if message is None:
                continue
            if is_ending(message):
                self._answer(message)
            elif not self._aside.add(message):
                self._abandon(message, None, "the shard is locked by a transaction; not executed")

    def _wait(self, message: Message, header: frames.Header, arguments: dict[str, Any]) -> None:
        """Answer with the number of replicas that have all that is in the log now, when it is reached or too late."""

        def release(have: int, _wanted: int, _is_durable: bool) -> None:
            self._reply(message, header, 0 if self._is_fenced() else have)

        ack = self._replicating.ack_of({"ack": arguments["replicas"]})
        self._replicating.hold(ack, {"ack_timeout_ms": arguments["timeout_ms"]}, release)

    def _call(self, call: str, arguments: dict[str, Any]) -> Any:
        if call == "topology":
            return topology(self._directory.snapshot())
        if call == "stats":
            histograms = latency_histograms(self._owner.command_calls())
            more: dict[str, Any] = {"scripts": self._scripts.figures(), "latency_histograms": histograms}
            more["blocked_commands"], more["blocked_keys"] = _engine.parked_counts(self._owner)
            more["waiting_writes"] = len(self._room.waits)
            if self._settings.in_cluster:
                more["fenced_writes"] = self._fenced_writes
            return worker_stats(self._owner, self._settings.shard, self._doors.connections) | more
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
