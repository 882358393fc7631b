"""The failover protocol: what a node does next (docs/internals/cluster.md). No I/O, clock or randomness.

Invariants, with messages lost, late or doubled and agents killed at any point:

1. Two nodes of a set never write at once, if clocks drift by at most 10 %.
2. A standby that takes over has every write that it acknowledged.
3. Epochs and versions only grow.
4. Without etcd, writes and renewals go on, and nothing else.
5. After all faults end, a primary writes and has a standby.
6. A read replica is never the primary or the standby, and no other node waits for it.
7. While a primary that has recorded its stop is away, no timeout elects a node with older data.
   In a durable set, none elects past a primary without such a record either.
8. After a restore, a node with the replaced data leads only if the restored data are known to be lost.
"""

from dataclasses import dataclass, replace

from ..limits import ETCD_PUT_RETRY_MS, SWITCHOVER_S_MAX
from ..protocol.shm.cluster import FOREVER_US, Pending
from ..protocol.wire.membership import ALONE, NO_STANDBY, PARTIAL_STAMP, Orders, Report, name_of
from .copies import descends, is_outdated
from .standbys import awaits_read, is_fit, wanted_standby
from .timing import Timing
from .view import Handover, View


@dataclass(frozen=True, slots=True)
class Put:
    """A compare-and-swap of `set/NAME`."""

    old: str
    """Empty: the key must not exist."""
    new: str


@dataclass(frozen=True, slots=True)
class Decision:
    """The agent stores the lease and `view.memory` first. Repeating a decision changes nothing."""

    lease_until_us: int
    put: Put | None = None
    renewal: Report | None = None
    """For every other node of the set."""
    reads: bool = False
    """The next step needs a new read of etcd."""


def decide(view: View, now_us: int) -> Decision:
    """Called at each tick and after each event. It updates `view.memory`, with the orders for the relay."""
    if now_us - view.ran_us > view.timing.renew:
        view.woke_us = now_us
    view.ran_us = now_us
    if view.memory.is_superseded:
        _order(view, Orders())
        return Decision(0)
    if view.is_primary:
        sends = _resign(view, now_us) if view.memory.state.is_deposed else _lead(view, now_us)
    else:
        sends = _may_take_over(view, now_us)
        if sends and view.memory.pending is None:
            _take_over(view, now_us)
        _order(view, _orders_to_follow(view))
    _note_copy(view)
    lease_until_us = lease_until(view, now_us)
    put = _put(view, now_us, has_lease=lease_until_us > now_us) if sends else None
    reads = view.is_primary and view.reaches_etcd and awaits_read(view, now_us)
    return Decision(lease_until_us, put, _renewal(view, now_us), reads)


def lease_until(view: View, now_us: int) -> int:
    """Until when the workers may write. While a put's outcome is unknown, both states must allow it."""
    memory, timing = view.memory, view.timing
    if not view.is_primary or now_us < view.promise_us or memory.ready_epoch != memory.state.epoch:
        return 0
    if memory.state.epoch < memory.epoch_min or memory.state.is_deposed:
        return 0
    possible = [Pending(memory.state, memory.heartbeat_us), *([memory.pending] if memory.pending else [])]
    ends = []
    for one in possible:
        if one.state.primary != view.id:
            return 0
        if one.state.standby == ALONE:
            ends.append(FOREVER_US)
        elif one.state.standby == NO_STANDBY:
            ends.append(one.sent_us and one.sent_us + Timing.of(one.state.failover_ms).solo_lease)
        else:
            renewed_us = view.peer(one.state.standby).renewed_us
            ends.append(renewed_us and renewed_us + timing.lease)
    return min(ends)


def has_left(view: View) -> bool:
    """Whether the set no longer depends on this node."""
    return view.id not in (view.memory.state.primary, view.memory.state.standby) and not view.memory.pending


def owes_stop_record(view: View) -> bool:
    """Whether this stopping primary has yet to leave its last stamp in etcd."""
    state = view.memory.state
    is_recorded = bool(state.awaited) and state.stop_stamp == _last_stamp(view)
    return _is_stopping(view) and (view.memory.pending is not None or not is_recorded)


def wants_stamp(view: View, now_us: int) -> bool:
    """Whether the relay is to report its newest stamp. A primary's is final once its workers have paused."""
    if not view.is_primary:
        return now_us >= view.promise_us
    orders, relay = view.memory.orders, view.relay
    return _is_stopping(view) and orders.is_paused and relay is not None and relay.serial == orders.serial


