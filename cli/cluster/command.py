"""`shmcache cluster status | failover | leave | forget | recover | upgrade | probe | manifests | pod`."""

import json
import secrets
import sys
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from shmcache.errors import ConfigError
from shmcache.protocol.shown import shown

from ..common.options import Json, finite
from . import move_commands
from .kubernetes import pod_commands
from .manifests import manifests
from .options import LocalNode, Timeout, with_access

if TYPE_CHECKING:
    from .access import Access
    from .repairs import Takeover


class Probe(StrEnum):
    LIVE = "live"
    READY = "ready"


def register(app: typer.Typer) -> None:
    group = typer.Typer(no_args_is_help=True, help="Inspect and operate a cluster with automatic failover.")
    for command in (status, failover, leave, forget, recover, upgrade, probe, manifests, *move_commands.ALL):
        group.command(command.__name__.replace("_", "-"))(command)
    pod_commands.register(group)
    app.add_typer(group, name="cluster")


@with_access
def status(access: "Access", as_json: Json = False) -> None:
    """Show roles and problems. Exits with 1 if a set takes no writes, 2 if unknown, 3 without failover."""
    from .inspection import inspect
    from .status import as_text, describe, exit_code
    from .survey import take_survey

    survey = take_survey(access)
    found = describe(survey, inspect(access, survey))
    print(json.dumps(found, indent=1) if as_json else as_text(found))
    raise typer.Exit(exit_code(found))


@with_access
def failover(
    access: "Access",
    replica_set: Annotated[
        str | None,
        typer.Argument(metavar="SET", help="The replica set. Default: the only one, or that of --to."),
    ] = None,
    to: Annotated[
        str | None,
        typer.Option(
            "--to",
            metavar="NODE",
            help="The new primary. Default: the standby; with --accept-loss, the node with the newest data.",
        ),
    ] = None,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="Primary and standby are both off: promote another node. Reads a confirmation from stdin.",
        ),
    ] = False,
) -> None:
    """Hand the primary's role to a replica. Writes pause briefly, and none is lost."""
    from .handover import fail_over
    from .repairs import forced_failover
    from .survey import take_survey

    survey = take_survey(access)
    if to and replica_set is None and len(survey.sets()) > 1:
        replica_set = survey.choose_node(to).set
    name = survey.choose_set(replica_set)
    if not accept_loss:
        print(shown(fail_over(access, survey, name, to)))
        return
    token = secrets.token_hex(8)
    plan = forced_failover(survey, name, to, token)
    _confirm([plan], "set", name)
    _take_over(access, [plan], [forced_failover(take_survey(access), name, to, token)])


@with_access
def recover(access: "Access") -> None:
    """Write the cluster's state to etcd again after etcd lost it. Reads a confirmation from stdin."""
    from .repairs import recoveries
    from .survey import take_survey

    survey, token = take_survey(access), secrets.token_hex(8)
    plans, refusals = recoveries(survey, token)
    if plans:
        unlisted = "Any node that is not listed and did not answer must be off."
        _confirm(plans, "cluster", access.cluster, unlisted)
        _take_over(access, plans, recoveries(take_survey(access), token)[0])
    elif not refusals:
        is_lost = any(map(survey.has_etcd_lost, survey.sets()))
        reason = "the primary writes it again" if is_lost else "etcd has it"
        print(f"the cluster's state needs no recovery: {reason}")
    if refusals:
        raise ConfigError("; ".join(refusals))


def _confirm(plans: list["Takeover"], kind: str, name: str, *more: str) -> None:
    from shmcache.protocol.wire.membership import name_of

    lines = []
    for plan in plans:
        if plan.primary:
            lines.append(f"Node {plan.primary.name} will be the primary of set {plan.primary.set}.")
        lines.append(plan.consequence)
    if silent := {node_id: reason for plan in plans for node_id, reason in plan.silent.items()}:
        lines.append("These nodes must be off, and stay off until they can reach etcd.")
        lines.append("If they are merely cut off, two primaries will take writes.")
        lines += [f"  {name_of(node_id)}: {reason}" for node_id, reason in silent.items()]
    lines += [*more, f"To confirm, type the name of the {kind} ({name}): "]
    print("\n".join(map(shown, lines)), end="", file=sys.stderr, flush=True)
    typed = sys.stdin.buffer.readline(len(name) + 80) if sys.stdin else b""
    if not (sys.stdin and sys.stdin.isatty()):
        print(file=sys.stderr)
    if typed.strip() != name.encode():
        raise ConfigError("not confirmed; nothing was changed")


