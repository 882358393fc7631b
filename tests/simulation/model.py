"""An instance as a value, for `sequences.py`. The real `succession/rules.py` makes every decision.

Each function mirrors the one that its docstring names. The assertions are promises to the user. They read
only the writes and the `Truth`, which the rules never see.
"""

from dataclasses import dataclass, replace
from functools import lru_cache
from typing import NamedTuple

from shmcache.replication.succession import rules
from shmcache.replication.succession.ancestry import Ancestry, Grant, Place, Stored, Term

NAME = "default"
"""Of all instances, so that names never help."""
CACHES = []


def cached(function):
    CACHES.append(lru_cache(100_000)(function))
    return CACHES[-1]


class Truth(NamedTuple):
    """What has happened to some data. It travels with them."""

    family: str
    """The event that began them."""
    origin: str
    """One of "start", "split", "stranger", and "unsynced" for a replica that knows only an address."""
    promotions: frozenset = frozenset()
    restores: frozenset = frozenset()
    replaced: frozenset = frozenset()
    """The addresses of their primaries, unless an operator has released them."""

    def succeeds(self, other):
        is_related = (self.family, self.restores) == (other.family, other.restores)
        return is_related and self.promotions > other.promotions


@dataclass(eq=False)
class Node:
    """Never changed. Equal ones are usually one object, which makes the caches fast."""

    address: str
    configured: str
    has_files: bool
    ancestry: Ancestry = None
    truth: Truth = None
    upstream: str | None = None
    writes: frozenset = frozenset()
    """Their stamps."""
    seen_ms: int = 0
    is_named: bool = False
    """An operator has chosen its upstream's data over its own."""

    def but(self, **changes):
        fields = vars(self) | changes
        return self if fields == vars(self) else _node(*fields.values())

    @property
    def terms(self):
        return self.ancestry.terms

    @property
    def stamp(self):
        return max(self.writes, default=0)

    def new_term(self, kind, now, epoch=None):
        epoch = epoch or self.terms[-1].epoch + 1
        return Term(f"{self.address} {now} {kind}", kind, epoch, NAME, self.address, now, self.stamp)


_node = cached(Node)


@cached
def write(node, now):
    """Twice, so that a reboot can lose a part."""
    stamp = (now << 16) + 2 * "abcx".index(node.address[6])
    return node.but(writes=node.writes | {stamp, stamp + 1})


# --- starts ---------------------------------------------------------------------------------------------
@cached
def boot(node, how, now, address=None):
    """`restore_role` and `Roles.start`. With an `address`, a copy of the directory starts there."""
    before, stored, writes = node, None, sorted(node.writes)
    if node.has_files and how != "lose_disk":
        place, epoch = Place(node.address, node.address), node.terms[-1].epoch
        stored = Stored(node.ancestry, place, epoch, node.upstream, node.configured, has_relay=True)
    is_writer = node.upstream is None and stored and not node.ancestry.grant
    kept = {"restore": 1, "reboot": -1 if is_writer else None}.get(how) if stored else 0
    node = node.but(writes=frozenset(writes[:kept]), seen_ms=0)
    node = node.but(address=address, configured="") if address else node
    kind = "restore" if how == "restore" else "unknown" if node.writes else "start"
    term = replace(node.new_term(kind, now, 1), is_exact=True)
    start = rules.Boot(term, Place(node.address, node.address), node.configured, how == "cold")
    found = rules.after_boot(stored, start)
    if not found.ancestry.terms:
        ancestry = Ancestry((Term(term.id, "unknown", 1, "", node.configured, now),), is_forced=True)
        truth = Truth(term.id, "unsynced", replaced=frozenset({node.configured}))
        return node.but(ancestry=ancestry, upstream=node.configured, truth=truth, is_named=True)
    node = node.but(ancestry=found.ancestry, upstream=found.upstream)
    if stored and how == "reboot":
        grant = before.ancestry.grant
        assert node.upstream == (before.upstream or (grant and grant.term.address)), (
            "role: a reboot changes it"
        )
    if not stored or address or (how == "cold" and not writes):
        node = node.but(truth=Truth(term.id, "start"))
    elif not node.upstream if before.upstream else how == "restore":
        node = node.but(truth=node.truth._replace(restores=node.truth.restores | {term.id}))
    return node.but(is_named=node.is_named or how == "restore") if node.upstream else lead(node)


@cached
def empty(address, configured, has_files, now):
    return boot(Node(address, configured, has_files), "lose_disk", now)


@cached
def stranger(address, has_files, now):
    """It is older than all others, and has run at another address."""
    term = Term(f"{address} {now} stranger", "start", 1, NAME, address)
    return lead(Node(address, "", has_files, Ancestry((term,)), Truth(term.id, "stranger")))


# --- role changes ---------------------------------------------------------------------------------------
def lead(node):
    """`State.become_primary`."""
    ancestry = replace(node.ancestry, is_forced=False, is_tentative=False)
    truth = node.truth._replace(replaced=node.truth.replaced | {node.address})
    return node.but(ancestry=ancestry, truth=truth, upstream=None, is_named=False, seen_ms=0)


@cached
def begin_term(node, now, granted=None):
    """`Roles._begin_term`."""
    term = replace(granted, began_ms=now) if granted else node.new_term("promotion", now)
    ancestry = rules.after_promotion(node.ancestry, term, node.seen_ms).with_members(node.upstream or "")
    overruled = {node.ancestry.grant.term.id} if node.ancestry.grant else set()
    truth = node.truth._replace(promotions=node.truth.promotions | {term.id} | overruled)
    return lead(node.but(ancestry=ancestry, truth=truth))


