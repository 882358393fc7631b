"""The receiving side: one upstream, followed over two sockets.

    resolving   ask the upstream's router where its relay is
    greeting    the rest of the handshake (handshake.py)
    following   apply the published logs; fetch what is missing; per shard, a full copy where nothing else helps

A full copy of a shard: mark all own entries of its slots as stale, apply slices and log (which clears marks), delete what is still marked. What is
read meanwhile is old, never empty. Between two-way peers nothing is marked or deleted: copies are merged, last write wins.

The link decides; `Wires` (the relay) moves bytes. All times are monotonic seconds but `*_ms`, unix milliseconds.
"""

import time
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, Literal

from shmcache._engine import EngineError, pack_acks
from shmcache.errors import ProtocolError, ResponseError
from shmcache.limits import (
    ACK_PAUSE_MS,
    ACK_PAUSE_MS_MAX,
    AWAY_MS,
    COPY_SILENCE_MS_MAX,
    FETCH_BYTES_MAX,
    FETCH_BYTES_MIN,
    HEARTBEAT_LATE_MS,
    LINK_LOOK_MS,
    LINK_RETRY_MS,
    LINK_RETRY_MS_MAX,
    LINK_SILENCE_MS_MAX,
    LOG_SILENCE_MS_MAX,
    SLICE_BYTES,
    SLICE_BYTES_MAX,
    SLICES_IN_FLIGHT,
    SLICES_UNAPPLIED_BYTES_MAX,
    UNAPPLIED_BYTES_MAX,
)
from shmcache.protocol.shm.replication import Followed, Identity
from shmcache.protocol.shm.slots import slot_bitmap

from ..backlog import Backlog
from ..frames import Frame, decode
from ..greeting import Refusal, Welcome, positions_to_follow
from ..lineage import Lineage
from ..siblings import PartialSync, partial_syncs
from ..wires import Wires
from .applying import Applier
from .following import ShardFollower
from .handshake import Circle, Handshake
from .patience import Questions
from .pulling import Puller
from .shard_link import Applying, ShardLink, SyncProgress
from .together import Together
from .walks import Walks
from .window import Window

State = Literal["resolving", "greeting", "following", "refused", "down"]


