"""`shmcache cluster status`: a survey as JSON, as text and as an exit code. No I/O."""

from collections.abc import Iterator
from typing import Any, Final

from shmcache.cluster.etcd import NO_SPACE
from shmcache.option_values import format_size
from shmcache.protocol.progress import Progress
from shmcache.protocol.shm.cluster import FOREVER_US
from shmcache.protocol.shown import shown
from shmcache.protocol.wire.membership import NO_STANDBY, NodeRecord, SetState, name_of
from shmcache.protocol.wire.moves import CANCELLED, Move
from shmcache.protocol.wire.slot_owners import mask_of

from .inspection import Inspection
from .survey import Answer, Survey

EXIT_CODES: Final = {
    "no_primary": 1,
    "no_writes": 1,
    "unknown": 2,
    "no_standby": 3,
    "no_failover": 3,
    "ok": 0,
}
"""By the health of a set, the worst first."""
_HEALTH: Final = {
    "no_primary": "NO PRIMARY: it takes no writes",
    "no_writes": "WRITES FAIL",
    "unknown": "this command cannot tell whether it takes writes",
    "no_standby": "takes writes, NO STANDBY",
    "no_failover": "takes writes, NO FAILOVER",
    "ok": "ok",
}
_COLUMNS: Final = ("node", "role", "lease", "lag", "lost writes", "release", "zone", "address")


def describe(survey: Survey, inspection: Inspection | None = None) -> dict[str, Any]:
    inspection = inspection or Inspection()
    registry, nodes, moves = survey.registry, list(survey.nodes().values()), survey.moves()
    return {
        "cluster": survey.cluster,
        "id": survey.cluster_id,
        "format": registry.format if registry and not survey.is_foreign else None,
        "etcd": {"reachable": registry is not None, "error": survey.etcd_error, "alarms": inspection.alarms},
        "sets": [_describe_set(survey, inspection, name, nodes) for name in survey.sets()],
        "moves": [_describe_move(survey, move) for move in (*moves.queue, *moves.failed)],
        "warnings": list(
            dict.fromkeys((*map(_alarm_text, inspection.alarms), *_warnings(survey, inspection)))
        ),
    }


def exit_code(found: dict[str, Any]) -> int:
    """A set that is not part of the cluster does not count."""
    healths = {one["health"] for one in found["sets"] if one["is_added"]} or {"no_primary"}
    return next(code for health, code in EXIT_CODES.items() if health in healths)


def _alarm_text(name: str) -> str:
    return NO_SPACE if name == "NOSPACE" else f"etcd has raised the alarm {name}: see `etcdctl alarm list`"


def _health(survey: Survey, inspection: Inspection, set_name: str) -> tuple[str, str]:
    """A key of EXIT_CODES, and its cause unless the nodes' problems tell it."""
    state = survey.state(set_name)
    primary, standby = survey.answers.get(state.primary), survey.answers.get(state.standby)
    if primary is None and any(one.hears_primary for one in survey.running(set_name)):
        return "unknown", "its replicas hear a primary that does not answer this command"
    if state.primary in survey.unasked and not (
        standby and standby.node.key == survey.records[state.primary].key
    ):
        # A standby with the primary's key would hear it.
        return "unknown", survey.errors[state.primary]
    if primary is None:
        name = survey.awaited(set_name)
        if name:
            has = "stopped with" if state.awaited or state.restored else "may have"
            return "no_primary", f"the set waits for node {name}, which {has} the newest data"
        timeout = "another node takes over after a timeout, and the primary's last writes may be lost"
        return "no_primary", timeout if state.standby == NO_STANDBY and survey.running(set_name) else ""
    if not primary.lease_left_ms:
        return "no_primary", f"node {primary.node.name} has no lease"
    if error := primary.memory.write_error or inspection.errors.get(state.primary):
        return "no_writes", error
    is_close = primary.relay is not None and state.standby in primary.relay.close
    if not state.has_standby or (standby is None and not is_close):
        return "no_standby", ""
    if inspection.alarms:
        return "no_failover", f"etcd has raised the alarm {', '.join(inspection.alarms)}"
    if standby is not None and (error := standby.memory.etcd_error or standby.memory.write_error):
        return "no_failover", f"the standby, {standby.node.name}, cannot take over: {error}"
    return "ok", ""


def _describe_set(
    survey: Survey, inspection: Inspection, name: str, nodes: list[NodeRecord]
) -> dict[str, Any]:
    state, (health, cause) = survey.state(name), _health(survey, inspection, name)
    return {
        "name": name,
        "health": health,
        "cause": cause or None,
        "slots": survey.owners.count(name),
        "is_added": not survey.is_outside(name),
        "has_started": state.version > 0,
        "epoch": state.epoch,
        "began_empty": state.began_empty,
        "began_by_timeout": state.cause == "timeout",
        "primary": name_of(state.primary) or None,
        "standby": name_of(state.standby) or None,
        "awaited": (health == "no_primary" and survey.awaited(name)) or None,
        "nodes": [_describe_node(survey, node, state) for node in nodes if node.set == name],
    }


