"""The changes that operators make in etcd, and when they are refused (docs/internals/cluster.md). No I/O.

Each function raises ConfigError or Unavailable instead of returning a change that is not safe.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, replace

from shmcache.cluster.registry import Registry, prefix_of
from shmcache.errors import ConfigError
from shmcache.limits import ETCD_SWAP_KEYS_MAX, RECOVERY_EPOCHS, RECOVERY_VERSIONS
from shmcache.protocol.wire.membership import (
    FORGOTTEN_PUT,
    NO_STANDBY,
    NodeRecord,
    SetState,
    canonical,
    name_of,
)

from .access import Change
from .survey import Answer, Survey, check_eligible


@dataclass(frozen=True, slots=True)
class Takeover:
    """A change that is safe only if the operator's confirmation is true."""

    change: Change
    primary: NodeRecord | None
    state: SetState
    silent: dict[str, str]
    """Nodes that must be off, by id, and why each gave no answer."""
    consequence: str


def _change(registry: Registry, new: dict[str, str], *compared: str) -> Change:
    return Change({key: registry.values.get(key, "") for key in (*new, "cluster", *compared)}, new)


def _silent(survey: Survey, ids: set[str]) -> dict[str, str]:
    return {one: survey.errors.get(one, "another server has its name") for one in sorted(ids)}


def _appoint(state: SetState, node: NodeRecord, token: str, epoch: int, stamp: int = 0) -> SetState:
    """With its own id in `put_id`, the node treats this as its take-over, and waits for its promise."""
    fork = state.choice(node.name, stamp)
    return state.successor(f"{node.id}/{token}", epoch=epoch, primary=node.id, standby=NO_STANDBY, **fork)


def _check_unheard(survey: Survey, set_name: str, state: SetState) -> None:
    for answer in survey.running(set_name):
        if answer.hears_primary:
            raise ConfigError(
                f"node {answer.node.name} has just heard from the primary, {name_of(state.primary)}: "
                "stop that node first, or retry if it has only now stopped"
            )


def _newest(answers: list[Answer]) -> Answer:
    """A node reports its stamp once its promise is over, if it reaches etcd and has not left."""
    if answers and all(answer.node.is_read_replica for answer in answers):
        check_eligible(answers[0].node)
    answers = [answer for answer in answers if not answer.node.is_read_replica]
    for answer in answers:
        if answer.report.stamp < 0 and not answer.is_leaving:
            reason = answer.memory.etcd_error or "it is starting, or waits for the primary; retry"
            raise ConfigError(f"node {answer.node.name} cannot take over now: {reason}")
    if not (willing := [answer for answer in answers if not answer.is_leaving]):
        raise ConfigError("no node that could take over is running, and has not left: start one")
    return min(willing, key=lambda answer: (-answer.report.stamp, answer.node.name))


def _loss(target: Answer, running: list[Answer]) -> str:
    name = target.node.name
    text = f"Every write that {name} has not received is lost, acknowledged ones too."
    if target.report.stamp <= 1:
        text = f"ALL DATA ARE LOST: {name} is empty, or its full sync is incomplete."
    newer = [one.node.name for one in running if one.report.stamp > target.report.stamp]
    return f"{text} Newer data are on {', '.join(newer)}." if newer else text


def forced_failover(survey: Survey, set_name: str, to: str | None, token: str) -> Takeover:
    """`token` makes the put unique."""
    registry = survey.current_registry(set_name)
    state, running = survey.state(set_name), survey.running(set_name)
    if not state.version:
        raise ConfigError(f"set {set_name} has never had a primary: start a node that is not a replica")
    if state.primary in survey.answers:
        raise ConfigError(f"the primary, {name_of(state.primary)}, is running: leave out --accept-loss")
    if state.standby in survey.answers:
        raise ConfigError(
            f"the standby, {name_of(state.standby)}, is running, and takes over by itself without loss "
            "if it reaches etcd: see `shmcache cluster status`"
        )
    _check_unheard(survey, set_name, state)
    if (
        state.primary in survey.unasked
        and running
        and all(one.node.key != survey.records[state.primary].key for one in running)
    ):
        raise ConfigError(
            f"the primary, {name_of(state.primary)}, accepts connections, and has another CURVE key than "
            "the nodes that answer: authorize both keys on each node, or stop it first"
        )
    chosen = survey.choose_node(to, set_name).id if to else None
    if chosen is not None and chosen not in survey.answers:
        raise ConfigError(f"node {to} does not answer ({survey.errors.get(chosen)})")
    target = _newest([one for one in running if chosen in (None, one.node.id)])
    new = _appoint(state, target.node, token, state.epoch + 1, target.relay.stamp if target.relay else 0)
    silent = _silent(survey, {state.primary, state.standby} if state.has_standby else {state.primary})
    change = _change(registry, {f"set/{set_name}": new.text}, f"node/{target.node.name}")
    moved = " So are the keys of moved slots that it has not received." if survey.owners.version > 1 else ""
    return Takeover(change, target.node, new, silent, _loss(target, running) + moved)