class Link:
    """One upstream."""

    def __init__(
        self,
        address: str,
        wires: Wires,
        applier: Applier,
        identity: Callable[[], Identity],
        on_event: Callable[[str, dict[str, Any]], None],
        hello: dict[str, Any],
        own_heads: Callable[[], dict[int, int]],
        *,
        lineage: Lineage | None = None,
        merge: bool = False,
        objection: Callable[[Welcome, bool], str] = lambda _welcome, _is_full_sync: "",
        backlog: Backlog | None = None,
        retry_ms: int = LINK_RETRY_MS,
        links: int = 1,
    ) -> None:
        """`on_event(name, fields)` hears of `greeting`, `welcome`, `copy`, `copied`, `current`, `heartbeat` (of the last shard), `refused`, `down`, and of `circle` if the upstream follows this instance.

        `objection` says why an upstream must not be followed now, with or without a full sync.
        With a `backlog`, `on_event` also hears of `missed`: records of the former primary, to be applied before the link goes on.
        The relay's `links` share the memory for slices.
        """
        self._objection, self._backlog, self._retry_ms = objection, backlog, retry_ms
        self.address, self._wires, self._applier = address, wires, applier
        self._identity, self._on_event, self._own_heads, self.merge = identity, on_event, own_heads, merge
        self._remembers_flushes = bool(hello["node"])
        self._questions = Questions()
        slice_bytes = max(SLICE_BYTES, SLICE_BYTES_MAX // links)
        self._puller = Puller("slice", wires, applier.cut, self._take_slice, self._slice_refused, slice_bytes)
        self._sync = SyncProgress(0.0)
        self._handshake = Handshake(
            address, wires, self._questions, identity, lambda: on_event("greeting", {}), hello, own_heads,
            lineage=lineage, merge=merge, objection=objection, has_backlog=backlog is not None,
        )  # fmt: skip
        self.state: State = "resolving"
        self.last_error = ""
        self.shards: list[ShardLink] = []
        self._walks = Walks(applier, self.shards, self._copied, merge=merge)
        self.welcome: Welcome | None = None
        self._is_spread = False
        self._together: Together | None = None
        self.follows_replica = False
        """Its logs have the records of several shards, in another order than they were written in."""
        self.heard_at = time.monotonic()
        self._retry_at, self._failures = 0.0, 0
        self._beside: dict[str, tuple[int, Callable[[Any], None]]] = {}
        self._log_renewed = True
        """Since the last message of it."""
        self._ticked_at = self.calm_until = 0.0
        """There is nothing to do in `tick` before then."""
        self.acks_due: set[int] = set()
        """Shards of which more is applied than the upstream knows."""
        self._acked_at = 0.0
        self.copies = 0
        """Shards that were copied whole."""
        self._generation = 0
        """Grows with every connection: what was begun under an earlier one does not count any more."""
        self._history = self._shards_generation = -1
        """The upstream's history and the connection that `shards` belong to."""
        self.indirect: Followed | None = None
        """If the upstream is a replica: how much of its primary's logs has arrived here."""
        self.is_held = False
        """The link does not connect yet."""
        self._is_closed = False

    # --- what happened -----------------------------------------------------------------------------
    def tick(self, now: float) -> None:
        """Go on: retries, gaps, silence. To be called from `calm_until` on, at least every few milliseconds, and after anything that came."""
        if self.is_held or self._is_closed:
            return
        self._excuse_absence(now)
        if self.state in ("down", "refused"):
            if now >= self._retry_at:
                self.state = "resolving"
                self._handshake.start(time.monotonic())
        elif self.state in ("resolving", "greeting"):
            if error := self._handshake.tick(now):
                self.fail(error)
        else:
            if not self._is_heard(now):
                return
            if all(shard.lacks_nothing for shard in self.shards):
                self.calm_until = now + LINK_LOOK_MS / 1000
            else:
                # A busy full sync has many events that concern only the applier. The others end the pause.
                self.calm_until = self._puller.calm_until(now)
                self._ask_missing(now)
            self._send_acks()

    def _excuse_absence(self, now: float) -> None:
        away, self._ticked_at = now - self._ticked_at, now
        if away > AWAY_MS / 1000:
            # What came meanwhile has not been looked at yet.
            self.heard_at = min(now, self.heard_at + away)
            self._handshake.excuse(away, now)
            self._questions.excuse(away)
            self._puller.excuse(away)

    def _is_heard(self, now: float) -> bool:
        """Connect anew where the upstream is not heard any more; False if the link was given up."""
        silent_ms = (now - self.heard_at) * 1000
        # A relay that reads a large value for a copy says nothing meanwhile.
        patience_ms = COPY_SILENCE_MS_MAX if self.is_copying else LINK_SILENCE_MS_MAX
        if silent_ms > patience_ms:
            self.fail(f"no message from {self.address} for {patience_ms} ms")
            return False
        if silent_ms > LOG_SILENCE_MS_MAX and not self._log_renewed:
            # A damaged length leaves a connection waiting for bytes for ever.
            self._log_renewed = True
            self._wires.subscribe(len(self.shards))
        if self._questions.are_overdue(now):
            if not self._questions.give_up():
                self.fail(f"the relay of {self.address} does not answer")
                return False
            self._wires.reconnect()
            for shard in self.shards:
                shard.follower.ask_again()
        if not self._puller.review(now):
            self.fail(f"the relay of {self.address} does not answer")
            return False
        return True

    def ask_beside(self, call: str, arguments: dict[str, Any], take: Callable[[Any], None]) -> None:
        """Ask, while it follows, for what following does not depend on: an answer that gets lost is not waited for. One question of a kind at a time."""
        self._beside[call] = self._wires.ask(call, arguments), take

    def damaged(self, *, is_slice: bool = False) -> None:
        """An answer came that nobody can read: the connection lives, and what is missing will be asked for again."""
        if is_slice:
            self._puller.damaged()
        else:
            self._questions.heard()

    def answer(self, request_id: int, result: Any) -> None:
        """The upstream's answer to something that was asked; an exception for a refusal."""
        self.calm_until = 0.0
        for call, (asked, take) in self._beside.items():
            if asked == request_id:
                del self._beside[call]
                return take(result)
        if self._puller.answer(request_id, result):
            self.heard_at = time.monotonic()
            return None
        kind, shard, _ = self._questions.answered(request_id, time.monotonic())
        if kind == "fetch":
            self.heard_at = time.monotonic()
        try:
            match kind:
                case "replication" if isinstance(result, Exception):
                    self.fail(str(result))
                case "replication":
                    self.state = "greeting"
                    self._handshake.resolved(result)
                case "hello" | "backlog" | "lineage":
                    self._continue_handshake(kind, result)
                case "fetch":
                    self._fetched(shard, result)
                case _ if isinstance(result, ResponseError) and result.code == "STRANGER" and self.state == "following":
                    # To an acknowledgement; other answers to these are not waited for.
                    self.fail(f"the relay of {self.address} has restarted")
        except (ProtocolError, EngineError, KeyError, TypeError, ValueError) as error:
            self.fail(f"unexpected reply from {self.address} to {kind!r}: {error!r}")

    def log(self, message: bytes) -> None:
        """A published message."""
        try:
            frame = decode(message)
        except ProtocolError as error:
            # Like one that never came: the next shows the gap.
            self.last_error = f"a corrupt frame was dropped: {error}"
            return
        welcome = self.welcome
        if self.state != "following" or welcome is None or frame.shard >= len(self.shards):
            return
        if frame.epoch < welcome.epoch and not self.merge:
            self.last_error = f"frame of epoch {frame.epoch} refused: the current epoch is {welcome.epoch}"
            return
        if self._continues(frame):
            self.heard_at, self._log_renewed = time.monotonic(), False
            self._offer(frame.shard, frame)
            if not frame.records and frame.shard == len(self.shards) - 1:
                self._on_event("heartbeat", {})

    def _continues(self, frame: Frame) -> bool:
        """Whether the frame belongs to the history and epoch of the handshake. If not, the link fails."""
        assert self.welcome is not None
        if frame.history == self.welcome.history and frame.epoch <= self.welcome.epoch:
            return True
        self.fail(f"the replication history or epoch of {self.address} has changed")
        return False

    def close(self) -> None:
        """Disconnect for good. Records that the workers already have still count for `followed`."""
        self._is_closed = True
        self._stop("down", "the role of this instance is changing")

    def fail(self, reason: str) -> None:
        """Give this connection up, and try again later."""
        self._stop("down", reason)
        self._on_event("down", {"reason": reason})

    # --- connecting ---------------------------------------------------------------------------------
    def _stop(self, state: State, reason: str) -> None:
        self.calm_until = 0.0
        self.state, self.last_error = state, reason
        self._generation += 1
        self._failures += 1
        self._retry_at = time.monotonic() + min(self._retry_ms << min(self._failures - 1, 8), LINK_RETRY_MS_MAX) / 1000
        self._questions.forget()
        self._puller.close()
        self._walks.close()
        self._handshake.cancel()
        self._wires.close()

    def _continue_handshake(self, call: str, result: Any) -> None:
        try:
            outcome = self._handshake.answer(call, result)
        except Refusal as refusal:
            self._refuse(str(refusal))
            if isinstance(refusal, Circle):
                self._on_event("circle", {})
            return
        self.welcome = self._handshake.welcome
        if isinstance(outcome, Welcome):
            self._follow(outcome)
        elif outcome is not None:
            self.shards, self.is_held = [], True
            self._on_event("missed", {"catch_up": outcome, "done": partial(self._greet_again, self._generation)})

    def _greet_again(self, generation: int) -> None:
        """This instance now has all that its promoted sibling had."""
        self.is_held = False
        if generation == self._generation:
            self._handshake.greet()

    def _follow(self, welcome: Welcome) -> None:
        identity = self._identity()
        self.state = "following"
        self.follows_replica = welcome.role == "replica" and not self.merge
        self.heard_at = self._ticked_at = time.monotonic()
        self._failures, self._log_renewed = 0, True
        self._wires.subscribe(welcome.shards)
        known = positions_to_follow(welcome, identity, self._own_heads())
        partly: dict[int, PartialSync] = {}
        if self._backlog is not None and len(known) < welcome.shards:
            syncs = partial_syncs(welcome, identity, self._backlog)
            known |= {number: sync.position for number, sync in syncs.items() if not sync.count}
            partly = {number: sync for number, sync in syncs.items() if number not in known}
        self.last_error = ""
        self.shards = []
        self._walks = Walks(self._applier, self.shards, self._copied, merge=self.merge, entries=welcome.entries)
        self._is_spread = welcome.is_spread
        self._history, self._shards_generation, self.indirect = welcome.history, self._generation, None
        # Peers merge what comes; theirs is no state of one instance anyway.
        self._together = None if self.merge else Together(welcome.shards)
        self.acks_due.clear()
        self._sync = SyncProgress(time.monotonic())
        for number in range(welcome.shards):
            position = known.get(number)
            shard = ShardLink(ShardFollower(position or 0), applied=position or 0, slots=slot_bitmap(welcome.slots, number))
            shard.exact_from = welcome.heads.get(number, inf)
            shard.partial = partly.get(number)
            self.shards.append(shard)
            if position is None:
                self._begin_copy(number)
            else:
                # What is here already counts for the upstream as well.
                self.acks_due.add(number)
        copying = [number for number in range(welcome.shards) if number not in known]
        self._on_event("welcome", {"welcome": welcome, "copying": copying})
        if copying:
            self._on_event("copy", {"shards": copying, "slots": sum(sync.count for sync in partly.values())})
        self._walks.start()
        for number, head in welcome.heads.items():
            self.shards[number].follower.head = max(self.shards[number].follower.head, head)

    def _refuse(self, reason: str) -> None:
        self._stop("refused", reason)
        self._on_event("refused", {"reason": reason})

    # --- following ----------------------------------------------------------------------------------
    def _ask_missing(self, now: float) -> None:
        lost_s = self._questions.lost_after_s(now)
        free = self._puller.copies_max - sum(shard.phase == "copying" and shard.window.has_begun for shard in self.shards)
        for number, shard in enumerate(self.shards):
            if shard.phase == "copying":
                # A partial sync cannot wait: it needs the log from a fixed position.
                if not shard.window.has_begun and shard.partial is None:
                    if free <= 0:
                        continue
                    free -= 1
                self._ask_slices(number, shard, now)
            elif shard.phase != "marking" and not self._applier.is_full:
                self._ask_gap(number, shard, now, lost_s)

    def _ask_slices(self, number: int, shard: ShardLink, now: float) -> None:
        """Slices that wait for the workers count as requested, so a slow worker slows only its shards."""
        shard.has_large_slice &= bool(shard.applying)
        if not shard.has_large_slice and self._applier.slice_bytes <= SLICES_UNAPPLIED_BYTES_MAX:
            ahead = SLICES_IN_FLIGHT - len(shard.applying)
            self._puller.request(number, shard.window, ahead, now, partial(self._copy_arguments, shard))

    def _copy_arguments(self, shard: ShardLink) -> dict[str, Any]:
        # Only an instance with a node number remembers flushes; to others each would be a walk over the index for nothing.
        arguments = {"replica": self._identity().replica_id, "copy": shard.window.token, "history": self._history, "flushes": self._remembers_flushes}
        return arguments if shard.partial is None else arguments | {"slots": shard.partial.slots, "position": shard.partial.position}

    def _ask_gap(self, number: int, shard: ShardLink, now: float, lost_s: float) -> None:
        position = shard.follower.wants(now, lost_s)
        if position is not None:
            arguments = {"shard": number, "position": position, "most": shard.fetch_bytes, "from": shard.fetched.size}
            self._questions.asked(self._wires.ask("fetch", arguments), "fetch", now, number)
            # Until it is answered.
            shard.fetch_bytes = max(FETCH_BYTES_MIN, shard.fetch_bytes // 2)

    def _offer(self, number: int, frame: Frame, *, fetched: bool = False) -> None:
        shard, together = self.shards[number], self._together
        if not frame.records:
            shard.heartbeats.append((frame.to_position, min(frame.sent_ms, time.time_ns() // 1_000_000), frame.last_stamp))
        if shard.phase in ("marking", "copying") or (self._applier.is_held and self._applier.is_full):
            # The copy brings its own log with it. What a held applier has no room for is fetched later.
            shard.follower.head = max(shard.follower.head, frame.to_position)
            return
        if frame.records and not fetched and (self._applier.is_full or shard.follower.has_gap) and self._is_flooded():
            shard.follower.drop(frame)
            self.calm_until = 0.0
            return
        was = shard.follower.position
        for ready in shard.follower.offer(frame, fetched=fetched):
            try:
                if together is None or together.passes(number, ready):
                    self._apply(number, ready.records, ready.to_position, ready.last_stamp)
                    if together is not None:
                        together.noted(number, ready.last_stamp)
                else:
                    together.hold(number, ready)
                if self._backlog is not None:
                    self._backlog.add(ready)
            except EngineError as error:
                # Damaged on the way: as if it had not come.
                self.last_error = f"shard {number}: fetching a corrupt frame again: {error}"
                shard.follower.position = was
                self.calm_until = 0.0
                return
            was = ready.to_position
        if together is not None:
            if not frame.records and shard.follower.position >= frame.to_position:
                together.heard(number, frame.last_stamp)
            for other, whole in together.release():
                self._apply(other, whole.records, whole.to_position, whole.last_stamp)
        if shard.follower.has_gap:
            self.calm_until = 0.0
        self._note_current(number)

    def _is_flooded(self) -> bool:
        pending = sum(shard.follower.pending_bytes for shard in self.shards)
        return pending + self._applier.bytes_in_flight - self._applier.slice_bytes > UNAPPLIED_BYTES_MAX

    def _apply(self, number: int, records: bytes, position: int, stamp: int) -> None:
        applying = self.shards[number].applying
        item = Applying(self._applied, number, position, stamp, self._generation)
        applying.append(item)
        try:
            self._applier.records(records, item)
        except EngineError:
            applying.remove(item)
            raise

    def _applied(self, item: Applying) -> None:
        item.is_done = True
        if item.generation == self._shards_generation:
            self._advance(item.number)

    def _advance(self, number: int) -> None:
        shard = self.shards[number]
        applying = shard.applying
        while applying and applying[0].is_done:
            item = applying.popleft()
            if item.position > shard.applied:
                shard.applied = item.position
            if item.stamp > shard.copied_stamp:
                shard.copied_stamp = item.stamp
        if shard.phase == "following":
            if shard.copied_stamp > shard.applied_stamp:
                shard.applied_stamp = shard.copied_stamp
            self.acks_due.add(number)
            if shard.heartbeats:
                self._note_current(number)
        else:
            self.calm_until = 0.0

    def _note_current(self, number: int) -> None:
        shard = self.shards[number]
        if shard.phase != "following":
            return
        while shard.heartbeats and shard.heartbeats[0][0] <= shard.applied:
            _, shard.current_as_of_ms, stamp = shard.heartbeats.popleft()
            if stamp > shard.applied_stamp:
                shard.applied_stamp = stamp
                self.acks_due.add(number)

    def _send_acks(self) -> None:
        now = time.monotonic()
        silent_ms = (now - self._acked_at) * 1000
        # Also without news, so that the upstream knows that this replica lives.
        if (self.acks_due and (self._applier.idle or silent_ms > ACK_PAUSE_MS)) or silent_ms > ACK_PAUSE_MS_MAX:
            self._acked_at = now
            if silent_ms > ACK_PAUSE_MS_MAX:
                # All of it: an acknowledgement may have been lost.
                self.acks_due = {number for number, shard in enumerate(self.shards) if shard.phase == "following"}
            due, self.acks_due = self.acks_due, set()
            self.acknowledge([(number, self.shards[number].applied) for number in due])
            self._on_event("current", {"shards": due})

    def acknowledge(self, positions: list[tuple[int, int]]) -> None:
        self._wires.acknowledge(pack_acks(self._identity().replica_id, positions))

    def flush(self) -> None:
        """Acknowledge at once what has just been applied. To be called when there are `acks_due`."""
        if self.state == "following":
            self._send_acks()

    def _fetched(self, number: int, result: Any) -> None:
        asked = self.shards[number]
        asked.fetch_bytes = min(FETCH_BYTES_MAX, 4 * asked.fetch_bytes)
        if isinstance(result, ResponseError) and result.code == "GONE":
            return self._sync_again(number, result.message)
        if isinstance(result, Exception):
            return self.fail(str(result))
        if result["frame"] is None:
            return
        frame = Frame(*result["frame"])
        if not self._continues(frame):
            return
        # Its records are a piece of them, if it is large.
        records = asked.fetched.take(result | {"records": frame.records}, (frame.from_position, frame.to_position, frame.last_seq))
        if records is None:
            return asked.follower.ask_again()
        self._offer(number, frame._replace(records=records, is_marked=True), fetched=True)

    # --- full copies --------------------------------------------------------------------------------
    def _begin_copy(self, number: int) -> None:
        shard = self.shards[number]
        shard.phase, shard.window, shard.permille = "marking", Window(), 0
        # A late slice of an earlier copy would be taken for one of this copy.
        self._questions.cancel(number)
        self._puller.cancel(number)
        if self._together is not None:
            self._together.copying(number, True)

    def _sync_again(self, number: int, reason: str) -> None:
        """Only a full sync of this shard helps. The other shards go on."""
        assert self.welcome is not None
        if objection := self._objection(self.welcome, True):
            return self._refuse(objection)
        if not self.is_copying:
            self._sync = SyncProgress(time.monotonic())
            for shard in self.shards:
                shard.permille = None
        self.shards[number].partial = None
        self._begin_copy(number)
        self._on_event("copy", {"shards": [number], "reason": reason})
        self._walks.start()

    def _slice_refused(self, number: int, error: Exception) -> None:
        self.calm_until = 0.0
        if isinstance(error, ResponseError) and error.code == "GONE":
            self.last_error = f"full sync of shard {number}: {error}"
            self._sync_again(number, error.message)
        else:
            self.fail(f"full sync of shard {number}: {error}")

    def _take_slice(self, number: int, result: dict[str, Any]) -> None:
        shard = self.shards[number]
        shard.copied_bytes += result["size"]
        shard.has_large_slice |= result["is_large"]
        shard.permille = 1000 if result["done"] else int(result.get("permille", 0))
        self._sync.size += result["size"]
        self._sync.is_measured &= "permille" in result
        if "unserved" in result and self._applier.on_drop is not None:
            self._applier.on_drop(result["unserved"])
        item = Applying(self._applied, number, int(result["position"]), int(result["last_stamp"]), self._generation)
        shard.applying.append(item)
        self._applier.steps(result["steps"], item)
        if result["done"]:
            self._end_copy(number, shard)
            shard.follower.jump(result["position"])
            shard.exact_from = result.get("head", inf)
            if self._together is not None:
                self._together.copying(number, False)
            shard.phase = "sweeping"
            self._walks.start()

    def _end_copy(self, number: int, shard: ShardLink) -> None:
        self.calm_until = 0.0
        self._puller.cancel(number)
        # A request for the slice after the last lets the upstream free those that it has kept.
        end = shard.window.next
        self._wires.ask("slice", self._copy_arguments(shard) | {"shard": number, "number": end, "next": end})

    def _copied(self, number: int) -> None:
        shard = self.shards[number]
        shard.phase = "following"
        self.copies += 1
        if not self.is_copying:
            self.last_error = ""
            self._puller.close()
        self._on_event("copied", {"shard": number, "bytes": shard.copied_bytes, "deleted": shard.swept})
        self._advance(number)

    # --- what others ask ----------------------------------------------------------------------------
    @property
    def is_copying(self) -> bool:
        return any(shard.phase != "following" for shard in self.shards)

    def sync_progress(self, now: float) -> dict[str, Any]:
        """For the status of a link that is copying. An upstream of an earlier release reports no share."""
        shares = [shard.permille for shard in self.shards if shard.permille is not None]
        permille = sum(shares) // max(1, len(shares)) if self._sync.is_measured else None
        return {"permille": permille, "bytes": self._sync.size, "seconds": round(now - self._sync.began_at, 3)}

    @property
    def walk_steps(self) -> int:
        """Grows while the workers mark and sweep, when no slices arrive."""
        return self._walks.steps

    @property
    def idle_until(self) -> float:
        """Until then `tick` can wait for the next heartbeat. Once that is late, regular ticks time the silence."""
        if not self.calm_until or self._puller.is_active or self.acks_due or self.follows_replica:
            return 0.0
        return min(self.heard_at + HEARTBEAT_LATE_MS / 1000, self._acked_at + ACK_PAUSE_MS_MAX / 1000)

    @property
    def copies_much(self) -> bool:
        """Whether there is more than a first slice of a shard."""
        return any(shard.phase == "copying" and shard.copied_bytes for shard in self.shards)

    @property
    def caught_up(self) -> bool:
        """Whether everything that the upstream is known to have written is applied."""
        return (
            self.state == "following"
            and not self.is_copying
            and all(not s.applying and s.applied >= s.follower.head for s in self.shards)
        )

    def has_applied(self, ends: dict[int, int]) -> bool:
        """Whether it has come that far in each of these logs."""
        return all(shard < len(self.shards) and self.shards[shard].phase == "following" and self.shards[shard].applied >= end for shard, end in ends.items())

    @property
    def current_as_of_ms(self) -> int:
        return min((shard.current_as_of_ms for shard in self.shards), default=0)

    def followed(self) -> Followed | None:
        """How far it has come, for the next time; None in the middle of a copy."""
        if self.is_copying or not self.shards:
            return None
        exact = self.state != "following" and all(not shard.applying and shard.applied >= shard.exact_from for shard in self.shards)
        return Followed(self._history, {n: shard.applied for n, shard in enumerate(self.shards)}, exact, self._is_spread)