def _describe_move(survey: Survey, move: Move) -> dict[str, Any]:
    state = "running" if survey.moves().running_at(move.target) == move else "waiting"
    if move in survey.moves().failed:
        state = "cancelled" if move.error == CANCELLED else "failed"
    target = survey.answers.get(survey.state(move.target).primary)
    report = target.progress_of(move) if target and state == "running" else None
    estimate = target.incoming("slot move") if target and report and report.permille < 1000 else None
    return {
        "source": move.source,
        "target": move.target,
        "ranges": move.slots,
        "slots": mask_of(move.slots).bit_count(),
        "state": state,
        "progress": report and report.permille / 1000,
        "seconds_left": estimate and estimate.seconds_left,
        "idle_s": estimate and estimate.idle_s,
        "copied_keys": report and report.copied_keys,
        "copied_bytes": report and report.copied_bytes,
        "error": move.error if move.error not in ("", CANCELLED) else None,
    }


def _describe_node(survey: Survey, node: NodeRecord, state: SetState) -> dict[str, Any]:
    answer, primary = survey.answers.get(node.id), survey.answers.get(state.primary)
    lags = primary.relay.lags if primary and primary.relay else ()
    _, lag_ms, lag_bytes = next((lag for lag in lags if lag[0] == node.id), ("", None, None))
    is_endless = answer is not None and answer.lease_left_ms > FOREVER_US // 2000
    sync = answer.incoming("full sync") if answer else None
    return {
        "name": node.name,
        "id": node.id,
        "answers": answer is not None,
        "role": answer.memory.role if answer else "stopped" if node.is_stopped else "silent",
        "is_read_replica": node.is_read_replica,
        "has_lease": answer and answer.lease_left_ms > 0,
        "lease_left_ms": answer.lease_left_ms if answer and not is_endless else None,
        "lag_ms": lag_ms,
        "lag_bytes": lag_bytes,
        "lost_writes": answer.memory.lost_writes if answer else None,
        "full_sync": sync and sync.to_json(),
        "release": node.release,
        "zone": node.zone,
        "router": node.router,
        "resp": node.resp,
        "problems": list(_problems(answer, primary) if answer else _silence(survey, node)),
    }


def _silence(survey: Survey, node: NodeRecord) -> list[str]:
    return [] if node.is_stopped else [survey.errors.get(node.id, "it has only just registered")]


def _problems(answer: Answer, primary: Answer | None) -> Iterator[str]:
    if answer.is_leaving:
        yield "it takes no role until it restarts, or `shmcache cluster leave --cancel` runs there"
    if not answer.reaches_etcd:
        yield answer.memory.etcd_error or "etcd does not answer it"
    if answer.memory.write_error and primary is not answer:
        yield f"it could take no writes: {answer.memory.write_error}"
    if answer.relay is None:
        yield "its relay does not answer"
    elif sync := answer.incoming("full sync"):
        yield f"a full sync is in progress ({sync.text()})"
    elif answer.relay.is_syncing or answer.relay.needs_sync:
        yield "a full sync is in progress" if answer.relay.is_syncing else "it needs a full sync"
    elif primary and primary is not answer and (lag := _lag_problem(answer, primary)):
        yield lag
    elif primary and primary.relay and primary.relay.libraries != answer.relay.libraries:
        yield "its function libraries differ from the primary's"
    if primary is not None and primary is not answer and not answer.hears_primary:
        yield "the primary's agent does not reach it"


def _lag_problem(answer: Answer, primary: Answer) -> str:
    """Why the primary would not choose this replica as its standby."""
    if answer.relay is None or primary.relay is None or answer.node.id in primary.relay.close:
        return ""
    detail = f": {answer.relay.link_error}" if answer.relay.link_error else ""
    if all(node_id != answer.node.id for node_id, _, _ in primary.relay.lags):
        return f"its relay is not connected to the primary's{detail}"
    return "" if answer.node.is_read_replica else f"it does not keep up with the primary's log{detail}"