def recoveries(survey: Survey, token: str) -> tuple[list[Takeover], list[str]]:
    """The plans of all sets that need help, and why others that need it cannot get it now."""
    _check_members(survey)
    plans, refusals = [], []
    for name in survey.sets():
        try:
            if (plan := recovery(survey, name, token)) is not None:
                plans.append(plan)
        except ConfigError as error:
            # Replacing another cluster lets every set write its state again, so all must be safe.
            if survey.is_foreign or len(survey.sets()) == 1:
                raise
            refusals.append(f"set {name} is not recovered: {error}")
    if survey.has_etcd_lost_slots and not survey.is_foreign:
        plans.append(_slots_recovery(survey))
    if plans and len(combined(plans).old) > ETCD_SWAP_KEYS_MAX:
        raise ConfigError(
            "the other cluster has too many keys for one transaction: stop its nodes, run "
            f"`etcdctl del --prefix {prefix_of(survey.cluster)}`, and retry"
        )
    return plans, refusals


def _newest_slots(survey: Survey) -> dict[str, str]:
    """The moves in etcd were planned for other owners, so they fail."""
    stored = survey.reached_registry().moves
    version = max(moves.version for moves in (stored, *(memory.moves for memory in survey.memories())))
    moves = replace(stored, version=version).restored().text
    return {"slots": canonical(survey.owners.to_json()), "moves": moves}


def _slots_recovery(survey: Survey) -> Takeover:
    silent = _silent(survey, survey.records.keys() - survey.answers.keys())
    consequence = "etcd gets the newest slot owners that a node knows. Queued slot moves fail."
    change = _change(survey.reached_registry(), _newest_slots(survey))
    return Takeover(change, None, SetState(), silent, consequence)


def combined(plans: Iterable[Takeover]) -> Change:
    """Of plans from one survey. A set's new state wins over the deletion of another cluster's."""
    change = Change({}, {})
    for plan in plans:
        change.old.update(plan.change.old)
        change.new.update({key: value or change.new.get(key, "") for key, value in plan.change.new.items()})
    return change


def _check_members(survey: Survey) -> None:
    for answer in survey.answers.values():
        if not survey.is_member(answer):
            raise ConfigError(
                f"node {answer.node.name} at {answer.node.router} runs in another cluster of this name. "
                "Check --etcd. Stop the nodes of the cluster to discard, and recover on a node of the other"
            )


def recovery(survey: Survey, set_name: str, token: str) -> Takeover | None:
    """None if the set needs no help."""
    registry = survey.reached_registry()
    _check_members(survey)
    if not survey.has_etcd_lost(set_name):
        return None
    state, running = survey.state(set_name), survey.running(set_name)
    leaders = [one for one in running if one.memory.state.primary == one.node.id]
    if len(leaders) > 1:
        names = " and ".join(one.node.name for one in leaders)
        raise ConfigError(f"{names} each act as the primary: stop the one whose data you discard")
    if leaders and leaders[0].node.id != state.primary:
        raise ConfigError(f"node {leaders[0].node.name} acts as the primary of an older state: stop it")
    if leaders and leaders[0].lease_left_ms and not survey.is_foreign:
        own = leaders[0].memory.state
        if all(_agrees(one, own) for one in survey.states(set_name)):
            return None
    if not leaders:
        _check_unheard(survey, set_name, state)
    new, concerned = {}, {node.id for node in survey.records.values() if node.set == set_name}
    if survey.is_foreign:
        new = {key: "" for key in registry.values if key.startswith(("node/", "set/"))}
        new["cluster"] = canonical({"id": survey.cluster_id, "format": registry.format})
        # In the same transaction, or a new node could divide the slots differently.
        new |= _newest_slots(survey)
        concerned = set(survey.records)
    silent = _silent(survey, concerned - survey.answers.keys())
    # Without the cluster's id in etcd no node reports its stamp, and stopped nodes cannot start.
    holders = [one for role in (state.primary, state.standby) for one in running if one.node.id == role]
    if survey.is_foreign and not holders:
        whose = f" for set {set_name}" if survey.owners.is_sharded else ""
        consequence = f"The other cluster's keys are deleted. No primary is chosen{whose} yet."
        return Takeover(_change(registry, new), None, state, silent, consequence)
    target = holders[0] if holders else _newest(running)
    appointed = _recovered_state(survey, set_name, target.node, token)
    new[f"set/{set_name}"] = appointed.text
    return Takeover(_change(registry, new), target.node, appointed, silent, _recovery_loss(target, running))


