"""The ancestry of data that have none stored, such as those of the releases before ancestries."""

from zlib import crc32

from shmcache.protocol.shm.replication import Identity

from .ancestry import Ancestry, Grant, Term, usable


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
