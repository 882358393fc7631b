"""What a node knows as a Sentinel, and the events that tell of a change in it. No I/O or clock."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from ....protocol.wire.membership import NodeRecord, name_of
from .standing import Address, Standing, address_of, parse_address, redis_id

QUORUM: Final = 1
"""The standby decides alone."""
SWITCH_MASTER: Final = b"+switch-master"
CHANNELS: Final = [SWITCH_MASTER, b"+sdown", b"-sdown", b"+odown", b"-odown", b"+slave", b"+sentinel"]
"""The port drops what clients publish on these (`pubsub.rs`)."""


class PortKind(NamedTuple):
    """A client is sent to the other nodes' ports of the kind that it has used."""

    has_tls: bool
    is_sentinel: bool

    def data_address(self, node: NodeRecord | None) -> Address | None:
        return address_of(node, self.has_tls)

    def sentinel_address(self, node: NodeRecord) -> Address | None:
        if not self.is_sentinel:
            return self.data_address(node)
        return parse_address(node.sentinel_tls if self.has_tls else node.sentinel)


def others(standing: Standing, than: str) -> list[NodeRecord]:
    """The nodes of the set that have a Redis port, except read replicas and the one with this id's name."""
    nodes = sorted(standing.memory.eligible(), key=lambda node: node.name)
    return [node for node in nodes if node.name != name_of(than) and address_of(node)]


def is_down(standing: Standing, node: NodeRecord) -> bool:
    """As far as this node knows without asking."""
    is_primary = node.name == name_of(standing.memory.state.primary)
    return node.is_stopped or (is_primary and standing.silent_us >= standing.timing.silence)


def replica_name(address: Address) -> str:
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@dataclass(frozen=True, slots=True)
class View:
    set: str
    master: NodeRecord
    replicas: list[NodeRecord]
    sentinels: dict[str, NodeRecord]
    """The other nodes, by their ids as Sentinels."""
    down: frozenset[str]
    """Names of the master and the replicas."""

    @classmethod
    def of(cls, standing: Standing, lagging: Collection[str], is_master_down: bool) -> Self | None:
        """None without a master that has a Redis port. `lagging`: names of replicas that do not keep up."""
        master = standing.master
        if master is None or address_of(master) is None:
            return None
        replicas = others(standing, master.id)
        down = {node.name for node in replicas if is_down(standing, node) or node.name in lagging}
        if is_master_down:
            down.add(master.name)
        sentinels = {redis_id(standing, node): node for node in others(standing, standing.memory.node.id)}
        return cls(standing.memory.set, master, replicas, sentinels, frozenset(down))


def _words(address: Address | None) -> str:
    return "{} {}".format(*address or ("?", 0))


def _master_down(master: str) -> list[tuple[bytes, str]]:
    return [(b"+sdown", f"master {master}"), (b"+odown", f"master {master} #quorum {QUORUM}/{QUORUM}")]


def events(before: View, after: View, kind: PortKind) -> Iterator[tuple[bytes, str]]:
    """Channels and messages, in the order and the formats of Redis Sentinel."""
    former, current = (_words(kind.data_address(view.master)) for view in (before, after))
    master, was_down = f"{after.set} {current}", before.master.name in before.down
    known = {kind.data_address(node): node.name in before.down for node in before.replicas}
    if former != current:
        if before.master.name in after.down and not was_down:
            yield from _master_down(f"{before.set} {former}")
        yield SWITCH_MASTER, f"{after.set} {former} {current}"
        # Redis Sentinel then forgets all states, and announces each replica again.
        known, was_down = {}, False
    if after.master.name in after.down and not was_down:
        yield from _master_down(master)
    elif after.master.name not in after.down and was_down:
        yield from ((channel, f"master {master}") for channel in (b"-sdown", b"-odown"))
    for node in after.replicas:
        address = kind.data_address(node) or ("?", 0)
        replica = f"slave {replica_name(address)} {_words(address)} @ {master}"
        if address not in known:
            yield b"+slave", replica
        if (node.name in after.down) != known.get(address, False):
            yield b"+sdown" if node.name in after.down else b"-sdown", replica
    listed = {kind.sentinel_address(node) for node in before.sentinels.values()}
    for own_id, node in after.sentinels.items():
        if (at := kind.sentinel_address(node)) and at not in listed:
            yield b"+sentinel", f"sentinel {own_id} {_words(at)} @ {master}"