def _agrees(state: SetState, own: SetState) -> bool:
    """With a primary's own state. A node that answered after it may know the primary's next put."""
    if state.version > own.version:
        return (state.epoch, state.primary) == (own.epoch, own.primary)
    return state.text == own.text or (state.version < own.version and state.epoch <= own.epoch)


def _recovered_state(survey: Survey, set_name: str, node: NodeRecord, token: str) -> SetState:
    """Nodes accept it whatever they know, also those that return later."""
    newest = survey.state(set_name)
    version = max(state.version for state in survey.states(set_name)) + RECOVERY_VERSIONS
    skipped = SetState.parse(canonical(json.loads(newest.text) | {"version": version}))
    return _appoint(skipped, node, token, newest.epoch + RECOVERY_EPOCHS)


def _recovery_loss(target: Answer, running: list[Answer]) -> str:
    name, state = target.node.name, target.memory.state
    if target.node.id == state.primary:
        return f"{name} is the last known primary. Only the writes of a later one would be lost."
    if target.node.id == state.standby:
        return f"{name} is the last known standby. Writes that it has not acknowledged may be lost."
    return _loss(target, running)


def removal(survey: Survey, name: str) -> Change:
    """The state is compared, too: the node must not become primary or standby meanwhile."""
    survey.reached_registry()
    node = survey.choose_node(name)
    registry, state = survey.current_registry(node.set), survey.state(node.set)
    if node.id in survey.answers:
        raise ConfigError(f"node {name} is running: run `shmcache cluster leave` there, and stop it")
    is_last = all(other.name == name for other in registry.nodes.values() if other.set == node.set)
    if survey.is_outside(node.set) and not survey.running(node.set):
        # Without its state, a later set of this name starts like a new one.
        keys = [f"node/{name}", f"set/{node.set}"] if is_last else [f"node/{name}"]
        return _change(registry, dict.fromkeys(keys, ""), "slots", f"set/{node.set}")
    if is_last:
        advice = f": run `shmcache cluster drain {node.set}` first" if len(survey.owners.ranges) > 1 else ""
        raise ConfigError(f"node {name} is the last one of set {node.set}{advice}")
    if name == state.awaited and node.is_stopped and not state.has_standby:
        # The next state has no stop record, so the heartbeat timeout elects one of the other nodes.
        new = state.successor(FORGOTTEN_PUT)
        return _change(registry, {f"node/{name}": "", f"set/{node.set}": new.text})
    for role, node_id in (("primary", state.primary), ("standby", state.standby)):
        if name_of(node_id) == name:
            raise ConfigError(
                f"node {name} is the {role} of set {node.set}: wait until it is replaced, "
                "or see `shmcache cluster failover --accept-loss`"
            )
    return _change(registry, {f"node/{name}": ""}, f"set/{node.set}")


def format_change(survey: Survey, log_format: int) -> Change | None:
    """None if the cluster has this format, or a later one."""
    registry = survey.current_registry()
    if registry.format >= log_format:
        return None
    if old := [node for node in registry.nodes.values() if node.formats < log_format]:
        names = ", ".join(f"{node.name} (release {node.release})" for node in old)
        raise ConfigError(f"format {log_format} is too new for {names}: upgrade or forget these nodes first")
    value = canonical(json.loads(registry.values["cluster"]) | {"format": log_format})
    # A node that is downgraded unnoticed refuses the new format itself.
    compared = [f"node/{name}" for name in registry.nodes][: ETCD_SWAP_KEYS_MAX - 1]
    return _change(registry, {"cluster": value}, *compared)
