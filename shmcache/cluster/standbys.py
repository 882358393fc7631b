"""Which node a primary wants as its standby. No I/O, clock or randomness."""

from ..limits import SWITCHOVER_S_MAX
from ..protocol.wire.membership import ALONE, NO_STANDBY
from .view import View


def is_fit(view: View, node_id: str, now_us: int) -> bool:
    """Whether a node answers, is close and has the function libraries."""
    peer, relay = view.peer(node_id), view.relay
    return (
        relay is not None
        and node_id in relay.close
        and now_us - peer.renewed_us < 2 * view.timing.renew
        and peer.report.can_stand_by
        and peer.report.libraries == relay.libraries
    )


def wanted_standby(view: View, now_us: int) -> str:
    """A node's id, NO_STANDBY or ALONE."""
    state, timing = view.memory.state, view.timing
    if view.relay is None or is_fit(view, state.standby, now_us):
        # While its own relay is silent, the primary cannot judge a lag.
        view.standby_fit_us = now_us
    candidates = _candidates(view, now_us)
    if view.handover is not None and view.handover.target in candidates:
        return view.handover.target
    if not state.has_standby:
        return candidates[0] if candidates else _without_standby(view)
    standby = view.peer(state.standby)
    if now_us - _silent_since_us(view) >= timing.silence:
        return candidates[0] if candidates else state.standby if awaits_read(view, now_us) else NO_STANDBY
    unfit_us = now_us - max(view.standby_fit_us, view.woke_us)
    declines = standby.heard_us > view.changed_us and not standby.report.can_stand_by
    if candidates and (declines or unfit_us >= timing.silence):
        return candidates[0]
    # After an outage of etcd itself, the standby gets time to reach it again.
    is_cut_off = standby.report.lacks_etcd and now_us - view.etcd_back_us >= timing.behind
    if is_cut_off and candidates and not view.peer(candidates[0]).report.lacks_etcd:
        return candidates[0]
    if unfit_us >= timing.behind or (
        declines and unfit_us >= timing.renew and not _is_any_coming(view, now_us)
    ):
        return NO_STANDBY
    return state.standby


def awaits_read(view: View, now_us: int) -> bool:
    """Whether the standby has missed a renewal, and no read of etcd that began later has succeeded.

    Until then this node may be the one that receives nothing. Its put would still arrive, and would take
    the right to take over from a healthy standby.
    """
    missed_us = _silent_since_us(view) + 2 * view.timing.renew
    return view.memory.state.has_standby and view.etcd_asked_us < missed_us <= now_us


def _silent_since_us(view: View) -> int:
    return max(view.peer(view.memory.state.standby).renewed_us, view.woke_us, view.changed_us)


def _without_standby(view: View) -> str:
    is_current = view.stored is not None and view.stored.text == view.memory.state.text
    if view.eligible_others():
        return NO_STANDBY
    return ALONE if is_current else view.memory.state.standby


def _is_any_coming(view: View, now_us: int) -> bool:
    """Whether another replica may soon be a candidate."""
    peers = (view.peer(node.id) for node in view.others() if node.id != view.memory.state.standby)
    return any(peer.report.can_stand_by and now_us - peer.heard_us < view.timing.silence for peer in peers)


def _candidates(view: View, now_us: int) -> list[str]:
    """The best first: the present candidate, then those that reach etcd, of another zone, the closest."""
    steady_us = view.timing.steady
    if view.is_leaving:
        # A stopping primary waits only SWITCHOVER_S_MAX, whatever `failover_after` is.
        steady_us = min(steady_us, int(SWITCHOVER_S_MAX * 1e6) // 4)
    found = [
        node
        for node in view.eligible_others()
        if node.id != view.memory.state.standby
        and is_fit(view, node.id, now_us)
        and now_us - view.peer(node.id).steady_since_us >= steady_us
    ]
    close, zone = view.relay.close if view.relay else (), view.memory.node.zone
    found.sort(
        key=lambda node: (view.peer(node.id).report.lacks_etcd, node.zone == zone, close.index(node.id))
    )
    found.sort(key=lambda node: node.id != view.candidate)
    return [node.id for node in found]