def _warnings(survey: Survey, inspection: Inspection) -> Iterator[str]:
    if survey.registry is None:
        yield f"{survey.etcd_error}. Without etcd there is no failover"
    if survey.has_etcd_lost_slots and not survey.is_foreign:
        yield "etcd has lost the latest slot owners: if that lasts, run `shmcache cluster recover`"
    for name in survey.sets():
        state = survey.state(name)
        has_writer = any(one.lease_left_ms for one in survey.running(name))
        is_any_running = bool((survey.answers.keys() | survey.unasked) & {state.primary, state.standby})
        if survey.is_foreign:
            yield "etcd holds another cluster of this name: check --etcd, or run `shmcache cluster recover`"
        elif survey.has_etcd_lost(name):
            remedy = "its primary will write it again" if has_writer else "run `shmcache cluster recover`"
            if survey.owners.is_sharded and not survey.running(name):
                remedy = f"start the nodes that have its data, then {remedy}"
            yield f"etcd has lost the latest state of set {name}: {remedy}"
        elif survey.is_outside(name):
            yield outside_note(name)
        elif survey.owners.ranges and not survey.owners.count(name):
            if all(move.target != name for move in survey.moves().queue):
                yield f"set {name} has no slots: run `shmcache cluster rebalance`, or `drain {name}`"
        elif survey.owners.is_sharded and not state.version and not survey.running(name):
            yield (
                f"set {name} has not started, so the keys of its {survey.owners.count(name)} slots are "
                f"unavailable: start a node with --replica-set {name}"
            )
        elif state.version and _health(survey, inspection, name)[0] == "no_primary" and not is_any_running:
            names = " or ".join(filter(None, map(name_of, (state.primary, state.standby))))
            yield f"if {names} cannot return soon: `shmcache cluster failover {name} --accept-loss`"
    if survey.local and (names := survey.silent_with_other_key(survey.local.node.key)):
        yield f"this node's CURVE key differs from that of {names}: each node must authorize both keys"
    for answer in survey.answers.values():
        where = f"the server at {answer.node.router} (node {answer.node.name})"
        if not survey.is_member(answer):
            yield f"{where} is in another cluster of this name"
        elif answer.memory.is_superseded:
            yield f"{where} was replaced by another of its name: stop it"
        elif answer.relay is not None and answer.relay.lacks_memory:
            yield (
                f"node {answer.node.name} refuses writes with OOM: check its --memory and --policy, "
                "and the free space of its /dev/shm"
            )


def outside_note(name: str) -> str:
    return (
        f"set {name} is not part of the cluster: run `shmcache cluster add-set {name}`, "
        "or stop and forget its nodes"
    )


def _move_line(move: dict[str, Any]) -> str:
    line = f"move of {move['slots']} slots from {move['source']} to {move['target']}: {move['state']}"
    if move["progress"] is not None:
        copied = f"{move['copied_keys']:,} keys, {format_size(move['copied_bytes'])}"
        progress = Progress("slot move", move["progress"], move["seconds_left"], move["idle_s"] or 0)
        line += f", {progress.text()} ({copied})"
    if move["error"]:
        line += ": " if move["state"] == "failed" else "; the previous attempt ended: "
    return line + (move["error"] or "")


def _cells(node: dict[str, Any]) -> list[str]:
    lease = "none" if node["role"] == "primary" else "-"
    if node["has_lease"]:
        lease = "unlimited" if node["lease_left_ms"] is None else f"{node['lease_left_ms'] / 1000:.1f} s"
    lag = "-" if node["lag_ms"] is None else f"{node['lag_ms']} ms, {format_size(node['lag_bytes'])}"
    lost = "-" if node["lost_writes"] is None else str(node["lost_writes"])
    role = node["role"]
    if node["is_read_replica"]:
        role = "read replica" if role == "read_replica" else f"read replica, {role}"
    cells = node["name"], role, lease, lag, lost, node["release"], node["zone"] or "-", node["router"]
    return [shown(cell) for cell in cells]


def as_text(found: dict[str, Any]) -> str:
    etcd = "reachable" if found["etcd"]["reachable"] else "UNREACHABLE"
    log_format = f", format {found['format']}" if found["format"] else ""
    lines = [f"cluster {found['cluster']}: etcd {etcd}{log_format}"]
    for one in found["sets"]:
        roles = f"epoch {one['epoch']}, primary {one['primary'] or '-'}, standby {one['standby'] or '-'}"
        if len(found["sets"]) > 1:
            slots = f"{one['slots']} slots" if one["is_added"] else "not added"
            roles = f"{slots}, {roles if one['has_started'] else 'not started'}"
        lines.append(f"set {one['name']}: {_HEALTH[one['health']]} ({roles})")
        lines += [f"  cause: {one['cause']}"] if one["cause"] else []
        lines += ["  it came back empty: no running node had complete data"] if one["began_empty"] else []
        if one["began_by_timeout"]:
            lines.append("  a timeout has replaced the former primary, whose last writes may be lost")
        rows = [list(_COLUMNS), *map(_cells, one["nodes"])] if one["nodes"] else []
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines += ["  " + "  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
        lines += [f"  {node['name']}: {problem}" for node in one["nodes"] for problem in node["problems"]]
    lines += map(_move_line, found["moves"])
    lines += [f"warning: {warning}" for warning in found["warnings"]]
    return "\n".join(map(shown, lines))