def _note_copy(view: View) -> None:
    """A node that leads or follows has the set's data, wherever they came from."""
    memory, relay = view.memory, view.relay
    is_obeyed = relay is not None and relay.serial == memory.orders.serial
    if relay and is_obeyed and (memory.orders.role == "primary" or relay.is_following):
        memory.ran_outside, memory.followed_fork = False, memory.state.fork_stamp


def _can_put(view: View) -> bool:
    """A put that cannot reach etcd would stay pending, and shorten the lease for nothing."""
    return view.reaches_etcd and view.memory.record_of(view.id) is not None


def _propose(view: View, now_us: int, **changes: object) -> None:
    state = view.memory.state.successor(f"{view.id}/{now_us}", failover_ms=view.failover_ms, **changes)
    view.memory.pending, view.put_at_us, view.open_puts = Pending(state, now_us), 0, 0


def _put(view: View, now_us: int, *, has_lease: bool) -> Put | None:
    """A pending put is repeated unchanged, never replaced: else three standbys could be possible."""
    pending = view.memory.pending
    if pending is None or now_us < view.put_at_us:
        return None
    view.put_at_us = now_us + ETCD_PUT_RETRY_MS * 1000
    # Only a primary with a lease knows that no other node has written since its state.
    old = view.stored if view.stored and view.is_etcd_behind and has_lease else view.memory.state
    return Put(old.text, pending.state.text)


def _renewal(view: View, now_us: int) -> Report | None:
    """The primary renews its lease. Other nodes exchange their state while they hear no primary."""
    is_news = not view.renew_at_us
    has_no_primary = now_us >= view.promise_us or not view.memory.state.version
    if now_us < view.renew_at_us or not (view.is_primary or is_news or has_no_primary):
        return None
    view.renew_at_us = now_us + view.timing.renew
    # A primary that is heard but hears no answers must not keep the others from taking over.
    binds = view.is_primary and not view.is_deaf(now_us)
    renewal = replace(view.report(), number=now_us, promise_ms=view.failover_ms if binds else 0)
    versions = (view.peer(node.id).report.owners_version for node in view.others())
    return view.with_owners(renewal, min(versions, default=renewal.owners_version))


def _order(view: View, orders: Orders) -> None:
    old = view.memory.orders
    if replace(orders, serial=old.serial) != old:
        view.memory.orders = replace(orders, serial=old.serial + 1)


def _ids(view: View, *, of_read_replicas: bool) -> tuple[str, ...]:
    return tuple(sorted(node.id for node in view.others() if node.is_read_replica == of_read_replicas))


# --- the primary ---------------------------------------------------------------------------------------


def _lead(view: View, now_us: int) -> bool:
    """Returns True: a primary repeats its pending put in any case."""
    memory, relay = view.memory, view.relay
    if view.handover is not None and now_us >= view.handover.until_us:
        view.handover = None
    _watch_disk(view, now_us)
    is_obeyed = relay is not None and relay.serial == memory.orders.serial
    if is_obeyed and (memory.orders.role, memory.orders.epoch) == ("primary", memory.state.epoch):
        memory.ready_epoch = memory.state.epoch
    wanted = wanted_standby(view, now_us) if _can_put(view) else memory.state.standby
    if memory.pending is None:
        view.candidate = "" if wanted in (memory.state.standby, NO_STANDBY, ALONE) else wanted
    _order(view, _orders_to_lead(view, now_us))
    if memory.pending is not None or not _can_put(view):
        return True
    obeyed = relay if relay is not None and relay.serial == memory.orders.serial else None
    if _is_stopping(view):
        _record_stop(view, now_us)
    elif obeyed and memory.orders.is_paused and obeyed.is_drained:
        state, cause = memory.state, "leave" if view.is_leaving or obeyed.disk_error else "request"
        _propose(view, now_us, epoch=state.epoch + 1, primary=state.standby, standby=view.id, cause=cause)
    elif wanted != memory.state.standby and (not view.candidate or (obeyed and wanted in obeyed.reached)):
        _propose(view, now_us, standby=wanted, fork_nodes=_fork_nodes(view, now_us))
    elif _is_put_due(view, now_us):
        _propose(view, now_us, fork_nodes=_fork_nodes(view, now_us))
    return True


