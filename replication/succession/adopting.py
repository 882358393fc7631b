"""An upstream has accepted this replica: save what its data will replace, and adopt its ancestry."""

from dataclasses import replace

from shmcache.protocol.wire.frames import stamp_before

from ..effects import SaveLost
from ..greeting import is_behind, lost_writes, positions_to_follow
from ..messages import Welcome
from ..node import Node
from ..state import Replica
from .ancestry import Ancestry, Terms, usable
from .rules import Verdict, after_handshake, fork_stamp, judge
from .unknown import unknown_term


def adopt(node: Node, address: str, welcome: Welcome) -> bool:
    """Returns whether the files must be saved even without a sync."""
    state, former = node.state, node.state.ancestry
    unknown = unknown_term(welcome.history, welcome.epoch, welcome.instance, address, node.context.unix_ms)
    terms = welcome.terms or (unknown,)
    own = replace(node.copy(), is_forced=True)
    verdict = judge(own, terms, is_behind=is_behind(welcome, state.identity()))
    if welcome.history != state.upstream_history:
        state.contained_history = former.source if verdict is Verdict.FOLLOW else 0
        _save_tail(node, address, welcome, terms if verdict is Verdict.SAVE else ())
    # A deposed primary keeps its files, because its successor may erase the data later.
    is_deposed = bool(welcome.fork and welcome.fork.history == state.history and not state.upstream_history)
    is_deposed &= state.role != Replica(address, has_handed_over=True) and not node.settings.in_cluster
    state.upstream_history = welcome.history
    state.ancestry = after_handshake(
        former, terms, (*welcome.members, welcome.router, address), welcome.history
    )
    if node.settings.in_cluster:
        state.ancestry = Ancestry(source=welcome.history)
    elif welcome.role == "primary":
        # This address is known to work from here, and the primary may announce none.
        state.ancestry = state.ancestry.with_last(address=usable(address))
    return is_deposed


def _save_tail(node: Node, address: str, welcome: Welcome, terms: Terms) -> None:
    """Log positions identify the lost writes exactly. Otherwise stamps do, if `terms` are given."""
    own, heads = node.state.identity(), node.heads()
    # Once it has followed that history, its logs beyond the fork no longer hold its own writes.
    if any(followed.history == welcome.history for followed in own.followed.values()):
        return
    lost = lost_writes(welcome.fork, own, heads) if welcome.fork else None
    if lost is None and own.fork and own.fork.history == welcome.history and not own.followed:
        # Its promotion is undone or overruled.
        lost = {shard: start for shard, start in own.fork.heads.items() if start < heads[shard]}
    if lost:
        node.context.emit(SaveLost(address, lost))
    elif (
        node.state.epoch < node.memory.state.empty_epoch
        and node.persistence() is None
        and any(node.logs.keys())
    ):
        # With files, the keeper saves these data.
        node.context.log.warning(
            "the set has come back empty, which replaces this copy", keys=sum(node.logs.keys())
        )
        node.context.emit(SaveLost(address, {}, 0))
    elif (
        lost is None
        and terms
        and node.state.terms
        and len(positions_to_follow(welcome, own, heads)) < welcome.shards
    ):
        stamp = fork_stamp(node.state.terms, terms)
        if stamp is None and welcome.role == "replica":
            # That replica may be behind this instance, and may never catch up.
            stamp = stamp_before(welcome.current_ms or 0)
        # All records of unrelated data are lost. Counting them is not worth a delay.
        if stamp or (stamp == 0 and node.settings.lost_writes_folder):
            node.context.emit(SaveLost(address, {}, stamp))
