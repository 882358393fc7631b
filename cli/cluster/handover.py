"""Planned role changes. The agents make them; the commands start them and wait."""

import time

from shmcache.errors import CacheTimeout, ConfigError, ShmcacheError, Unavailable
from shmcache.limits import CLUSTER_COMMAND_POLL_S, CLUSTER_LEASE_WAIT_S, SWITCHOVER_S_MAX
from shmcache.protocol.wire.membership import NodeRecord, name_of

from .access import Access
from .local import call_agent
from .survey import Answer, Survey, ask, check_eligible


def fail_over(access: Access, survey: Survey, set_name: str, to: str | None) -> str:
    """Returns what has happened. Raises ShmcacheError."""
    state = survey.state(set_name)
    target = survey.choose_node(to, set_name) if to else None
    if target is not None:
        check_eligible(target)
    primary = survey.answers.get(state.primary)
    if state.primary in survey.unasked:
        raise Unavailable(f"cannot ask the primary of set {set_name}: {survey.errors[state.primary]}")
    if primary is None:
        raise Unavailable(
            f"the primary of set {set_name}, {name_of(state.primary) or 'if it has one'}, does not answer "
            f"({survey.errors.get(state.primary, 'it is not registered')}). A standby takes over by itself; "
            "if there is none or it is off, too, see --accept-loss"
        )
    if target is not None and target.id == state.primary:
        return f"node {target.name} is already the primary of set {set_name}"
    if target is not None and target.id not in survey.answers:
        raise ConfigError(f"node {target.name} does not answer ({survey.errors.get(target.id)})")
    if target is not None and survey.answers[target.id].is_leaving:
        raise ConfigError(f"node {target.name} has left: run `shmcache cluster leave --cancel` there first")
    answer = Answer.from_json(access.call(primary.node, "hand_over", to=to or ""))
    until = time.monotonic() + SWITCHOVER_S_MAX + CLUSTER_LEASE_WAIT_S
    while answer.memory.state.primary == state.primary:
        if not answer.is_handing_over and answer.memory.pending is None:
            if not answer.reaches_etcd:
                reason = answer.memory.etcd_error or "it does not answer"
                raise ConfigError(f"a failover needs etcd: {reason}")
            raise ConfigError(
                f"{f'node {to} did not catch' if to else 'no replica caught'} up within "
                f"{SWITCHOVER_S_MAX:g} s, so {primary.node.name} stays the primary: "
                "`shmcache cluster status` shows the lag"
            )
        if time.monotonic() > until:
            raise CacheTimeout("etcd has not confirmed the failover. It completes when etcd answers")
        time.sleep(CLUSTER_COMMAND_POLL_S)
        answer = ask(access, primary.node)
    new = answer.memory.nodes[name_of(answer.memory.state.primary)]
    if target is not None and new.name != target.name:
        raise ConfigError(f"node {new.name} took over before {target.name} could: try again")
    return await_lease(access, new, answer.memory.state.epoch, state.failover_ms)


def await_lease(access: Access, node: NodeRecord, epoch: int, failover_ms: int) -> str:
    """Returns the news once the node takes writes. Raises CacheTimeout."""
    until = time.monotonic() + CLUSTER_LEASE_WAIT_S + 2 * failover_ms / 1000
    while True:
        try:
            answer = ask(access, node)
            if answer.lease_left_ms and answer.memory.state.epoch >= epoch:
                return f"node {node.name} is the primary of set {node.set}, epoch {answer.memory.state.epoch}"
            reason = answer.memory.etcd_error or "it has no lease"
        except ShmcacheError as error:
            reason = str(error)
        if time.monotonic() > until:
            raise CacheTimeout(f"node {node.name} was made the primary, but takes no writes yet: {reason}")
        time.sleep(CLUSTER_COMMAND_POLL_S)


def leave(instance: str, wait_s: float, timeout_s: float, sync_wait_s: float = 0.0) -> str:
    """Returns the news once the set no longer depends on the node. Ctrl-C undoes it. Raises ShmcacheError.

    `sync_wait_s`: how much longer a primary waits while it has a replica that may still catch up.
    """
    memory = Answer.from_json(call_agent(instance, "state", timeout_s)).memory
    name = memory.node.name
    if memory.role == "primary" and len(memory.eligible()) < 2:
        besides = " besides read replicas" if len(memory.members()) > 1 else ""
        raise ConfigError(
            f"node {name} is the only one of set {memory.set}{besides}: no other can take its role"
        )
    try:
        return _await_leaving(instance, name, wait_s, timeout_s, sync_wait_s)
    except KeyboardInterrupt:
        call_agent(instance, "stay", timeout_s)
        raise


def _await_leaving(instance: str, name: str, wait_s: float, timeout_s: float, sync_wait_s: float) -> str:
    began, total_s = time.monotonic(), wait_s
    # Each call starts another attempt, if the previous one has timed out.
    while not (answer := Answer.from_json(call_agent(instance, "leave", timeout_s))).has_left:
        if answer.has_staying_replica:
            total_s = wait_s + min(time.monotonic() - began, sync_wait_s)
        if time.monotonic() >= began + total_s:
            reason = "no other node has caught up" if answer.reaches_etcd else "etcd does not answer"
            raise ConfigError(
                f"node {name} is still the {answer.memory.role} after {total_s:g} s: {reason}. "
                "Repeat the command, or undo it with --cancel"
            )
        time.sleep(CLUSTER_COMMAND_POLL_S)
    primary = name_of(answer.memory.state.primary) or "not chosen yet"
    return f"node {name} has no role in set {answer.memory.set} and can be stopped; the primary is {primary}"