def _resign(view: View, now_us: int) -> bool:
    """After a restore. A state whose primary is gone and had no standby starts an election at once."""
    memory = view.memory
    _order(view, Orders())
    # A standby that has taken over must first outlast its predecessor's lease.
    if memory.pending is None and _can_put(view) and now_us >= view.promise_us:
        gone = f"{memory.node.name}.resigned"
        _propose(view, now_us, epoch=memory.state.epoch + 1, primary=gone, standby=ALONE, cause="restore")
    return True


def _fork_nodes(view: View, now_us: int) -> tuple[str, ...]:
    """With the nodes that have synced since. The record ends when all have."""
    listed, others = view.memory.state.fork_nodes, view.eligible_others()
    missing = [node for node in others if listed and node.name not in listed]
    synced = [node.name for node in missing if is_fit(view, node.id, now_us)]
    return (*listed, *synced) if len(synced) < len(missing) else ()


def _is_stopping(view: View) -> bool:
    """The only node of a set needs no stop record, because no timeout replaces it."""
    return view.records_stop and view.is_primary and view.memory.state.standby != ALONE


def _last_stamp(view: View) -> int:
    """Of a stopping primary; -1 until it is known."""
    relay = view.relay
    return relay.stamp if relay is not None and relay.serial == view.memory.orders.serial else -1


def _record_stop(view: View, now_us: int) -> None:
    """A standby takes over whatever its stamp is, so it stays the standby only if it has every write."""
    state, stamp = view.memory.state, _last_stamp(view)
    if view.relay is not None and stamp >= 0 and owes_stop_record(view) and not awaits_read(view, now_us):
        standby = state.standby if view.relay.is_drained else NO_STANDBY
        _propose(view, now_us, standby=standby, stop_stamp=stamp, stop_version=state.version + 1)


def _watch_disk(view: View, now_us: int) -> None:
    """A primary that cannot write starts a planned failover. A standby with the same fault is not fit."""
    if view.relay is None or not view.relay.disk_error:
        view.disk_good_us = now_us
    is_due = now_us - view.disk_good_us >= view.timing.silence and view.handover is None
    if is_due and _can_put(view) and is_fit(view, view.memory.state.standby, now_us):
        view.handover = Handover("", now_us + int(SWITCHOVER_S_MAX * 1e6))


def _is_put_due(view: View, now_us: int) -> bool:
    """Whether the unchanged state is to be put again."""
    state = view.memory.state
    if state.standby == NO_STANDBY and now_us - view.memory.heartbeat_us > view.timing.heartbeat:
        return True
    if state.standby == NO_STANDBY and not view.memory.heartbeat_us:
        return True
    if state.awaited:
        # The primary has returned with its memory. The put clears its stop record.
        return True
    if not view.candidate and state.fork_nodes != _fork_nodes(view, now_us):
        return True
    peers = (view.peer(node.id) for node in view.others())
    has_doubt = any(peer.report.has_doubt and peer.report.state == state.text for peer in peers)
    return has_doubt or view.is_etcd_behind or state.failover_ms != view.failover_ms


def _orders_to_lead(view: View, now_us: int) -> Orders:
    memory = view.memory
    state, pending = memory.state, memory.pending
    possible = {state.standby, view.candidate, pending.state.standby if pending else ALONE}
    if _is_stopping(view) or (pending is not None and pending.state.primary != view.id):
        is_paused = True
    else:
        is_paused = pending is None and _can_put(view) and _hands_over(view, now_us)
    return Orders(
        role="primary",
        epoch=state.epoch,
        primary=view.id,
        standbys=tuple(sorted(possible - {NO_STANDBY, ALONE, view.id})),
        members=_ids(view, of_read_replicas=False),
        read_replicas=_ids(view, of_read_replicas=True),
        is_paused=is_paused,
        stamp=memory.orders.stamp if memory.orders.epoch == state.epoch else view.primary_stamp,
    )


def _hands_over(view: View, now_us: int) -> bool:
    """Whether a planned failover can go to the present standby."""
    state = view.memory.state
    if view.handover is None or view.handover.target not in ("", state.standby) or view.candidate:
        return False
    return state.has_standby and is_fit(view, state.standby, now_us) and not view.is_etcd_behind


# --- the other nodes -----------------------------------------------------------------------------------


