"""Which copy survives. These functions are pure (docs/internals/data-lifecycle.md). Invariants:

1. Data are replaced without being saved only if the other copy contains them.
2. Only an operator replaces the data of a promotion with those of an earlier or rival one.
3. Only a promoted descendant deposes a primary, so two primaries never depose each other.
4. Restored or copied data depose no primary.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Literal, NamedTuple

from shmcache.protocol.wire.frames import stamp_before

from .ancestry import U64, Ancestry, Kind, Place, Stored, Term, Terms

_CHOSEN: set[Kind] = {"promotion", "restore", "split"}
"""An operator has caused these terms."""


def diverge(own: Terms, other: Terms) -> tuple[Terms, Terms] | None:
    """The terms of each after the latest common one; None if they are unrelated."""
    index = {term.id: at for at, term in enumerate(other)}
    for at in reversed(range(len(own))):
        if own[at].id in index:
            return own[at + 1 :], other[index[own[at].id] + 1 :]
    return None


def kinds(terms: Terms) -> set[Kind]:
    return {term.kind for term in terms}


def fork_stamp(own: Terms, other: Terms) -> int | None:
    """The other copy lacks the own writes after this stamp. None: it is of the same term."""
    tails = diverge(own, other)
    # A stamp can be ahead of the clock, and a later write to another shard then has a smaller one.
    stamps = [min(tail[0].stamp, stamp_before(tail[0].began_ms)) for tail in tails or () if tail]
    return 0 if tails is None else min(stamps, default=None)


# --- a replica meets its upstream -----------------------------------------------------------------------
class Verdict(Enum):
    FOLLOW = auto()
    SAVE = auto()
    """Save the own data, and then follow."""
    CONFLICT = auto()
    """Keep the own data."""


@dataclass(frozen=True, slots=True)
class Copy:
    """The data that an upstream would replace."""

    terms: Terms
    stamp: U64 | None
    """Of the newest write; None during a sync."""
    is_empty: bool
    is_forced: bool
    has_files: bool


def judge(own: Copy, other: Terms, *, is_behind: bool = False) -> Verdict:
    """The guard of every replacement. `is_behind`: by log positions, the upstream has all own writes."""
    if own.is_empty:
        return Verdict.FOLLOW
    if not own.is_forced and _outranks(own, other):
        return Verdict.CONFLICT
    if own.stamp is None:
        return Verdict.SAVE
    is_next = diverge(own.terms, other) == ((), other[-1:])
    is_contained = is_behind or (is_next and other[-1].is_exact and own.stamp <= other[-1].stamp)
    return Verdict.FOLLOW if is_contained else Verdict.SAVE


def _outranks(own: Copy, other: Terms) -> bool:
    is_later = own.terms[-1].epoch > other[-1].epoch
    if (tails := diverge(own.terms, other)) is None:
        # Where an ancestry is unknown, the two may be related after all, and only the epoch tells.
        first = own.terms[0]
        may_be_former = first.kind == "unknown" and other[0].began_ms < first.began_ms
        return is_later and (other[0].kind == "unknown" or may_be_former)
    # Between rivals, a plain cache does not wait for an operator.
    return "promotion" in kinds(tails[0]) and "restore" not in kinds(tails[1]) and (own.has_files or is_later)


# --- two primaries meet ---------------------------------------------------------------------------------
Meeting = Literal["yields", "leads", "rival", "restored", "unrelated", "independent"]
"""The first two and the last settle it. The others are conflicts."""


def announces(terms: Terms) -> bool:
    """Whether a primary may have a predecessor or a rival."""
    return bool(kinds(terms[1:]) & _CHOSEN)


def _succeeds(tail: Terms) -> bool:
    return kinds(tail) - {"restart", "unknown"} == {"promotion"}


def deposes(other: Terms, own: Terms) -> bool:
    tails = diverge(own, other)
    return tails is not None and _succeeds(tails[1]) and not kinds(tails[0]) & _CHOSEN


def predecessor(terms: Terms, address: str) -> Term | None:
    """The latest term at this address, if promotions have led from it to the last one."""
    at = max((at for at, term in enumerate(terms) if term.address == address), default=len(terms))
    return terms[at] if address and _succeeds(terms[at + 1 :]) else None


def unnotified(terms: Terms) -> list[str]:
    """The addresses of the former primaries that have not answered an announcement yet."""
    addresses = dict.fromkeys(term.address for term in terms[:-1] if not term.has_ended)
    return [one for one in addresses if (former := predecessor(terms, one)) and not former.has_ended]


def meet(own: Terms, other: Terms, address: str, *, is_empty: bool) -> Meeting:
    """What a primary makes of an announcement that was sent to `address`."""
    if deposes(other, own):
        return "yields"
    if deposes(own, other):
        return "leads"
    if (tails := diverge(own, other)) is not None:
        return "restored" if kinds(tails[1]) & {"restore", "move"} else "rival"
    if own[0].kind == "split":
        return "independent"
    if (former := predecessor(other, address)) and _has_forgotten(own, former, other[-1].epoch, is_empty):
        return "yields"
    addresses = {address, *(term.address for term in own)} - {""}
    return "unrelated" if any(term.address in addresses for term in other) else "independent"


def _has_forgotten(own: Terms, former: Term, epoch: int, is_empty: bool) -> bool:
    """Whether an unrelated instance at the address of a former primary is that one, without its ancestry."""
    # An unknown term may stand for any promotion of a lower epoch.
    chosen = _CHOSEN - {"promotion"} if former.kind == "unknown" and not former.has_ended else _CHOSEN
    if kinds(own) & chosen or own[-1].epoch >= epoch:
        return False
    # A replica that has never reached its upstream knows no name, and an address alone proves nothing.
    is_namesake = former.name == own[-1].name
    if not former.has_ended and (is_empty or (is_namesake and former.kind == "unknown")):
        return True
    return is_namesake and (is_empty or own[0].began_ms > max(former.began_ms, former.seen_ms))


# --- how an ancestry changes ----------------------------------------------------------------------------
def after_promotion(ancestry: Ancestry, term: Term, seen_ms: int) -> Ancestry:
    """The new term follows an unanswered grant, and so deposes a target that has taken that."""
    ancestry = ancestry.with_last(seen_ms=seen_ms, has_ended=False)
    if seen_ms and not term.is_granted:
        # The newest stamp here says nothing about the other shards.
        term = replace(term, stamp=stamp_before(seen_ms))
    if ancestry.grant:
        ancestry = replace(ancestry.with_term(ancestry.grant.term), grant=None)
    return ancestry.with_term(replace(term, epoch=max(term.epoch, ancestry.terms[-1].epoch + 1)))


def of_unknown_age(promotion: Term, terms: Terms) -> Term:
    """A replica that does not know when it was last current may lack any write of the last term."""
    stamps = [stamp_before(last.began_ms) for last in terms[-1:]]
    return replace(promotion, stamp=min([promotion.stamp, *stamps]))


def after_handshake(own: Ancestry, terms: Terms, members: tuple[str, ...], history: int) -> Ancestry:
    """The other arguments are the upstream's."""
    known = own.members if diverge(own.terms, terms) is not None else ()
    return Ancestry(terms, source=history, splits=own.splits).with_members(*known, *members)


