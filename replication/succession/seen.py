"""Which writes an active-active peer has had: a version vector with gaps (docs/internals/peers.md). Pure.

A peer that lacks a key whose write it has had, has removed that key. A reboot can lose writes, and the peer
keeps its number, so each number has several spans instead of one end. Times are Unix ms, as in stamps.
"""

from dataclasses import dataclass, replace
from itertools import groupby
from typing import Annotated, Final, NamedTuple, Self

from pydantic import Field

from shmcache.limits import SEEN_LAG_MS, SEEN_SLACK_MS, SEEN_SPANS_MAX

Ms = Annotated[int, Field(ge=0, lt=1 << 48)]
OPEN_MS: Final = (1 << 48) - 1
_SPANS_OF_NODE_MAX: Final = 16


class Span(NamedTuple):
    node: Annotated[int, Field(ge=0, lt=1 << 16)]
    first_ms: Ms
    last_ms: Ms


class Base(NamedTuple):
    """The data that a peer had when its vector began. No span says who else has had them."""

    at_ms: Ms
    node: Annotated[int, Field(ge=0, lt=1 << 16)]


_BASES_MAX: Final = 64
Bases = Annotated[tuple[Base, ...], Field(max_length=_BASES_MAX)]


def _newest(*bases: Base) -> tuple[Base, ...]:
    return tuple(sorted({*bases})[-_BASES_MAX:])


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
    evicts: Annotated[int, Field(ge=0, le=2)] = 0
    """What else a missing key can mean. 0: nothing. 1: an eviction, if it had a TTL. 2: an eviction."""
    restores: Annotated[int, Field(ge=0, lt=1 << 32)] | None = None
    """How often an operator has taken these data back. None: they take the number of the first peer."""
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

    def covers(self, bases: Bases) -> tuple[Span, ...]:
        """What this peer has had, of the keys of a peer with these bases."""
        if not bases or not {*bases} <= {*self.whole_bases}:
            return self.spans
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
        merged = self.with_spans(other.spans, now_ms).with_bases(other.bases, other.whole_bases, now_ms)
        return replace(merged, forgotten_ms=forgotten_ms, evicts=max(self.evicts, other.evicts))

    def may_keep_removed(self, other: "Seen", *, has_returned: bool) -> bool:
        """Whether the other peer may have removed a key unnoticed, and without a tombstone.

        `has_returned`: only the other one was away. Its last moments then cost this peer no keys.
        """
        both = self.with_spans(other.spans, 0).spans
        missed_ms = _length_ms(both, other.forgotten_ms) - _length_ms(self.spans, other.forgotten_ms)
        return missed_ms > (SEEN_SLACK_MS if has_returned else 0)

    def undoes_restore(self, other: "Seen") -> bool:
        return None not in (self.restores, other.restores) and self.restores != other.restores


def after_boot(stored: Seen | None, files_ms: int, *, is_restored: bool) -> Seen:
    """`files_ms`: the loaded files have all that the peer had until then. 0: it starts empty."""
    if is_restored:
        return Seen(restores=1 + ((stored and stored.restores) or 0))
    if stored is None or not files_ms:
        return Seen()
    last_ms = OPEN_MS if files_ms >= stored.as_of_ms else files_ms - SEEN_LAG_MS
    spans = tuple(
        span._replace(last_ms=min(span.last_ms, last_ms))
        for span in stored.spans
        if span.first_ms <= last_ms and files_ms >= stored.late_ms
    )
    whole_bases = stored.whole_bases if files_ms >= stored.late_ms else ()
    return replace(stored, spans=spans, whole_bases=whole_bases, open_ms=0, regions_ms=0)
