"""The ancestry and the role that are stored with the data (docs/internals/data-lifecycle.md)."""

import zlib
from dataclasses import dataclass, replace
from functools import cache
from typing import Annotated, Any, Final, Literal, NamedTuple, Self

from pydantic import AfterValidator, Field, TypeAdapter, ValidationError

from shmcache.errors import ConfigError
from shmcache.limits import ADDRESS_CHARS_MAX, MEMBERS_MAX, TERMS_MAX
from shmcache.protocol.shm.names import check_address

from .seen import Seen

_MAGIC: Final = b"shmcache ancestry 1"


def usable(address: str) -> str:
    """Empty unless an announcement can go there. Most addresses come from other hosts."""
    is_plain = len(address) <= ADDRESS_CHARS_MAX and address.isascii() and address.isprintable()
    # JSON would escape these, and the longest ancestry would no longer fit into the region.
    is_plain &= '"' not in address and "\\" not in address
    try:
        return check_address(address) if is_plain else ""
    except ConfigError:
        return ""


U32 = Annotated[int, Field(ge=0, lt=1 << 32)]
U64 = Annotated[int, Field(ge=0, lt=1 << 64)]
Address = Annotated[str, AfterValidator(usable)]
Name = Annotated[str, Field(max_length=40)]
Kind = Literal["start", "unknown", "split", "restore", "promotion", "restart", "move"]
"""How a term began:

start      without data
unknown    with data from an earlier release or an archive, or without a readable ancestry
split      a replica became independent: REPLICAOF NO ONE, or a start without its `--replica-of`
restore    an operator chose these data: a restore, a copied directory, or `--cold` at a replica
promotion  by `promote` or a switchover
restart    the primary loaded its own files
move       the same, in another directory or at another address: it may be a clone of the disk
"""


@dataclass(frozen=True, slots=True)
class Term:
    """The time in which one primary wrote the data. Terms are compared by `id` alone."""

    id: U64
    kind: Kind
    epoch: U32
    name: Name = ""
    address: Address = ""
    began_ms: U64 = 0
    stamp: U64 = 0
    """The term began without the earlier writes that have a later stamp."""
    is_exact: bool = False
    """It began with all other acknowledged writes."""
    seen_ms: U64 = 0
    """When its successor last heard from its primary, by that primary's clock."""
    has_ended: bool = False
    """The instance at its address has answered a successor."""

    @property
    def is_granted(self) -> bool:
        """Whether a switchover began it."""
        return self.kind == "promotion" and self.is_exact


Terms = Annotated[tuple[Term, ...], Field(min_length=1, max_length=TERMS_MAX)]
Members = Annotated[tuple[Address, ...], Field(max_length=MEMBERS_MAX)]


class Grant(NamedTuple):
    """A primary has stepped down for this replica, and does not know whether it has taken the term."""

    term: Term
    replica_id: str


class Split(NamedTuple):
    instance: str
    """The other side's address, or its name if it announces none."""
    was: str
    """What it was to this instance: "primary" or "replica"."""
    time_ms: int


@dataclass(frozen=True, slots=True)
class Ancestry:
    terms: tuple[Term, ...] = ()
    """Oldest first. Empty in a cluster, and until a relay has started."""
    members: Members = ()
    """Other instances that have had these data. Any of them may be promoted."""
    source: U64 = 0
    """The history of the upstream from which a replica has these terms."""
    grant: Grant | None = None
    is_forced: bool = False
    """An operator has named the upstream, whose data therefore win."""
    is_tentative: bool = False
    """It was the primary, and is that again if the upstream turns out to follow it."""
    splits: tuple[Split, ...] = ()
    seen: Seen | None = None
    """Of an active-active peer."""

    def with_term(self, term: Term) -> Self:
        """At the limit, restarts are forgotten first, so that reboots never displace a promotion."""
        terms = [*self.terms, term]
        if len(terms) > TERMS_MAX:
            terms.remove(next((one for one in terms[:-2] if one.kind in ("restart", "move")), terms[0]))
        return replace(self, terms=tuple(terms))

    def with_last(self, **changes: Any) -> Self:
        return replace(self, terms=(*self.terms[:-1], replace(self.terms[-1], **changes)))

    def with_members(self, *addresses: str) -> Self:
        members = dict.fromkeys((*self.members, *filter(usable, addresses)))
        return replace(self, members=tuple(members)[-MEMBERS_MAX:])

    def at(self, address: str, /, **changes: Any) -> Self:
        """With changes to all terms of one address."""
        terms = (replace(one, **changes) if one.address == address else one for one in self.terms)
        return replace(self, terms=tuple(terms))

    def without(self, address: str) -> Self:
        members = tuple(one for one in self.members if one != address)
        return replace(self.at(address, address=""), members=members)


class Place(NamedTuple):
    """Tells a data directory from its copies."""

    inode: int
    """The directory's birth time in Unix ns, if the file system has that."""
    host: str
    """The instance's name and addresses."""


@dataclass(frozen=True, slots=True)
class Stored:
    """The file `ancestry` of a data directory."""

    ancestry: Ancestry
    place: Place
    epoch: U32 = 1
    upstream: str | None = None
    """None at a primary."""
    configured: str = ""
    """`--replica-of` at the latest start."""
    has_relay: bool = False
    """Otherwise no other instance knows these terms."""
    files_at_stop: U64 = 0
    """After a graceful stop whose AOF has every write: `newest_files`."""


adapter: Any = cache(TypeAdapter)


def _with_checksum(body: bytes) -> bytes:
    return b"%s %08x\n%s\n" % (_MAGIC, zlib.crc32(body), body)


def pack(record: Ancestry | Stored) -> bytes:
    return _with_checksum(adapter(type(record)).dump_json(record, exclude_defaults=True))


def unpack[T](kind: type[T], data: bytes) -> T | None:
    """None if the data are missing, corrupt or of another version."""
    body = data.partition(b"\n")[2][:-1]
    try:
        return adapter(kind).validate_json(body) if data == _with_checksum(body) else None
    except ValidationError:
        return None
