"""`shmcache verify`: an instance against another, or the nodes within each set of a cluster."""

import json
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shmcache.errors import ConfigError
from shmcache.protocol.shown import shown

from .common.connection import ControlChannel, Target, open_client, parse_target, raw_replies
from .common.instance import UrlOrName, local_name
from .common.options import Json, Timeout
from .common.outcome import REFUSED, exit_code_of, fail
from .common.reply import quoted
from .common.sets import (
    Node,
    SetFailed,
    Sets,
    SetUnreachable,
    ThisNode,
    find_cluster,
    find_sets,
    naming_set,
    node_memory,
    note_one_node,
)

if TYPE_CHECKING:
    from shmcache.replication.verification.verifying import Comparison, Side

Against = Annotated[
    str | None,
    typer.Option(
        "--against",
        help="The other instance's --listen address, tcp://HOST:PORT, with any CURVE keys as URL parameters. "
        "Default: this instance's primary.",
    ),
]


def verify(
    url: UrlOrName = None,
    against: Against = None,
    most: Annotated[int, typer.Option("--most", help="Maximum number of differing keys to list.")] = 20,
    this_node: ThisNode = False,
    as_json: Json = False,
    timeout: Timeout = 60.0,
) -> None:
    """Compare two instances, or the nodes within each set of a cluster. Exits with 1 if any keys differ."""
    if not against and not this_node and (sets := _sets_of(parse_target(url), timeout)):
        with sets:
            is_equal = _verify_sets(sets, most, as_json)
    else:
        is_equal = _verify_pair(local_name("verify", url), against, most, as_json, timeout)
    raise typer.Exit(0 if is_equal else REFUSED)


def _sets_of(target: Target, timeout: float) -> Sets | None:
    """None for a pair: an instance outside a cluster, or a local replica in a cluster of one set."""
    if target.instance is None:
        return find_cluster(target, timeout)
    memory = node_memory(target.instance)
    is_primary = memory is not None and memory.role == "primary"
    return find_cluster(target, timeout) if is_primary else find_sets(target, timeout)


def _remote_side(channel: ControlChannel, router: str) -> "Side":
    from shmcache.replication.greeting import reachable
    from shmcache.replication.verification.verifying import Side

    # Router and relay of an instance have the same keys.
    relay = reachable(channel.call(router, "replication")["relay"], router)
    return Side(channel.call(relay, "replicas")["shards"], partial(channel.call, relay))


def _verify_pair(name: str, against: str | None, most: int, as_json: bool, timeout: float) -> bool:
    from shmcache.replication.verification.verifying import compare, local_side

    from .replication import relay_call

    target = parse_target(against) if against else None
    if target is not None and target.endpoint is None:
        expected = "the other instance's --listen address, tcp://HOST:PORT"
        raise ConfigError(f"--against {against}: expected {expected}")
    status = relay_call(name, "replicas", timeout=timeout)
    followed = status["upstream"] or next((link["upstream"] for link in status["links"]), "")
    address = (target.endpoint if target else None) or followed
    if not address and (memory := node_memory(name)) is not None:
        raise ConfigError(
            f"node {memory.node.name} follows no other node: name one with --against. Without --this-node, "
            "the primary is compared with all its replicas"
        )
    if not address:
        raise ConfigError(f"instance {name!r} is not a replica: specify the other instance with --against")
    note_one_node(name)
    with ControlChannel(timeout, target.url if target else None) as channel:
        theirs = _remote_side(channel, address)
        with (
            open_client(name, timeout).open() as here,
            open_client(against or address, timeout).open() as there,
        ):
            clients = partial(raw_replies, here), partial(raw_replies, there)
            found = compare(local_side(name), theirs, most, clients)
    if as_json:
        print(json.dumps({"against": address} | _as_json(found)))
    else:
        _print(found, "here", address)
    return not found.slots_differing


def _as_json(found: "Comparison") -> dict[str, Any]:
    keys = [
        {"key": one.key.decode("latin-1"), "what": one.what, "slot": one.slot} for one in found.differences
    ]
    return {"keys": found.keys, "slots_differing": found.slots_differing, "differences": keys}


def _print(found: "Comparison", where: str, other: str) -> None:
    print(shown(f"{found.keys} keys {where}; {found.slots_differing} of 16384 slots differ from {other}"))
    for difference in found.differences:
        print(f"  slot {difference.slot}  {quoted(difference.key)}  {difference.what}")


def _compare_nodes(sets: Sets, replica: Node, primary: Node, most: int) -> "Comparison":
    from shmcache.replication.verification.verifying import compare, local_side

    def side(node: Node) -> "Side":
        with naming_set(node.set, node.name):
            return local_side(node.instance) if node.instance else _remote_side(node.channel, node.endpoint)

    def slots_of(node: Node) -> tuple[bool, Any]:
        with naming_set(node.set, node.name):
            cluster = sets.topology(node)["cluster"]
        return cluster["is_moving"], cluster["served"]

    before = [slots_of(replica), slots_of(primary)]
    ours, theirs = side(replica), side(primary)
    with (
        naming_set(replica.set),
        open_client(replica.url, replica.timeout).open() as here,
        open_client(primary.url, primary.timeout).open() as there,
    ):
        found = compare(ours, theirs, most, (partial(raw_replies, here), partial(raw_replies, there)))
    was_moving = any(is_moving for is_moving, _ in before)
    if found.slots_differing and (was_moving or before != [slots_of(replica), slots_of(primary)]):
        raise SetFailed(f"set {replica.set}: its nodes differ while slots move; verify again afterwards")
    return found


def _verify_sets(sets: Sets, most: int, as_json: bool) -> bool:
    """Each replica against its primary. An unreachable node ends the command after all others."""
    rows: list[dict[str, Any]] = []
    errors: list[Exception] = []
    for name in sets.names:
        try:
            primary = sets.primary(name).node
        except (SetUnreachable, SetFailed) as error:
            errors.append(error)
            continue
        replicas = [node for node in sets.members(name) if node.name != primary.name]
        row: dict[str, Any] = {"set": name, "primary": primary.name, "replicas": []}
        rows.append(row)
        if not replicas and not as_json:
            print(shown(f"set {name}: nothing to compare, {primary.name} is its only node"))
        for replica in replicas:
            try:
                found = _compare_nodes(sets, replica, primary, most)
            except (SetUnreachable, SetFailed) as error:
                errors.append(error)
                continue
            row["replicas"].append({"node": replica.name} | _as_json(found))
            if not as_json:
                print(shown(f"set {name}: "), end="")
                _print(found, f"on {replica.name}", f"its primary {primary.name}")
        sets.close()
    if errors:
        fail("; ".join(map(str, errors)), exit_code_of(errors[0]))
    compared = [(row["set"], one) for row in rows for one in row["replicas"]]
    differing = sum(one["slots_differing"] for _, one in compared)
    if as_json:
        keys = sum(max((one["keys"] for one in row["replicas"]), default=0) for row in rows)
        named = [
            key | {"set": name, "node": one["node"]} for name, one in compared for key in one["differences"]
        ]
        whole = {"against": None, "keys": keys, "slots_differing": differing, "differences": named[:most]}
        print(json.dumps(whole | {"sets": rows}))
    return not differing