def _take_over(access: "Access", confirmed: list["Takeover"], plans: list["Takeover"]) -> None:
    """`plans` are from after the confirmation, which may have taken long."""
    from .handover import await_lease
    from .repairs import combined

    def terms(one: "Takeover") -> object:
        return one.primary and one.primary.id, one.state, one.silent.keys(), one.consequence

    if list(map(terms, plans)) != list(map(terms, confirmed)):
        raise ConfigError("the cluster has changed since the question; nothing was changed. Run it again")
    access.apply(combined(plans))
    for plan in plans:
        if plan.primary is not None:
            print(shown(await_lease(access, plan.primary, plan.state.epoch, plan.state.failover_ms)))
    if any(plan.primary is None for plan in plans):
        print("etcd holds this cluster again. Start any stopped nodes, then see `shmcache cluster status`")


def leave(
    instance: LocalNode = None,
    wait: Annotated[
        float, typer.Option("--wait", help="Seconds to wait for the hand-over.", min=0, callback=finite)
    ] = 30.0,
    sync_wait: Annotated[
        float,
        typer.Option(
            "--sync-wait",
            help="Seconds that a primary waits in addition while a replica catches up and is not leaving.",
            min=0,
            callback=finite,
        ),
    ] = 0.0,
    cancel: Annotated[bool, typer.Option("--cancel", help="Let the node take roles again.")] = False,
    timeout: Timeout = 5.0,
) -> None:
    """Hand this host's role as primary or standby to another node. It stays a replica until it is stopped."""
    from . import handover
    from .local import call_agent, local_node

    instance = instance or local_node()
    if cancel:
        call_agent(instance, "stay", timeout)
        print(f"instance {instance} can become standby or primary again")
    else:
        print(shown(handover.leave(instance, wait, timeout, sync_wait)))


@with_access
def forget(
    access: "Access", node: Annotated[str, typer.Argument(help="Name of a node that is stopped.")]
) -> None:
    """Remove a stopped node from the cluster. If it starts again, it joins again."""
    from .repairs import removal
    from .survey import take_survey

    survey = take_survey(access)
    access.apply(removal(survey, node))
    print(f"node {shown(node)} is removed from cluster {access.cluster}")
    if any(survey.awaited(name) == node and not survey.is_outside(name) for name in survey.sets()):
        print("its set no longer waits for it, and will lose the writes that only it has", file=sys.stderr)


@with_access
def upgrade(access: "Access") -> None:
    """Raise the cluster's log format to this release's. Older nodes cannot join afterwards."""
    from shmcache.cluster.registry import FORMAT

    from .repairs import format_change
    from .survey import take_survey

    survey = take_survey(access)
    before = survey.current_registry().format
    if (change := format_change(survey, FORMAT)) is None:
        print(f"cluster {access.cluster} has format {before}; this release has no later one")
    else:
        access.apply(change)
        print(f"cluster {access.cluster} now has format {FORMAT}, raised from {before}")


def probe(
    kind: Annotated[
        Probe,
        typer.Argument(
            metavar="live|ready",
            help="live: the supervisor answers, or the start makes progress. "
            "ready: the node takes writes, or could be the standby.",
        ),
    ],
    instance: LocalNode = None,
    timeout: Timeout = 4.0,
    pods: Annotated[
        str,
        typer.Option(
            "--pods",
            help="DNS names of the StatefulSet's pods, separated by commas. "
            "A node that has no primary or cannot write is ready while a later pod is missing.",
        ),
    ] = "",
) -> None:
    """Exit with 0 if this host's node is live, or ready. It does not ask etcd."""
    from .local import local_node
    from .probes import check_live, check_pod_ready, check_ready

    instance = instance or local_node()
    if kind is Probe.LIVE:
        print(check_live(instance, timeout))
    else:
        print(check_pod_ready(instance, timeout, pods.split(",")) if pods else check_ready(instance, timeout))
