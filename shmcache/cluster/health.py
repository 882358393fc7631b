"""Why a running node cannot take writes although its role is in order. No I/O."""

from ..protocol.wire.needs import needed, parse_ack
from .view import View


def write_error(view: View, ack: str) -> str:
    """Empty if there is no such reason. `ack`: the node's option, which writes have by default."""
    relay, state = view.relay, view.memory.state
    if relay is None:
        return ""
    if relay.disk_error or not view.is_primary:
        return relay.disk_error
    if relay.lacks_replicas:
        return "fewer replicas than --min-replicas-to-write are connected and keep up"
    members = {node.id for node in view.eligible_others()}
    wanted = needed(parse_ack(ack), len(members), state.has_standby)
    if wanted and not state.has_standby:
        return f"--ack {ack} needs a standby"
    if wanted > (connected := sum(node_id in members for node_id, _, _ in relay.lags)):
        return f"--ack {ack} needs {wanted} replica(s), and {connected} are connected"
    return ""