class Boot(NamedTuple):
    term: Term
    """The first term if nothing is stored. Its kind tells the data's source: start, unknown or restore."""
    place: Place
    replica_of: str
    is_cold: bool


def after_boot(stored: Stored | None, start: Boot) -> Stored:
    """What the relay finds. It applies a changed `--replica-of` itself, as after a warm start."""
    term, place = start.term, start.place
    if stored and stored.place.inode != place.inode and stored.place.host != place.host:
        term = replace(term, kind="restore")
    if stored is None or not _continues(stored, start._replace(term=term)):
        return Stored(Ancestry(), place) if start.replica_of else Stored(Ancestry((term,)), place, term.epoch)
    if not stored.has_relay:
        return replace(stored, place=place)
    ancestry, upstream = stored.ancestry, stored.upstream
    if start.is_cold or term.kind == "restore":
        is_forced = ancestry.is_forced or term.kind == "restore"
        # The instance that an outdated `--replica-of` names may follow this one.
        is_tentative = upstream is None and bool(start.replica_of)
        ancestry = replace(ancestry, grant=None, is_tentative=is_tentative, is_forced=is_forced)
        upstream = (start.replica_of or None) if start.replica_of == stored.configured else upstream
    elif ancestry.grant and upstream is None:
        upstream = ancestry.grant.term.address
        ancestry = replace(ancestry, is_tentative=True)
    if upstream is None or stored.upstream is None:
        kind: Kind = "restart" if stored.place == place else "move"
        if term.kind == "restore" or stored.upstream is not None:
            kind = "restore"
        # Files from before the last term may be of other data.
        is_exact = term.is_exact and kind != "restore" and term.stamp >> 16 >= ancestry.terms[-1].began_ms
        ancestry = ancestry.with_term(replace(term, kind=kind, epoch=stored.epoch, is_exact=is_exact))
    else:
        # Its files may be older than the fork, so its own replicas must not rely on that.
        ancestry = ancestry.with_last(is_exact=False)
    return replace(stored, ancestry=ancestry, place=place, upstream=upstream)


def _continues(stored: Stored, start: Boot) -> bool:
    if not stored.has_relay:
        return start.term.kind == "unknown" and not start.replica_of
    if start.term.kind == "restore" and stored.place != start.place:
        return False
    return bool(stored.ancestry.terms) and not (start.term.kind == "start" and start.is_cold)