def _orders_to_follow(view: View) -> Orders:
    state = view.memory.state
    primary = view.memory.nodes.get(name_of(state.primary))
    if primary is None or primary.name == view.memory.node.name or state.is_deposed:
        return Orders()
    return Orders(
        role="replica",
        epoch=state.epoch,
        primary=state.primary,
        upstream=primary.router,
        is_standby=state.standby == view.id,
    )


def _take_over(view: View, now_us: int) -> None:
    assert view.relay is not None
    state = view.memory.state
    # The first epoch is above that of a running primary and replica, so they join without a full sync.
    epoch = (state.epoch or view.relay.epoch) + 1
    standby = NO_STANDBY if state.version else ALONE
    is_election = state.version and state.standby != view.id
    stamp = view.relay.stamp if view.eligible_others() else 0
    fork = state.choice(view.memory.node.name, stamp) if is_election else {}
    if is_election and view.relay.stamp < PARTIAL_STAMP:
        fork |= {"empty_epoch": epoch}
    _propose(view, now_us, epoch=epoch, primary=view.id, standby=standby, cause=_cause(view), **fork)


def _cause(view: View) -> str:
    """Why this node takes over."""
    state = view.memory.state
    if not state.version:
        return ""
    if state.standby == view.id:
        return "silence" if view.memory.record_of(state.primary) else "restart"
    return "abandoned" if _is_abandoned(view) else "timeout"


def _may_take_over(view: View, now_us: int) -> bool:
    state, timing = view.memory.state, view.timing
    if view.relay is None or not _can_put(view) or view.memory.node.is_read_replica:
        return False
    if not state.version:
        # If etcd has lost the set's state, a registered node knows it.
        has_heard_all = all(view.peer(node.id).heard_us for node in view.eligible_others())
        return not view.relay.is_replica and (has_heard_all or now_us - view.changed_us > timing.deaf)
    # After a pause of its own, renewals may be waiting in the socket.
    if now_us < max(view.promise_us, view.woke_us + timing.renew * 6 // 5):
        return False
    if state.standby == view.id:
        return not view.relay.is_syncing
    timeout_us = Timing.of(state.failover_ms).heartbeat_timeout
    is_overdue = state.standby == NO_STANDBY and now_us - view.changed_us > timeout_us
    if _is_abandoned(view):
        view.abandoned_us = view.abandoned_us or now_us
    elif not is_overdue:
        return False
    # The node that registers last has not answered yet, however long this one has been waiting for it.
    since_us = max(view.changed_us, view.promise_us, view.abandoned_us)
    return _has_newest_data(view, now_us, waits=now_us - since_us < timeout_us)


def _is_abandoned(view: View) -> bool:
    """Whether primary and standby have both lost their memory."""
    state, nodes = view.memory.state, view.memory.nodes
    if view.stored is None or view.stored.text != state.text:
        # The registrations may be older than the state.
        return False

    def is_gone(node_id: str) -> bool:
        return name_of(node_id) in nodes and nodes[name_of(node_id)].id != node_id

    if not is_gone(state.primary):
        return False
    if state.standby == NO_STANDBY:
        # A primary that still runs somewhere has a long lease.
        return state.primary in nodes[name_of(state.primary)].ended
    return state.standby == ALONE or is_gone(state.standby)


def _has_newest_data(view: View, now_us: int, *, waits: bool) -> bool:
    """`waits`: for nodes that do not answer. The wait for the last primary or a restore can be endless."""
    own, state = view.report(), view.memory.state
    for node in view.eligible_others():
        peer = view.peer(node.id)
        is_silent = now_us - peer.heard_us > view.timing.silence or peer.report.stamp < 0
        is_newer = (peer.report.stamp, peer.report.rank, view.id) > (own.stamp, own.rank, node.id)
        # By name, and at each election: it may return with a new id, and stop again before it leads.
        is_awaited = node.name == state.awaited and own.stamp < state.stop_stamp
        if node.name == name_of(state.primary) and name_of(state.standby) != view.memory.node.name:
            is_awaited |= state.awaits_primary((node, view.memory.node))
        if state.restored and node.name in state.fork_nodes:
            is_awaited |= is_outdated(view.memory)
        elif state.restored and is_silent and descends(state, view.memory.node.name, own.stamp):
            continue
        if (waits or is_awaited) if is_silent else is_newer:
            return False
    return own.stamp >= 0
