"""Which function libraries a cluster primary's replicas have (docs/internals/cluster.md).

Libraries are not in the write log. A replica names the digest that it has whenever it asks for them, and that
counts as its acknowledgement.
"""

from collections.abc import Sequence

from shmcache.limits import LINK_LOOK_MS
from shmcache.protocol.shm.replication import Word, digest_word

from ..effects import Notify
from ..messages import LibrariesChanged, LibraryData
from ..node import Node


class LibraryAcks:
    def __init__(self, node: Node) -> None:
        self._libraries, self._acks, self._node = node.libraries, node.acks, node
        self._digests: dict[str, str] = {}
        """By replica id. A replica that is being sent other libraries has no entry."""
        self._standbys: Sequence[str] = ()
        self._announced: str | None = None
        self._look_at = 0.0

    def require(self, standbys: Sequence[str], *, is_new_epoch: bool) -> None:
        """Name the replicas whose libraries the workers wait for."""
        self._standbys = standbys
        kept = () if is_new_epoch else self._digests.keys() & self._acks.followers.keys()
        self._digests = {replica_id: self._digests[replica_id] for replica_id in kept}
        self._publish()

    def answer(self, replica_id: str, known: str) -> LibraryData:
        """Answer a replica that has the libraries with the digest `known`. Raises ResponseError."""
        # The libraries may change back to `known` while the replica receives others.
        self._digests.pop(replica_id, None)
        self._publish()
        found = self._libraries.answer(known)
        if found.data is None and replica_id in self._acks.followers:
            self._digests[replica_id] = known
            self._publish()
        return found

    def is_current(self, replica_id: str) -> bool:
        return self._digests.get(replica_id, "") == self._libraries.digest()

    def announce(self, now: float) -> None:
        """After a change, have the replicas ask at once."""
        if now < self._look_at:
            return
        self._look_at = now + LINK_LOOK_MS / 1000
        if (digest := self._libraries.digest()) != self._announced:
            self._announced = digest
            for follower in self._acks.followers.values():
                self._node.context.emit(Notify(follower.route, LibrariesChanged()))

    def _publish(self) -> None:
        digests = {self._digests.get(replica_id, "") for replica_id in self._standbys}
        self._node.region.store(
            Word.STANDBY_LIBRARIES, digest_word(digests.pop() if len(digests) == 1 else "")
        )
