"""An active-active peer: what it has seen of the others, and when it serves (docs/internals/peers.md)."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from shmcache.limits import PEER_CONNECTIONS_MAX, PEER_WAIT_S, SEEN_SAVE_S, SEEN_SLACK_MS
from shmcache.protocol.shm.replication import Word

from ..greeting import Refusal
from ..messages import Welcome
from ..receiving.positions import Positions
from .seen import OPEN_MS, Base, Seen, Span

if TYPE_CHECKING:
    from ..node import Node

_HEARTBEAT_LEAD_MS = 50
"""A worker may take so long from reading its clock to logging the write."""
_DROPPED_AT_LOAD = 1
"""As in `layout/header.rs`."""
_SAME_NUMBER = "both have --node {}, so they ignore each other's writes: restart one with another number"
_RESTORED = (
    "one of them was restored to an earlier state, which the other would undo: restore both, or start the "
    "one whose data are not wanted with --cold and an empty data directory"
)


@dataclass(slots=True)
class _Other:
    heard_at: float
    connections: int = 0
    welcome: Welcome | None = None
    """Of the present connection."""
    positions: Positions | None = None
    is_merged: bool = False
    """All that it had at this handshake has arrived."""
    merged_at: float | None = None
    """When that first happened."""
    known_ms: int = 0
    merged_vector: Seen | None = None
    """Its vector, if that was merged in while this peer was catching up."""


class Peers:
    def __init__(self, node: "Node") -> None:
        self._node, self._state, self._context = node, node.state, node.context
        self._others: dict[str, _Other] = {}
        self._seen = node.state.ancestry.seen or Seen()
        self._greeted: set[int] = set()
        """The nodes that have connected while this one was catching up."""
        self._at_start = self._seen
        self._turn = ""
        """Syncs take turns, because an entry has only one mark."""
        self._saved_heads: dict[int, int] = {}
        self._save_at, self._newest_ms, self._evicts = 0.0, 0, 0
        self.is_catching_up = bool(node.region.word(Word.CATCHES_UP))

    def start(self, addresses: tuple[str, ...]) -> None:
        self._others = {address: _Other(self._context.now) for address in addresses}
        if not addresses:
            self._state.ancestry, self.is_catching_up = replace(self._state.ancestry, seen=None), False
            self._node.region.store(Word.CATCHES_UP, 0)
            self._node.region.store(Word.PEERS_KNOWN_MS, OPEN_MS)
        else:
            self.save()
            self._at_start = self._seen

    @property
    def unreached(self) -> list[str]:
        """The peers that this one has not caught up with since its relay started."""
        return [address for address, other in self._others.items() if other.merged_at is None]

    @property
    def _now_ms(self) -> int:
        """As in the next stamp."""
        return max(self._context.unix_ms, self._newest_ms)

    # --- handshakes ---------------------------------------------------------------------------------
    def offer(self, node: int) -> Seen | None:
        """For that node's handshake. The policy may begin to evict during the sync that follows."""
        if not self._others:
            return None
        if self.is_catching_up:
            self._greeted.add(node)
        self.save()
        logs = self._node.logs
        # The other peers' data may fill it meanwhile.
        may_fill = 2 * sum(logs.figures("used_bytes")) > sum(logs.figures("memory_bytes"))
        evicts = max(self._seen.evicts, self._evicts)
        return replace(self._seen, evicts=evicts, at_risk_ms=self._newest_ms * may_fill)

    def check(self, address: str, other: Welcome) -> None:
        """Raises Refusal if the data must not be merged."""
        if other.node and other.node == self._node.settings.node:
            reason = _SAME_NUMBER.format(other.node)
        elif other.seen and (self._seen.undoes_restore(other.seen) or other.seen.undoes_restore(self._seen)):
            reason = _RESTORED
        else:
            return
        self._node.conflicts.add(address, reason)
        raise Refusal(reason)

    def forget(self, address: str) -> None:
        """`--peers` names this instance itself."""
        if len(self._others) > 1:
            self._others.pop(address, None)

    def follow(self, address: str, welcome: Welcome, positions: Positions) -> None:
        other = self._others.setdefault(address, _Other(self._context.now))
        other.welcome, other.positions, other.is_merged = welcome, positions, False
        other.connections += 1
        if welcome.seen:
            self._seen = self._seen.following(welcome.seen, self._now_ms)
            self.save()

    # --- syncs --------------------------------------------------------------------------------------
    def take_turn(self, address: str, welcome: Welcome) -> bool:
        """Whether this link's sync may begin."""
        self._turn = self._turn or address
        if self._turn == address:
            self._node.applier.seen = self._skipped(welcome.seen)
        return self._turn == address

    def _skipped(self, sender: Seen | None) -> tuple[Span, ...]:
        """The writes that a sync does not bring back."""
        if sender is None or not self.is_catching_up:
            return self._seen.covers(sender.bases if sender else ())
        vectors = [self._at_start]
        for one in filter(None, (other.merged_vector for other in self._others.values())):
            # If the sender is up to date with that peer, the keys that only the sender has are evictions.
            forgotten_ms = max(self._seen.forgotten_ms, one.as_of_ms - SEEN_SLACK_MS)
            if sender.may_keep_removed(replace(one, forgotten_ms=forgotten_ms)):
                vectors.append(one)
        return tuple({span for one in vectors for span in one.covers(sender.bases)})

    def not_from_log(self, welcome: Welcome) -> tuple[Span, ...]:
        """The writes that a peer's log does not bring back, if an outdated third peer syncs them to it."""
        # Its clock may be behind the end of its earlier writes. Node 0 may be a base that it gets later.
        own_until_ms = welcome.seen.as_of_ms - 1 if welcome.seen else 0
        return tuple(
            span._replace(last_ms=min(span.last_ms, own_until_ms)) if span.node == welcome.node else span
            for span in self._seen.covers(welcome.seen.bases if welcome.seen else ())
            if span.node
        )

    def removable(self, welcome: Welcome, *, has_gap: bool) -> tuple[Span, ...]:
        """The writes whose keys a sync deletes if the other peer lacks them. `has_gap`: a log overrun."""
        if (other := welcome.seen) is None or other.evicts > self._evicts:
            return ()
        has_returned = bool(welcome.is_catching_up) and not self.is_catching_up
        if not (has_gap or self._seen.may_keep_removed(other, has_returned=has_returned)):
            return ()
        later = (Span(welcome.node, other.open_ms, OPEN_MS),) if other.open_ms else ()
        return other.with_spans(later, 0).covers(self._seen.bases)

    # --- time ---------------------------------------------------------------------------------------
    def tick(self, now: float) -> None:
        if not self._others:
            return
        for address, other in self._others.items():
            if other.welcome and other.positions and other.positions.is_open:
                other.heard_at = now
                self._advance(other, other.welcome, other.positions)
            else:
                other.is_merged = False
            if self._turn == address and (other.heard_at < now or not self._lacks_sync(other)):
                self._turn = ""
        life_s = self._node.settings.tombstone_life_ms / 1000
        awaited = [other.known_ms for other in self._others.values() if now < other.heard_at + life_s]
        self._node.region.store(Word.PEERS_KNOWN_MS, min(awaited, default=OPEN_MS))
        if self.is_catching_up and not any(self._is_awaited(one, now) for one in self._others.values()):
            self._serve()
        if now >= self._save_at and self._node.heads() != self._saved_heads:
            self.save()

    @staticmethod
    def _lacks_sync(other: _Other) -> bool:
        return not other.is_merged or (other.positions is not None and other.positions.is_copying)

    def _advance(self, other: _Other, welcome: Welcome, positions: Positions) -> None:
        if not other.is_merged and positions.has_applied(welcome.heads):
            other.is_merged = True
            other.merged_at = other.merged_at or self._context.now
            if welcome.seen:
                self._seen = self._seen.merged(welcome.seen, self._evicts, self._now_ms)
                self._saved_heads = {}
                if self.is_catching_up and welcome.seen.evicts <= self._evicts:
                    other.merged_vector = welcome.seen
        if not self._lacks_sync(other):
            other.known_ms = max(other.known_ms, positions.current_as_of_ms - _HEARTBEAT_LEAD_MS)
            # Its earlier writes count only by its own vector, because it may have lost some.
            first_ms = welcome.seen and welcome.seen.as_of_ms
            if first_ms and first_ms < other.known_ms:
                span = Span(welcome.node, first_ms, other.known_ms)
                self._seen = self._seen.with_spans((span,), self._now_ms)

    def _is_awaited(self, other: _Other, now: float) -> bool:
        if other.merged_at is None or other.welcome is None:
            return now < other.heard_at + PEER_WAIT_S and other.connections <= PEER_CONNECTIONS_MAX
        # A peer that connected later would have missed writes, and its sync might sweep what this one evicts.
        return other.welcome.node not in self._greeted and now < other.merged_at + PEER_WAIT_S

    def _serve(self) -> None:
        self.is_catching_up = False
        self.save()
        self._node.region.store(Word.CATCHES_UP, 0)
        self._node.tell_workers()
        if self.unreached:
            self._context.log.warning("serving without the data of some peers", peers=self.unreached)

    def _for_present_data(self, regions_ms: int, *, has_dropped: bool) -> Seen:
        """The vector without spans that the data do not match, and with a base for keys that none covers."""
        seen, number = self._seen, self._node.settings.node
        # Later elements would rebuild only a part of a collection that did not fit into the memory.
        lacks_collection = has_dropped and not seen.regions_ms
        former = seen.node if seen.node != number else 0
        if former or lacks_collection or seen.regions_ms not in (0, regions_ms):
            seen = replace(seen.emptied(), tails=())
        seen = self._with_tails_settled(seen)
        if (former or not (seen.spans or seen.bases)) and any(self._node.logs.keys()):
            base = Base(self._now_ms, number, "copy" if seen.is_copy else "own")
            base = Base(self._now_ms, former, "renumbered") if former else base
            seen = seen.with_bases((base,), (base,), self._now_ms)
        return seen

    def _with_tails_settled(self, seen: Seen) -> Seen:
        """Tails end at the newest stamp. They become spans once all peers have sent what the files lacked."""
        cut = (tail._replace(last_ms=min(tail.last_ms, self._newest_ms)) for tail in seen.tails)
        tails = tuple(tail for tail in cut if tail.first_ms <= tail.last_ms)
        if tails and not self.unreached:
            return replace(seen.with_spans(tails, self._now_ms), tails=())
        return replace(seen, tails=tails)

    def save(self) -> None:
        """Bring the vector up to date, and have it stored with the ancestry."""
        if not self._others:
            return
        node = self._node
        infos = [node.logs.reader.shard_info(shard) for shard in range(node.logs.shards)]
        regions_ms, policy = max(info["created_ms"] for info in infos), infos[0]["policy"]
        self._newest_ms = max(info["last_stamp"] for info in infos) >> 16
        self._evicts = 0 if policy == "noeviction" else 1 if policy.startswith("volatile") else 2
        has_dropped = any(info["forgotten_ms"] & _DROPPED_AT_LOAD for info in infos)
        seen = self._for_present_data(regions_ms, has_dropped=has_dropped)
        late_ms = max(seen.late_ms, self._seen.late_ms)
        seen = replace(
            seen,
            open_ms=seen.open_ms or (0 if self.is_catching_up else self._now_ms),
            forgotten_ms=max(seen.forgotten_ms, *(info["forgotten_ms"] for info in infos)),
            evicts=max(seen.evicts, self._evicts * any(info["evicted"] for info in infos)),
            regions_ms=regions_ms,
            node=node.settings.node,
        )
        own = Span(node.settings.node, seen.open_ms, self._now_ms)
        # The own writes are here at once, so they are never late.
        seen = seen.with_spans((own,) if 0 < own.first_ms <= own.last_ms else (), self._now_ms)
        self._seen = replace(seen, late_ms=late_ms)
        node.region.store(Word.HAS_EVICTED, int(seen.evicts > 0))
        self._state.ancestry = replace(self._state.ancestry, seen=self._seen)
        self._saved_heads, self._save_at = node.heads(), self._context.now + SEEN_SAVE_S
