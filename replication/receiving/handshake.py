"""The calls that a link makes before it follows, and the choice between resuming and a sync."""

from shmcache._engine import RECORDS_VERSION, EngineError, needs_of
from shmcache.errors import ReleaseMismatch
from shmcache.limits import BACKLOG_ATTEMPTS_MAX, FETCH_RETRY_MS, LINK_SILENCE_MS_MAX
from shmcache.protocol.shm.replication import INDIRECT, Identity
from shmcache.protocol.wire.membership import name_of, replica_id_of

from .. import lineage
from ..backlog import Backlog
from ..context import Remote
from ..greeting import (
    Cycle,
    LinkError,
    Refusal,
    TooOld,
    Vacancy,
    check,
    followed_directly,
    positions_to_follow,
    reachable,
)
from ..messages import Ancestors, Endpoints, Hello, Locate, Message, Missed, Welcome, decode
from ..node import Node
from ..siblings import CatchUp, PartialSync, partial_syncs
from .following import ShardFollower
from .jobs import Batch
from .positions import Positions, ShardLink

Stage = Locate | Hello | CatchUp | Batch | Welcome | Refusal
"""What a handshake waits for:

Locate            the router: where is the relay?
Hello             the relay: which instance is it, and which positions do its logs still hold?
CatchUp           a promoted sibling that was ahead: the missing records
Batch             the workers, which apply those records. `Hello` is then repeated
Welcome, Refusal  the upstream's lineage. This is the outcome, unless that shows a cycle
"""
_CONFLICT = (
    "the data here are of a later or rival promotion, so this replica does not follow it: "
    "`shmcache replicate {}` replaces them, and `shmcache promote` keeps them"
)


def plan_sync(
    welcome: Welcome, own: Identity, own_heads: dict[int, int], backlog: Backlog | None
) -> tuple[dict[int, int], dict[int, PartialSync | None]]:
    """The upstream's shards that resume from a position, and those that need a sync: None is a full one."""
    known, parts = positions_to_follow(welcome, own, own_heads), {}
    if backlog is not None and len(known) < welcome.shards:
        parts = partial_syncs(welcome, own, backlog)
        known |= {number: part.position for number, part in parts.items() if not part.count}
    return known, {number: parts.get(number) for number in range(welcome.shards) if number not in known}


def check_orders(node: Node, welcome: Welcome, *, needs_sync: bool) -> None:
    """Raises Refusal if a cluster node must not follow this upstream now."""
    if not node.settings.in_cluster:
        return
    orders = node.memory.orders
    if welcome.replica_id != replica_id_of(orders.primary):
        raise Refusal(f"node {name_of(orders.primary)} has lost the data that it had as the primary")
    if (welcome.role, welcome.epoch) != ("primary", orders.epoch):
        raise Refusal(f"node {name_of(orders.primary)} is not the primary of epoch {orders.epoch} yet")
    node.needs_sync = needs_sync and orders.is_standby
    if node.needs_sync:
        raise Refusal("the standby needs a full sync, and waits until it is replaced")


