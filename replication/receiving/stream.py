"""A link while it follows: it applies the published logs, fetches their gaps, and acknowledges."""

from dataclasses import replace
from itertools import chain, starmap

from shmcache import limits
from shmcache._engine import EngineError, log_subscriptions, pack_acks
from shmcache.errors import ProtocolError

from .. import frames
from ..context import Remote
from ..effects import Acknowledge, Subscribe
from ..frames import Frame
from ..greeting import LinkError
from ..messages import Fetch, Fetched, Welcome, decode
from ..node import Node
from .following import ShardFollower
from .fsyncs import Fsyncs
from .handshake import plan_sync
from .patience import Questions
from .positions import Positions, ShardLink
from .sync import Sync
from .together import RoundEnds, Together


class Stream:
    """From one handshake until the link fails. Its methods raise LinkError."""

    def __init__(self, node: Node, remote: Remote, welcome: Welcome) -> None:
        self._node, self._context, self._applier, state = node, node.context, node.applier, node.state
        self.remote, self.welcome = remote, welcome
        known, syncs = plan_sync(welcome, state.identity(), node.heads(), node.backlog)
        starts = [(known.get(number, 0), welcome.heads[number]) for number in range(welcome.shards)]
        self.shards = [ShardLink(ShardFollower(start, head), start, head) for start, head in starts]
        self.positions = Positions(welcome.history, self.shards, welcome.is_spread)
        # The data of active-active peers are no consistent snapshot of one instance anyway.
        repeated = node.applier.repeated = 0 if syncs else max(node.logs.figures("last_stamp"))
        heads = [head for _, head in starts]
        self._together = None if state.merges else Together(welcome.shards, repeated, heads)
        self._round_ends = RoundEnds(welcome.shards)
        self._seen = node.peers.not_from_log(welcome) if state.merges else ()
        self.sync = Sync(node, remote, welcome, self.positions, self._together)
        self.fsyncs = Fsyncs(node, self.positions)
        self._fetches = Questions()
        self.heard_at, self._acked_at, self._calm_until = node.context.now, 0.0, 0.0
        self._acks_due = set(known)
        """Shards of which more is applied than the upstream knows."""
        self.last_error = ""
        self._subscribed: list[bool] = []
        """By shard: whether its records are subscribed to."""
        self._has_resubscribed = False
        fields = {"upstream_name": welcome.instance, "epoch": welcome.epoch, "copying": [*syncs]}
        node.context.log.info("following", upstream=remote.address, **fields)
        if syncs:
            self.sync.begin(syncs, "handshake")
        self._subscribe(reconnects=True)
        state.receive_from(remote.address, self.positions)

    @property
    def is_caught_up(self) -> bool:
        """Whether everything that the upstream is known to have written is applied."""
        heads = dict(enumerate(shard.follower.head for shard in self.shards))
        return not self.positions.busy and self.positions.has_applied(heads)

    @property
    def is_steady(self) -> bool:
        """Whether frames arrive without gaps, and go straight to the workers."""
        is_busy = (
            self.sync.copies or self._applier.paced or self._applier.is_held or self._node.arrivals.is_chained
        )
        return self.positions.is_open and self._calm_until > 0 and not is_busy

    @property
    def idle_until(self) -> float:
        """Until then `tick` can wait for the next heartbeat. Once that is late, ticks time the silence."""
        if not self.is_steady or self._acks_due:
            return 0.0
        late_at = self.heard_at + limits.HEARTBEAT_LATE_MS / 1000
        return min(late_at, self._acked_at + limits.ACK_PAUSE_MS_MAX / 1000)

    # --- time ---------------------------------------------------------------------------------------
    def tick(self, now: float, has_news: bool) -> None:
        self.confirm(now)
        if has_news and self.sync.copies:
            for number in self.sync.advance():
                self._note_applied(number)
            self._subscribe()
            self.confirm(now)
        if has_news or now >= self._calm_until:
            self._check_silence(now)
            self._request_missing(now)
        if now >= self.fsyncs.due_at and (report := self.fsyncs.step(now)):
            self._context.emit(Acknowledge(self.remote.peer, pack_acks(self._node.state.replica_id, report)))
        if has_news or self._node.arrivals.is_chained:
            self._node.arrivals.tick(self.remote, now)

    def confirm(self, now: float) -> None:
        """Acknowledge what the workers have applied. While they are busy, acknowledgements are gathered."""
        silent_ms = (now - self._acked_at) * 1000
        if self._applier.bytes_in_flight and silent_ms <= limits.ACK_PAUSE_MS and not self.sync.copies:
            return
        for number in self.positions.collect():
            self._note_applied(number)
        if silent_ms > limits.ACK_PAUSE_MS_MAX:
            # The upstream must know that this replica lives, and an acknowledgement may have been lost.
            self._acknowledge(set(range(len(self.shards))), now)
        elif self._acks_due:
            self._acknowledge(self._acks_due, now)

    def excuse(self, seconds: float) -> None:
        """This process did not run for so long."""
        self.heard_at = min(self._context.now, self.heard_at + seconds)
        self._fetches.excuse(seconds)
        self.sync.puller.excuse(seconds)

    def _subscribe(self, *, reconnects: bool = False) -> None:
        """Slices bring the log with them, so only heartbeats are needed of a shard that is being copied."""
        wanted = [shard.phase in ("following", "sweeping") for shard in self.shards]
        if reconnects or wanted != self._subscribed:
            self._subscribed, self._has_resubscribed = wanted, reconnects or self._has_resubscribed
            prefixes = frozenset(chain.from_iterable(starmap(log_subscriptions, enumerate(wanted))))
            endpoint = self.remote.log_endpoint if reconnects else ""
            self._context.emit(Subscribe(self.remote.peer, prefixes, endpoint))

    def _check_silence(self, now: float) -> None:
        silent_ms, address = (now - self.heard_at) * 1000, self.remote.address
        # A relay that reads a large value for a slice sends nothing meanwhile.
        timeout_ms = limits.COPY_SILENCE_MS_MAX if self.sync.copies else limits.LINK_SILENCE_MS_MAX
        if silent_ms > timeout_ms:
            raise LinkError(f"no message from {address} for {timeout_ms} ms")
        if silent_ms > limits.LOG_SILENCE_MS_MAX and not self._has_resubscribed:
            # A corrupt length leaves a connection waiting for bytes for ever.
            self._subscribe(reconnects=True)
        is_overdue = self._fetches.are_overdue(now)
        if (is_overdue and not self._fetches.give_up()) or not self.sync.puller.review(now):
            raise LinkError(f"the relay of {address} does not answer")
        if is_overdue:
            self.remote.connect()
            for shard in self.shards:
                shard.follower.ask_again()

    def _request_missing(self, now: float) -> None:
        self._calm_until = self.sync.puller.calm_until(now)
        if self.sync.copies:
            self.sync.request_slices(now)
        for number, shard in enumerate(self.shards):
            if shard.follower.has_gap and shard.phase in ("following", "sweeping"):
                self._calm_until = 0.0
                lost_s = self._fetches.lost_after_s(now)
                has_room = not self._applier.is_full and (
                    self._together is None or self._together.admits(number)
                )
                if has_room and (position := shard.follower.wants(now, lost_s)) is not None:
                    call = Fetch(number, position, shard.fetch_bytes, shard.fetched.size)
                    self._fetches.asked(self.remote.send(call), call.CALL, now, number)
                    # Until it is answered.
                    shard.fetch_bytes = max(limits.FETCH_BYTES_MIN, shard.fetch_bytes // 2)

    def _note_applied(self, number: int) -> None:
        shard = self.shards[number]
        if shard.phase == "following":
            shard.applied_stamp = max(shard.applied_stamp, shard.newest_stamp)
            self._acks_due.add(number)
            self._take_heartbeats(number, shard)
        else:
            self._calm_until = 0.0

    def _take_heartbeats(self, number: int, shard: ShardLink) -> None:
        while shard.heartbeats and shard.heartbeats[0][0] <= shard.applied and shard.phase == "following":
            _, shard.current_as_of_ms, stamp = shard.heartbeats.popleft()
            if stamp > shard.applied_stamp:
                shard.applied_stamp = stamp
                self._acks_due.add(number)

    def _acknowledge(self, numbers: set[int], now: float) -> None:
        applied = [(n, self.shards[n].applied) for n in numbers if self.shards[n].phase == "following"]
        self._context.emit(Acknowledge(self.remote.peer, pack_acks(self._node.state.replica_id, applied)))
        self._acks_due, self._acked_at = set(), now
        self._node.arrivals.advance(numbers)
        self.fsyncs.wake()

    # --- messages -----------------------------------------------------------------------------------
    def on_frame(self, message: bytes) -> None:
        try:
            frame = frames.decode(message)
        except ProtocolError as error:
            # The next frame shows the gap.
            self.last_error = f"a corrupt frame was dropped: {error}"
            return
        if frame.epoch < (epoch := self.welcome.epoch) and not self._node.state.merges:
            self.last_error = f"frame of epoch {frame.epoch} refused: the current epoch is {epoch}"
        elif frame.shard < len(self.shards):
            self.heard_at, self._has_resubscribed = self._context.now, False
            self._offer(frame, is_fetched=False)
            if not frame.records and frame.shard == len(self.shards) - 1:
                self._node.arrivals.note_age()

    def on_reply(self, request_id: int, result: object) -> None:
        now = self._context.now
        if self.sync.puller.answer(request_id, result):
            self.heard_at = now
        elif (fetch := self._fetches.answered(request_id, now)).kind:
            self.heard_at = now
            self._take_fetched(fetch.shard, decode(Fetched, result))
        elif not self.remote.resolve(request_id, result) and getattr(result, "code", "") == "STRANGER":
            raise LinkError(f"the relay of {self.remote.address} has restarted")

    def on_corrupt_reply(self, *, is_slice: bool) -> None:
        if is_slice:
            self.sync.puller.damaged()
        else:
            self._fetches.heard()

    def _take_fetched(self, number: int, reply: Fetched | Exception) -> None:
        shard = self.shards[number]
        shard.fetch_bytes = min(limits.FETCH_BYTES_MAX, 4 * shard.fetch_bytes)
        if isinstance(reply, Exception):
            self._fetches.cancel(number)
            self.sync.restart(number, reply)
        elif reply.frame is not None:
            frame = Frame(number, *reply.frame[1:], is_marked=True)
            which = frame.history, frame.from_position, frame.to_position, frame.last_seq
            if (records := shard.fetched.take(replace(reply, records=frame.records), which)) is None:
                return shard.follower.ask_again()
            self._offer(frame._replace(records=records), is_fetched=True)

    def _offer(self, frame: Frame, *, is_fetched: bool) -> None:
        number, epoch, history, _, end, _, _, stamp, sent_ms, records, _ = frame
        if history != self.welcome.history or epoch > self.welcome.epoch:
            raise LinkError(f"the replication history or epoch of {self.remote.address} has changed")
        shard, applier, together = self.shards[number], self._applier, self._together
        follower, position = shard.follower, shard.follower.position
        if not records:
            shard.heartbeats.append((end, min(sent_ms, self._context.unix_ms), stamp))
            if not is_fetched and (ends := self._round_ends.add(frame)):
                self.sync.note_round(ends)
                if together is not None:
                    together.close(ends, [one.follower.position for one in self.shards])
        if shard.phase in ("marking", "copying") or (applier.is_held and applier.is_full):
            # Its subscription may not have ended yet. What a held applier has no room for is fetched later.
            follower.head = max(follower.head, end)
            return
        if records and not is_fetched and self._lacks_room(number):
            self._calm_until = 0.0
            return follower.drop(frame)
        # While shards are copied, readers of several keys get LOADING anyway.
        is_atomic = together is not None and not (self.sync.copies and self.sync.is_copying)
        try:
            for ready in follower.offer(frame, fetched=is_fetched):
                if together is None or together.passes(number, ready):
                    batch = applier.records(ready.records, number if is_atomic else None, self._seen)
                    self.positions.add(number, batch, ready.to_position, ready.last_stamp)
                    if together is not None:
                        together.noted(number, ready.last_stamp)
                else:
                    together.hold(number, ready)
                if self._node.backlog is not None:
                    self._node.backlog.add(ready)
                position = ready.to_position
        except EngineError as error:
            self.last_error = f"shard {number}: fetching a corrupt frame again: {error}"
            follower.jump(position)
        if follower.head > position:
            self._calm_until = 0.0
        if not records:
            self._take_heartbeats(number, shard)
            if together is not None and position >= end:
                together.heard(number, stamp)
        if together is not None and (released := together.release()):
            self._apply(released, is_atomic=is_atomic)

    def _apply(self, released: list[tuple[int, Frame]], *, is_atomic: bool) -> None:
        batch = self._applier.together([(n, frame.records) for n, frame in released]) if is_atomic else None
        for number, frame in released:
            self.positions.add(
                number, batch or self._applier.records(frame.records), frame.to_position, frame.last_stamp
            )
            if not frame.to_position:
                shard = self.shards[number]
                shard.exact_from = max(shard.exact_from, shard.follower.position)

    def _lacks_room(self, number: int) -> bool:
        """Whether a published frame of this shard has to be dropped, and fetched later."""
        if self._together is not None and not self._together.admits(number):
            return True
        follower = self.shards[number].follower
        if follower.head <= follower.position and not self._applier.is_full:
            return False
        pending = sum(shard.follower.pending_bytes for shard in self.shards)
        return (
            pending + self._applier.bytes_in_flight - self._applier.slice_bytes > limits.UNAPPLIED_BYTES_MAX
        )
