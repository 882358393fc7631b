"""An agent's copy of the cluster's keys, which spares etcd sending all of them with every reply."""

import random
from collections.abc import Mapping, Sequence
from typing import Final

from ..limits import ETCD_FULL_READ_S, ETCD_SILENCE_S
from .etcd import Entry, Etcd, Listing

_PERIOD_US: Final = int(ETCD_FULL_READ_S * 1e6)
_SILENCE_US: Final = int(ETCD_SILENCE_S * 1e6)


class Mirror:
    """Each request reads the node's own keys, the number of keys, and the keys written since the last one.

    That gives exactly etcd's keys, unless some were deleted or etcd was restored. A reply that does not fit
    the copy is therefore followed by a full read. Revisions repeat after a restore, so a reply can fit by
    chance: the own keys are exact even then, and the others are after the next full read. That is
    periodic, and also follows a time without answers.

    etcd examines every key for such a request. So after one that found etcd's revision unchanged, polls read
    only the own keys, until these or the revision differ.
    """

    def __init__(self, etcd: Etcd) -> None:
        self._etcd = etcd
        self._entries: dict[str, Entry] = {}
        self._read_us = self._full_read_at_us = 0
        self._revision, self._is_quiet = 0, False
        self._phase_us = random.randrange(_PERIOD_US)
        """Nodes that start together must not all read everything in the same second."""

    def request(
        self,
        old: Mapping[str, str],
        new: Mapping[str, str],
        own: Sequence[str],
        timeout_s: float,
        now_us: int,
    ) -> dict[str, str]:
        """All values after `Etcd.swap`, whose errors it raises. Without `own`, it reads all keys."""
        is_due = now_us >= self._full_read_at_us and not new
        if is_due:
            # If it fails, etcd may be overloaded. Puts and most retries therefore stay small.
            self._full_read_at_us = now_us + _SILENCE_US
        is_partial = bool(own and self._entries) and not is_due
        if is_partial:
            if new or not self._is_unchanged(own, timeout_s):
                # The newest known write is read again, because a restore loses that one first.
                since = max(entry.revision for entry in self._entries.values())
                listing = self._noted(self._etcd.swap(old, new, timeout_s, since=since, also=own))
                self._entries, old, new = self._updated(listing, since, own), {}, {}
            if now_us - self._read_us >= _SILENCE_US:
                self._full_read_at_us = now_us
        if not is_partial or not self._entries:
            self._entries = self._noted(self._etcd.swap(old, new, timeout_s)).entries
            self._full_read_at_us = now_us + _PERIOD_US - (now_us + self._phase_us) % _PERIOD_US
        self._read_us = now_us
        return {name: entry.value for name, entry in self._entries.items()}

    def _noted(self, listing: Listing) -> Listing:
        self._is_quiet, self._revision = 0 < listing.revision == self._revision, listing.revision
        return listing

    def _is_unchanged(self, own: Sequence[str], timeout_s: float) -> bool:
        if not self._is_quiet:
            return False
        found = self._etcd.peek(own, timeout_s)
        is_same = all(found.entries.get(name) == self._entries.get(name) for name in own)
        return is_same and found.revision == self._revision

    def _updated(self, listing: Listing, since: int, own: Sequence[str]) -> dict[str, Entry]:
        """Empty if the reply does not fit the copy."""
        found = listing.entries
        entries = self._entries | {name: entry for name, entry in found.items() if entry.revision > since}
        newest = (name for name, entry in entries.items() if entry.revision == since)
        agrees = all(found.get(name) == entries.get(name) for name in (*own, *newest, *found))
        return entries if agrees and len(entries) == listing.count else {}
