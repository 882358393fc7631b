"""The upstream's side of a link: handshakes, acknowledgements, and requests for slices."""

from collections import Counter
from typing import Any

from shmcache._engine import RECORDS_VERSION, unpack_acks
from shmcache.errors import ResponseError
from shmcache.protocol.shm.replication import Word
from shmcache.protocol.shm.slots import slot_ranges

from .acks import Follower
from .copying import HISTORY_CHANGED, Copies
from .effects import Answer, Caller, Wake
from .messages import GetSyncSlice, Hello, Welcome
from .node import Node
from .succession.rules import Verdict, judge
from .timeline import Timeline


class Followers:
    def __init__(self, node: Node) -> None:
        self._node, self._context, self._acks = node, node.context, node.acks
        self._copies = Copies(node.logs, node.pool)
        self._waiters = node.region.acks(is_in_cluster=node.settings.in_cluster)
        self._timelines = [Timeline() for _ in range(node.logs.shards)]
        self._noted_heads: dict[int, int] = {}
        self.require(node.settings.min_replicas, node.settings.min_replicas_silence_ms)

    def require(self, replicas: int, silence_ms: int) -> None:
        """The workers refuse writes while fewer replicas are close, and were heard within that time."""
        self._acks.silence_ms_max = silence_ms
        self._node.region.store(Word.REPLICAS_SILENCE_MS, silence_ms)
        self._node.region.store(Word.REPLICAS_NEEDED, replicas + 1)
        self._acks.review(self._node.heads(), self._context.now)

    def welcome(self, route: list[bytes], hello: Hello) -> Welcome:
        """Raises ResponseError, ReleaseMismatch."""
        node, own, now = self._node, self._node.state.identity(), self._context.now
        node.conflicts.check_release(hello.router or hello.name, hello.release, f"the replica {hello.name!r}")
        if not hello.merge:
            self._guard(hello)
        names = hello.replica, hello.name, hello.router
        if not self._acks.hello(
            *names, route, now, hello.log, is_read_replica=hello.read_replica, host=hello.host or ""
        ):
            raise ResponseError("LIMIT", "the maximum number of replicas is reached")
        self._acks.followers[hello.replica].await_return(node.heads())
        node.splits.remove(hello.router or hello.name)
        if not hello.merge:
            # A conflict with a peer ends when this instance follows it.
            node.conflicts.remove(hello.router or hello.name)
        node.state.ancestry = node.state.ancestry.with_members(hello.router)
        greeted = (one for one in self._acks.followers.values() if not one.is_recalled)
        node.logs.whole = any(one.log < RECORDS_VERSION for one in greeted)
        # A replica that repeats the handshake begins its copies again.
        self._copies.forget(hello.replica)
        node.publisher.attend(True)
        node.libraries.compare(hello.libraries)
        # The workers' replies give the heartbeats their stamps.
        node.applier.everywhere("nothing")
        histories = hello.history, hello.followed and hello.followed.history
        return Welcome(
            *(node.name, own.replica_id, own.history, own.epoch, own.role, own.syncing, node.logs.shards),
            slots=slot_ranges(node.logs.snapshot.slots),
            heads=node.heads(),
            oldest=node.publisher.oldest(),
            fork=own.fork if own.fork and own.fork.history in histories else None,
            router=node.settings.announce,
            node=node.settings.node,
            backlog=node.backlog is not None,
            entries=tuple(node.logs.entries()),
            terms=node.state.terms or None,
            members=node.state.ancestry.members,
            current_ms=node.region.word(Word.CURRENT_AS_OF_MS),
            release=node.logs.snapshot.release,
            seen=node.peers.offer(hello.node) if hello.merge else None,
            is_catching_up=node.peers.is_catching_up or None,
        )

    def _guard(self, hello: Hello) -> None:
        """Before the replica counts for acknowledgements. Raises ResponseError."""
        state = self._node.state
        if hello.data is None or not state.terms:
            is_conflict = hello.epoch > state.epoch
        else:
            is_conflict = judge(hello.data, state.terms) is Verdict.CONFLICT
        if not is_conflict:
            return
        if state.terms and state.is_primary:
            advice = (
                "run `shmcache replicate` there to replace them, or `shmcache promote` there to keep them"
            )
            self._node.conflicts.add(
                hello.router or hello.name, f"this replica has data of another promotion: {advice}"
            )
        text = f"a newer primary exists, with epoch {hello.epoch}; this instance has epoch {state.epoch}"
        raise ResponseError("FENCED", text)

    def has_everything(self, follower: Follower) -> bool:
        return follower.has(self._node.heads())

    def acknowledged(self, route: list[bytes], data: bytes, now: float) -> None:
        if (acks := unpack_acks(data)) is None:
            return
        if (follower := self._acks.followers.get(acks[0])) is None or follower.is_recalled:
            # This relay has restarted. The replica has not noticed, and would never count.
            error = ResponseError("STRANGER", "unknown replica: repeat the handshake")
            return self._context.emit(Answer(Caller(route, 0, has_checksum=True), error))
        # It may have reconnected since its handshake.
        follower.route = route
        for waiter in self._waiters.take_waiters(self._acks.ack(follower, acks[1], now)):
            self._node.publisher.waited_at = now
            self._context.emit(Wake(waiter))

    def request_slice(self, caller: Caller, call: GetSyncSlice) -> None:
        """Raises ResponseError."""
        history = self._node.state.history
        if call.history not in (None, history):
            raise ResponseError("STRANGER", HISTORY_CHANGED)
        if self._copies.request(caller, call, history) and call.replica in self._acks.followers:
            self._acks.followers[call.replica].syncing.add(call.shard)
        if call.replica not in self._copies.unfinished():
            self._node.publisher.beat_soon()

    def review(self, now: float) -> None:
        node, followers = self._node, self._acks.followers.values()
        node.publisher.fetches.review(now)
        self._acks.review(self._note_logs(now) if followers else {}, now)
        # A follower that copies all shards applies nothing of what is published.
        copying = Counter(self._copies.unfinished())
        applies = [copying[one.replica_id] < node.logs.shards for one in followers if one.is_connected(now)]
        node.publisher.attend(bool(applies), awaited=any(applies))
        node.publisher.keep_for([one.positions for one in followers])
        self._copies.review(now)

    def rows(self, now: float) -> list[dict[str, Any]]:
        """For the status: each follower, with what it lacks."""
        syncing = {name: self._permille(one) for name, one in self._acks.followers.items() if one.syncing}
        copying = syncing.keys() | self._copies.unfinished()
        return [
            row | {"copying": row["replica"] in copying, "sync_permille": syncing.get(row["replica"])}
            for row in self._acks.table(self._note_logs(now), now, self._timelines)
        ]

    def _permille(self, follower: Follower) -> int:
        """Over the shards whose log it does not follow yet."""
        waiting = set(range(self._node.logs.shards)) - follower.positions.keys()
        begun = sum(self._copies.permille(follower.replica_id, shard) for shard in follower.syncing)
        return begun // len(follower.syncing | waiting)

    def _note_logs(self, now: float) -> dict[int, int]:
        """Add the ends of the logs to their timelines, and return them."""
        if (heads := self._node.heads()) != self._noted_heads:
            self._noted_heads, seqs = heads, self._node.publisher.log_seqs()
            for shard, end in heads.items():
                self._timelines[shard].note(end, seqs[shard], now)
        return heads