class Handshake:
    """Of one link, for all its connections. Its methods raise LinkError."""

    def __init__(self, node: Node, remote: Remote) -> None:
        self._node, self._remote = node, remote
        self.stage: Stage = Locate()
        self._request_id, self._asked_at = 0, 0.0
        self._timeout_s = FETCH_RETRY_MS / 1000
        """For one call. It doubles after each call that times out."""
        self._catch_ups_left = 0 if node.backlog is None else BACKLOG_ATTEMPTS_MAX

    def start(self) -> None:
        self._ask(Locate(), Locate())

    def excuse(self, seconds: float) -> None:
        """This process did not run for so long."""
        self._asked_at = min(self._node.context.now, self._asked_at + seconds)

    def tick(self, now: float, _has_news: bool) -> None:
        if isinstance(self.stage, Batch):
            if self.stage.is_done:
                self._greet()
        elif now - self._asked_at > self._timeout_s:
            self._timeout_s = min(2 * self._timeout_s, LINK_SILENCE_MS_MAX / 1000)
            advice = "open that port, or choose one with --relay-listen on that instance"
            where = f" at its relay address {self._remote.relay_endpoint}: {advice}"
            raise LinkError(
                f"{self._remote.address} does not answer{'' if self.stage == Locate() else where}"
            )

    def on_reply(self, request_id: int, result: object) -> Welcome | None:
        """Returns the Welcome when the link may follow."""
        if request_id != self._request_id:
            return None
        remote = self._remote
        match stage := self.stage:
            case Locate():
                if isinstance(found := decode(Endpoints, result), Exception):
                    raise LinkError(str(found))
                remote.relay_endpoint = reachable(found.relay, remote.address)
                remote.log_endpoint = reachable(found.log, remote.address)
                remote.connect()
                self._greet()
            case Hello():
                return self._on_welcome(decode(Welcome, result))
            case CatchUp():
                self._on_backlog(stage, decode(Missed, result))
            case Welcome() | Refusal():
                ancestors = decode(Ancestors, result)
                if reason := lineage.objection(self._node.state.replica_id, remote.address, ancestors):
                    is_blank = isinstance(ancestors, Ancestors) and ancestors.is_blank
                    raise Vacancy(reason) if is_blank and self._node.is_heir else Cycle(reason)
                if isinstance(stage, Refusal):
                    if self._node.state.terms:
                        self._node.conflicts.add(remote.address, _CONFLICT.format(remote.address))
                    raise stage
                return self._accept(stage)
        return None

    def _ask(self, stage: Stage, call: Message) -> None:
        self.stage, self._asked_at = stage, self._node.context.now
        self._request_id = self._remote.send(call, "router" if call == Locate() else "relay")

    def _greet(self) -> None:
        node, state = self._node, self._node.state
        state.note_positions()
        # An upstream without an ancestry refuses a later epoch, even against an operator's will.
        epoch = 0 if state.ancestry.is_forced else state.epoch
        hello = Hello(
            *(node.name, node.settings.announce, state.replica_id, state.history, epoch, state.merges),
            node=node.settings.node,
            host=node.settings.host,
            # A peer may not have the value that a patch was made for, so it gets whole values.
            log=1 if state.merges else RECORDS_VERSION,
            # The primary may not have read this node's record yet.
            read_replica=node.memory.node.is_read_replica,
            followed=None if state.merges else followed_directly(state.identity()),
            data=node.copy() if state.terms else None,
            release=node.logs.snapshot.release,
            libraries=None if state.merges else node.libraries.digest(),
        )
        self._ask(hello, hello)

    def _on_welcome(self, welcome: Welcome | Exception) -> Welcome | None:
        node, own = self._node, self._node.state.identity()
        if isinstance(welcome, Exception):
            if getattr(welcome, "code", "") != "FENCED":
                raise Refusal(str(welcome))
            # Its epoch may be older because it has just begun to follow this instance.
            self._ask(Refusal(str(welcome)), lineage.question(own.replica_id))
            return None
        try:
            node.conflicts.check_release(
                self._remote.address, welcome.release, f"the upstream {self._remote.address}"
            )
        except ReleaseMismatch as error:
            raise TooOld(str(error)) from None
        if welcome.replica_id == own.replica_id:
            node.peers.forget(self._remote.address)
        check(welcome, own)
        if node.state.merges:
            node.peers.check(self._remote.address, welcome)
        differs = len(positions_to_follow(welcome, own, node.heads())) < welcome.shards
        catch_up = CatchUp.plan(welcome, own) if differs and self._catch_ups_left > 0 else None
        check_orders(node, welcome, needs_sync=differs and catch_up is None)
        if catch_up is not None:
            self._catch_ups_left -= 1
            self._catch_up(catch_up)
        elif welcome.role == "replica" and not node.state.merges:
            self._ask(welcome, lineage.question(own.replica_id))
        else:
            return self._accept(welcome)
        return None

    def _accept(self, welcome: Welcome) -> Welcome:
        self._timeout_s = FETCH_RETRY_MS / 1000
        return welcome

    def _on_backlog(self, catch_up: CatchUp, missed: Missed | Exception) -> None:
        if isinstance(missed, Exception):
            self._catch_ups_left = 0
            return self._greet()
        catch_up.take(missed)
        self._catch_up(catch_up)

    def _catch_up(self, catch_up: CatchUp) -> None:
        if (call := catch_up.question()) is not None:
            return self._ask(catch_up, call)
        node, before, ends = self._node, catch_up.before, catch_up.after.positions
        shards = [ShardLink(ShardFollower(at), at, ends[n]) for n, at in sorted(before.positions.items())]
        positions = Positions(before.history, shards, before.is_spread, is_open=False)
        try:
            for _, missed in catch_up.missed:
                needs_of(missed.records)
            batch = node.applier.together([(number, missed.records) for number, missed in catch_up.missed])
            for number, missed in catch_up.missed:
                positions.add(number, batch, missed.position, 0)
            node.context.log.info("caught up from the new primary's backlog", bytes=catch_up.size)
        except EngineError as error:
            node.context.log.error("the new primary's backlog is corrupt", reason=str(error))
        node.state.receive_from(next(one for one in node.state.followed if one != INDIRECT), positions)
        self.stage = node.applier.everywhere("nothing")
