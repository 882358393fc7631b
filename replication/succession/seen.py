"""Which writes an active-active peer has had: a version vector with gaps (docs/internals/peers.md). Pure.

A peer that lacks a key whose write it has had, has removed that key. A reboot can lose writes, and the peer
keeps its number, so each number has several spans instead of one end. Times are Unix ms, as in stamps.
"""

from dataclasses import dataclass, replace
from itertools import groupby
from typing import Annotated, Final, Literal, NamedTuple, Self

from pydantic import Field

from shmcache.limits import SEEN_LAG_MS, SEEN_SLACK_MS, SEEN_SPANS_MAX

Ms = Annotated[int, Field(ge=0, lt=1 << 48)]
Number = Annotated[int, Field(ge=0, lt=1 << 16)]
OPEN_MS: Final = (1 << 48) - 1
_SPANS_OF_NODE_MAX: Final = 16


class Span(NamedTuple):
    node: Number
    first_ms: Ms
    last_ms: Ms


class Base(NamedTuple):
    """The data that a peer had when its vector began. No span says who else has had them."""

    at_ms: Ms
    node: Number
    kind: Literal["own", "copy", "renumbered"] = "own"
    """A copy comes from an archive or another directory. `renumbered`: `node` is its former number."""


class Restore(NamedTuple):
    """An operator has taken a peer's data back to an earlier state."""

    at_ms: Ms
    node: Number
    to_ms: Ms


_EVENTS_MAX: Final = 64
Bases = Annotated[tuple[Base, ...], Field(max_length=_EVENTS_MAX)]


def _newest[Event: tuple[object, ...]](*events: Event) -> tuple[Event, ...]:
    return tuple(sorted({*events})[-_EVENTS_MAX:])


def _joined(spans: list[Span]) -> list[Span]:
    """Of one node, sorted. Beyond the limit, the oldest gaps are closed."""
    joined = spans[:1]
    for span in spans[1:]:
        if span.first_ms <= joined[-1].last_ms + 1:
            joined[-1] = joined[-1]._replace(last_ms=max(joined[-1].last_ms, span.last_ms))
        else:
            joined.append(span)
    return [
        joined[-_SPANS_OF_NODE_MAX:][0]._replace(first_ms=joined[0].first_ms),
        *joined[-_SPANS_OF_NODE_MAX:][1:],
    ]


def _length_ms(spans: tuple[Span, ...], until_ms: int) -> int:
    return sum(max(0, min(span.last_ms, until_ms) - span.first_ms + 1) for span in spans)