@cached
def promote(node, now):
    """`Roles.promote`."""
    *former, term = node.terms
    may_be_overruled = (
        term.kind == "promotion" and term.is_exact and not all(one.has_ended for one in former[-1:])
    )
    return begin_term(node, now) if node.upstream or node.ancestry.grant or may_be_overruled else node


@cached
def split(node, now):
    """`Roles._split`."""
    term = node.new_term("split", now)
    return lead(node.but(ancestry=Ancestry((term,)), truth=Truth(term.id, "split")))


@cached
def release(node, address):
    """`Splits.add` and `Announcer.release_unrelated`."""
    truth = node.truth._replace(replaced=node.truth.replaced - {address})
    return node.but(ancestry=node.ancestry.without(address), truth=truth)


@cached
def grant(node, target, now):
    """`Switchovers.advance`."""
    term = replace(node.new_term("promotion", now), address=target, is_exact=True)
    return node.but(ancestry=replace(node.ancestry, grant=node.ancestry.grant or Grant(term, target)))


@cached
def demote(node, upstream):
    """`Roles._end_check` and `Roles._assume_ancestry`."""
    is_tentative = node.upstream is None or node.ancestry.is_tentative
    ancestry = replace(node.ancestry, is_forced=True, is_tentative=is_tentative)
    if not any(term.name for term in node.terms):
        ancestry = ancestry.with_last(address=upstream)
        node = node.but(truth=node.truth._replace(replaced=frozenset({upstream})))
    return node.but(ancestry=ancestry, upstream=upstream, is_named=True)


@cached
def yield_to(node, successor):
    """`Roles._yield_to`."""
    own, other = node.truth, successor.truth
    if own.family == other.family:
        assert other.succeeds(own), "deposed: by an instance that is no promoted descendant"
    else:
        assert other.promotions and not own.promotions | own.restores, "deposed: by unrelated data"
        assert own.origin == "start", "stranger: it is deposed"
    ancestry = replace(node.ancestry, grant=None, is_tentative=True)
    return node.but(ancestry=ancestry, upstream=successor.address)


def leave_cycle(node, now):
    """`Roles._watch_link`."""
    offer = node.ancestry.grant
    return begin_term(lead(node), now) if offer and offer.term.address == node.upstream else lead(node)


# --- two instances meet: each function returns both, and the conflict that the first one shows -----------
@cached
def handshake(node, upstream):
    """`Followers.welcome` and `adopt`, and the sync. Log positions never help."""
    copy = rules.Copy(node.terms, node.stamp, not node.writes, node.ancestry.is_forced, node.has_files)
    verdict, own, other = rules.judge(copy, upstream.terms), node.truth, upstream.truth
    is_later = own.family == other.family and own.promotions - other.promotions
    if verdict is rules.Verdict.CONFLICT:
        assert is_later or "unsynced" in (own.origin, other.origin), "replica: a needless conflict"
        return node, upstream, "refused"
    if verdict is rules.Verdict.FOLLOW:
        assert node.writes <= upstream.writes, "durable: writes are replaced, and not saved"
    if is_later and node.writes and (node.has_files or own.succeeds(other)):
        assert node.is_named or other.restores - own.restores, "promotion: it is undone without an operator"
    if node.address not in upstream.ancestry.members:
        upstream = upstream.but(ancestry=upstream.ancestry.with_members(node.address))
    ancestry = _adopt(node.ancestry, upstream.ancestry, upstream.address, upstream.upstream is None)
    seen_ms = upstream.seen_ms if upstream.upstream else upstream.stamp >> 16
    node = node.but(ancestry=ancestry, truth=other, writes=upstream.writes, seen_ms=seen_ms, is_named=False)
    return node, upstream, None


@cached
def _adopt(own, other, address, is_primary):
    ancestry = rules.after_handshake(own, other.terms, (*other.members, address), 0)
    return ancestry.with_last(address=address) if is_primary else ancestry


@cached
def audience(node):
    """`Announcer._announce`."""
    known = {*(term.address for term in node.terms), *node.ancestry.members} - {"", node.address}
    return sorted(known) if rules.announces(node.terms) else ()


@cached
def announce(node, other, heard):
    """`Announcer.on_announce` and `Announcer._on_reply`. `heard`: the members in the previous reply."""
    ancestry, address, meeting = node.ancestry, other.address, None
    if other.upstream is None:
        meeting = rules.meet(other.terms, node.terms, address, is_empty=not other.writes)
    if (former := rules.predecessor(node.terms, address)) and not former.has_ended:
        ancestry = ancestry.at(address, has_ended=True, name=NAME)
    news = [one for one in other.ancestry.members if one not in ancestry.members + heard]
    if news and meeting in (None, "yields") and rules.diverge(other.terms, node.terms) is not None:
        ancestry = ancestry.with_members(*news)
    node = node.but(ancestry=ancestry.without(address) if meeting == "independent" else ancestry)
    if other.upstream is None and other.truth.origin == "split" and other.truth.family != node.truth.family:
        node = node.but(truth=release(node, address).truth)
    if meeting == "yields":
        return node, yield_to(other, node), None
    if meeting == "leads":
        return yield_to(node, other), other, None
    return node, other, None if meeting == "independent" else meeting
