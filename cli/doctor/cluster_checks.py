"""The checks of a cluster node: pure functions of the facts that `cluster_facts.py` reads."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from shmcache.observation import cluster_text
from shmcache.observation.cluster_status import Status, eligible_count

from .checks import MIB, Check, Level, command_for

_MEMORY_TOLERANCE: Final = 0.01
"""Each shard rounds its share, so equal options give different sums for different worker counts."""
_REMEDIES: Final[dict[str, tuple[Level, str, str]]] = {
    "agent_stalled": ("fail", "check whether the agent crashed or is stopped", "history"),
    "superseded": ("fail", "stop this instance, or restart it with another --node-name", "stop"),
    "no_primary": ("fail", "check that primary and standby run and reach each other", "cluster status"),
    "no_writes": ("fail", "repair the disk, or start the missing replicas", "cluster status"),
    "unfit": ("warn", "repair the disk; the node is not the standby until then", "cluster status"),
    "unstarted_sets": ("fail", "start a node of each set in --initial-sets", "cluster status"),
    "no_etcd": ("warn", "restore the connection to etcd; the roles stay until then", "cluster status"),
    "no_standby": ("warn", "start another node of the set, or wait for its full sync", "cluster status"),
    "writes_lost": ("warn", 'repeat the writes that matter; ack="standby" prevents such losses', "history"),
    "frequent_failovers": ("warn", "check the hosts for pauses, or raise --failover-after", "history"),
    "move_failed": ("warn", "remove the cause and repeat the command; nothing was lost", "cluster status"),
    "not_added": ("warn", "run `shmcache cluster add-set`, or stop and forget its nodes", "cluster status"),
    "no_slots": ("warn", "run `shmcache cluster rebalance`, or `drain` to remove the set", "cluster status"),
}
"""Kind of trouble -> level, advice, command."""


@dataclass(frozen=True, slots=True)
class EtcdMember:
    url: str
    version: str = ""
    error: str = ""
    refusal: str = ""
    """Why it would refuse a write, although it answers reads."""


@dataclass(slots=True)
class Peer:
    """A node of the set, or the primary of another set, as this host finds it."""

    name: str
    is_stopped: bool = False
    unresolved: str = ""
    """Its host name with the resolver's error."""
    faults: list[str] = field(default_factory=list)
    """One for each port that fails."""
    ports: list[str] = field(default_factory=list)
    """The processes that answer."""
    trouble: str = ""
    """Why it takes no writes as the primary, or could not take over as the standby."""
    is_primary: bool = False
    host: str = ""
    memory_bytes: int = 0
    settings: dict[str, str] = field(default_factory=dict)
    """What all nodes of a set should have in common, as far as it is known."""


def check_role(instance: str, status: Status, now_s: float) -> Iterator[Check]:
    found = [trouble for trouble in cluster_text.troubles(status, now_s) if trouble.kind in _REMEDIES]
    for kind, text in found:
        level, advice, command = _REMEDIES[kind]
        yield Check(f"cluster state of {instance}", level, text, advice, command_for(instance, command))
    if not found:
        finding = f"{cluster_text.node_text(status)}: {cluster_text.role_text(status)}"
        yield Check(f"cluster state of {instance}", "ok", finding)
    if status["moves"]:
        yield Check(f"slot moves of {instance}", "ok", cluster_text.moves_text(status))


def check_etcd(instance: str, members: Sequence[EtcdMember]) -> Check:
    name, good = f"etcd of {instance}", [member for member in members if not member.error]
    finding = f"{len(good)} of {len(members)} address(es) answer"
    if good:
        finding += f", version {', '.join(sorted({member.version for member in good}))}"
    if refusals := dict.fromkeys(member.refusal for member in good if member.refusal):
        advice = "until etcd accepts writes there is no failover, and a primary depends on its standby"
        return Check(name, "fail", "; ".join(refusals), advice, command_for(instance, "cluster status"))
    if len(good) == len(members):
        return Check(name, "ok", finding)
    finding = "; ".join([finding, *dict.fromkeys(member.error for member in members if member.error)])
    advice = "check --etcd, and that most etcd members run: every failover needs them"
    return Check(name, "warn" if good else "fail", finding, advice, command_for(instance, "cluster status"))