@dataclass(frozen=True, slots=True)
class Seen:
    spans: Annotated[tuple[Span, ...], Field(max_length=SEEN_SPANS_MAX)] = ()
    open_ms: Ms = 0
    """Since then the peer has taken writes and lost none. 0: it has not caught up yet."""
    late_ms: Ms = 0
    """When the last write arrived that was older than SEEN_LAG_MS."""
    as_of_ms: Ms = 0
    forgotten_ms: Ms = 0
    """Up to this time, a removed version may have left no tombstone."""
    at_risk_ms: Ms = 0
    """In a handshake: the same, for what the peer may drop before a sync has sent it."""
    evicts: Annotated[int, Field(ge=0, le=2)] = 0
    """What else a missing key can mean. 0: nothing. 1: an eviction, if it had a TTL. 2: an eviction."""
    node: Number = 0
    tails: Annotated[tuple[Span, ...], Field(max_length=_SPANS_OF_NODE_MAX)] = ()
    """Own writes before a crash. The files may lack the last ones, so no span covers them yet."""
    restores: Annotated[tuple[Restore, ...], Field(max_length=_EVENTS_MAX)] = ()
    """The own one, and those of the peers that it has followed."""
    files_ms: Ms = 0
    """The peer has loaded writes up to this time, which no span covers."""
    is_copy: bool = False
    """Of those files."""
    regions_ms: Ms = 0
    """When the newest shard was created. The spans say nothing about a later one."""
    bases: Bases = ()
    """The peer may have keys of these."""
    whole_bases: Bases = ()
    """It has had all of these."""

    def with_bases(self, bases: Bases, whole: Bases, now_ms: int) -> Self:
        known = _newest(*self.bases, *bases)
        had = tuple(base for base in known if base in (*self.whole_bases, *whole))
        late_ms = self.late_ms if had == self.whole_bases else now_ms
        return replace(self, bases=known, whole_bases=had, late_ms=late_ms)

    def following(self, other: "Seen", now_ms: int) -> Self:
        """Before that peer's data arrive."""
        restores, files_ms = _newest(*self.restores, *other.restores), max(self.files_ms, other.files_ms)
        return replace(self.with_bases(other.bases, (), now_ms), restores=restores, files_ms=files_ms)

    def emptied(self) -> Self:
        """For data that lack writes which this vector has."""
        files_ms = max(self.files_ms, self.as_of_ms)
        return replace(self, spans=(), whole_bases=(), open_ms=0, regions_ms=0, files_ms=files_ms)

    def _has_node(self, node: int, before_ms: int) -> bool:
        return any(span.node == node and span.first_ms < before_ms for span in self.spans)

    def covers(self, bases: Bases) -> tuple[Span, ...]:
        """What this peer has had, of the keys of a peer with these bases."""
        lacking = [base for base in bases if base not in self.whole_bases]
        # A copy under a known number replaces that peer, and has no other keys.
        lacking = [one for one in lacking if one.kind != "copy" or not self._has_node(one.node, one.at_ms)]
        if lacking or not bases:
            # Two peers may have written under one number.
            shared = {base.node for base in lacking if base.kind == "renumbered"}
            return tuple(span for span in self.spans if span.node not in shared)
        # Node 0 is an instance that was no peer yet. The first span of each node is assigned last.
        firsts = {0: OPEN_MS} | {span.node: span.first_ms for span in reversed(self.spans)}
        until_ms = max(bases).at_ms
        return (*self.spans, *(Span(node, 0, min(first_ms, until_ms)) for node, first_ms in firsts.items()))

    def with_spans(self, spans: tuple[Span, ...], now_ms: int) -> Self:
        by_node = groupby(sorted((*self.spans, *spans)), lambda span: span.node)
        joined = [span for _, own in by_node for span in _joined([*own])]
        # At the limit, the nodes that were heard longest ago are forgotten.
        kept = tuple(sorted(sorted(joined, key=lambda span: span.last_ms)[-SEEN_SPANS_MAX:]))
        old_ms = now_ms - SEEN_LAG_MS
        is_late = _length_ms(kept, old_ms) > _length_ms(self.spans, old_ms)
        return replace(self, spans=kept, as_of_ms=now_ms, late_ms=now_ms if is_late else self.late_ms)

    def merged(self, other: "Seen", evicts: int, now_ms: int) -> Self:
        """After all that the other peer had has arrived. `evicts`: by the own policy."""
        if other.evicts > evicts:
            # The keys that it has evicted may still come from a third peer.
            return self
        forgotten_ms = max(self.forgotten_ms, other.forgotten_ms)
        merged = self.with_spans((*other.spans, *other.tails), now_ms)
        merged = merged.with_bases(other.bases, other.whole_bases, now_ms)
        return replace(merged, forgotten_ms=forgotten_ms, evicts=max(self.evicts, other.evicts))

    def may_keep_removed(self, other: "Seen", *, has_returned: bool = False) -> bool:
        """Whether the other peer may have removed a key unnoticed, and without a tombstone.

        `has_returned`: only the other one was away. Its last moments then cost this peer no keys.
        """
        both = self.with_spans((*other.spans, *other.tails), 0).spans
        until_ms = max(other.forgotten_ms, other.at_risk_ms)
        missed_ms = _length_ms(both, until_ms) - _length_ms(self.spans, until_ms)
        # Its log has all that it removed, and two vectors differ a little in where a third peer's spans end.
        has_log = any(span.node == other.node and span.last_ms >= other.forgotten_ms for span in self.spans)
        return missed_ms > (SEEN_SLACK_MS if has_returned or has_log else 0)

    def undoes_restore(self, other: "Seen") -> bool:
        """Whether this peer may have writes that a restore of the other one has taken back."""
        return any(
            any(span.first_ms <= to_ms for span in self.spans)
            or self._has_node(node, at_ms)
            or to_ms < self.files_ms < at_ms
            for at_ms, node, to_ms in other.restores
            if (at_ms, node, to_ms) not in self.restores
        )


def after_boot(stored: Seen | None, files_ms: int, *, is_whole: bool, is_copy: bool) -> Seen:
    """`files_ms`: the loaded files have all that the peer had until then. 0: it starts empty.

    `is_whole`: they have everything, after a graceful stop.
    """
    if stored is None or not files_ms:
        return Seen(files_ms=files_ms, is_copy=is_copy)
    if stored.open_ms:
        # The relay ends it at the newest stamp that was loaded.
        tails = *stored.tails, Span(stored.node, stored.open_ms, OPEN_MS)
        stored = replace(stored, tails=tails[-_SPANS_OF_NODE_MAX:])
    if not is_whole and files_ms < stored.late_ms:
        return stored.emptied()
    last_ms = OPEN_MS if is_whole or files_ms >= stored.as_of_ms else files_ms - SEEN_LAG_MS
    spans = tuple(
        span._replace(last_ms=min(span.last_ms, last_ms)) for span in stored.spans if span.first_ms <= last_ms
    )
    return replace(stored, spans=spans, open_ms=0, regions_ms=0)
