"""What an instance needs beside an earlier release, which knows epochs and addresses, but no terms."""

from collections.abc import Sequence
from functools import lru_cache
from zlib import crc32

from shmcache.protocol.shm.replication import Identity, ReplicationRegion, Word

from .ancestry import Ancestry, Grant, Term, Terms, usable
from .rules import predecessor


def is_unknown_call(reply: object) -> bool:
    return getattr(reply, "code", "") == "DENIED"


def unknown_term(history: int, epoch: int, name: str, address: str, unix_ms: int) -> Term:
    """An instance and its replicas derive the same id, so they are related once all are upgraded."""
    return Term(history ^ epoch, "unknown", epoch, name[:40], usable(address), unix_ms)


def ancestry_of(identity: Identity, offered_epoch: int, name: str, unix_ms: int) -> Ancestry:
    """Of a primary whose previous relay was of an earlier release, with that one's unfinished work."""
    ancestry, own = Ancestry(), unknown_term(identity.history, identity.epoch, name, "", unix_ms)
    if offered_epoch > identity.epoch:
        ancestry = Ancestry(
            grant=Grant(Term(identity.history ^ offered_epoch, "promotion", offered_epoch), "")
        )
    for address in identity.fence.splitlines():
        history = identity.history ^ crc32(address.encode())
        ancestry = ancestry.with_term(unknown_term(history, identity.epoch - 1, "", address, unix_ms))
    return ancestry.with_term(own).with_last(kind="promotion" if identity.fence else "unknown")


@lru_cache(maxsize=1)
def unfenced(terms: Terms) -> Sequence[str]:
    """A fence erases whatever earlier release has the address. So each former primary gets only one."""
    addresses = dict.fromkeys(term.address for term in terms[:-1] if not term.has_ended)
    return [one for one in addresses if (former := predecessor(terms, one)) and not former.has_ended]


def store_offer(region: ReplicationRegion, grant: Grant | None) -> None:
    """So that writes stay paused after a rollback."""
    region.store(Word.SUCCESSOR, 1 + crc32(grant.replica_id.encode()) if grant else 0)
    region.store(Word.OFFERED_EPOCH, grant.term.epoch if grant else 0)