def check_peer(instance: str, peer: Peer) -> Check:
    name, command = f"node {peer.name} from {instance}", command_for(instance, "cluster status")
    if peer.trouble and not peer.faults:
        advice = "run `shmcache doctor` on that node"
        return Check(name, "fail" if peer.is_primary else "warn", peer.trouble, advice, command)
    if not peer.unresolved and not peer.faults:
        return Check(name, "ok", f"{', '.join(peer.ports)} answer")
    if peer.is_stopped:
        advice = f"start it, or remove it with `shmcache cluster forget {peer.name}`"
        return Check(name, "warn", "it was stopped", advice, command)
    if peer.unresolved:
        advice = "correct the DNS entry, or that node's --advertise"
        return Check(name, "fail", f"its name does not resolve: {peer.unresolved}", advice, command)
    if not peer.ports:
        advice = "start it, or check the network, the firewall and the keys"
        return Check(name, "warn", f"no port answers: {'; '.join(peer.faults)}", advice, command)
    advice = "open these ports in the firewall; --relay-listen fixes those of relay and agent"
    return Check(name, "fail", "; ".join(peer.faults), advice, command)


def check_settings(instance: str, peers: Sequence[Peer]) -> Check:
    name, differences = f"set options of {instance}", []
    sizes = {peer.name: peer.memory_bytes for peer in peers if peer.memory_bytes}
    if sizes and max(sizes.values()) > (1 + _MEMORY_TOLERANCE) * min(sizes.values()):
        differences.append(
            _difference("memory", {node: f"{size / MIB:.1f} MB" for node, size in sizes.items()})
        )
    for option in dict.fromkeys(option for peer in peers for option in peer.settings):
        values = {peer.name: peer.settings[option] for peer in peers if option in peer.settings}
        if len(set(values.values())) > 1:
            differences.append(_difference(option, values))
    if not differences:
        return Check(name, "ok", f"no difference between {len(sizes)} of {len(peers)} node(s)")
    advice = "any node may become the primary, so make them equal; CONFIG SET and ACL change only one node"
    return Check(name, "warn", "; ".join(differences), advice, command_for(instance, "cluster status"))


def _difference(option: str, values: Mapping[str, str]) -> str:
    groups = (f"{value} on {', '.join(nodes)}" for value, nodes in _grouped(values).items())
    return f"{option}: {' / '.join(groups)}"


def _grouped(values: Mapping[str, str]) -> dict[str, list[str]]:
    """Value -> the nodes that have it."""
    groups = defaultdict(list)
    for node, value in sorted(values.items()):
        groups[value].append(node)
    return groups


def check_size(instance: str, status: Status) -> Check:
    name, count = f"set size of {instance}", eligible_count(status)
    besides = f" besides {more} read replica(s)" if (more := len(status["nodes"]) - count) else ""
    if count > 2:
        return Check(name, "ok", f"{count} nodes{besides}")
    effect = ("no primary", "no failover", "after one fails, writes depend on etcd")[count]
    finding = f"{count} node{'s' * (count != 1)}{besides}: {effect}"
    option = f"--cluster {status['cluster']} --replica-set {status['set']}"
    return Check(name, "warn", finding, "run three nodes, each on its own host", serve_option=option)


def check_hosts(instance: str, status: Status, peers: Sequence[Peer]) -> Check:
    name, hosts = f"set hosts of {instance}", _grouped({peer.name: peer.host for peer in peers if peer.host})
    shared = [nodes for nodes in hosts.values() if len(nodes) > 1]
    if not shared:
        return Check(name, "ok", f"{len(hosts)} node(s) found, each on its own host")
    finding = "; ".join(f"nodes {', '.join(nodes)} run on one host" for nodes in shared)
    if any({status["primary"], status["standby"]} <= set(nodes) for nodes in shared):
        finding += ": primary and standby would fail together"
    advice = "move them to different hosts, or give each host a zone: the standby is chosen from another one"
    return Check(name, "warn", finding, advice, serve_option="--zone HOST")
