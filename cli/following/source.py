"""The primaries that an import follows, and where each of them is after a failover."""

import contextlib
import re
import zlib
from collections import Counter
from typing import Any, Final, NamedTuple, Protocol

from shmcache.errors import ShmcacheError
from shmcache.limits import FOLLOW_PROBE_TIMEOUT_S
from shmcache.protocol.info import parse_info

from ..moving.loading import ImportFailed
from ..moving.redis_node import Address, Node
from ..moving.redis_sentinel import Sentinels, refuse_sentinel

PLAIN_IMPORT: Final = "stop the writers and use the plain import, without --follow and --cutover"
RESHARDING: Final = "slots of the source are migrating: import again when the resharding has ended"
_HISTORY: Final = re.compile(rb"^master_replid:(\w+)", re.MULTILINE)


class Status(NamedTuple):
    """A node's INFO at one moment."""

    history: str
    """The replication id. Offsets are comparable only within one."""
    offset: int
    info: dict[str, Any]

    @classmethod
    def parse(cls, text: bytes) -> "Status":
        info, history = parse_info(text), _HISTORY.search(text)
        if history is None:
            raise ImportFailed(f"the source's INFO has no replication id: {PLAIN_IMPORT}")
        return cls(history[1].decode(), int(info["master_repl_offset"]), info)

    @classmethod
    def of(cls, node: Node) -> "Status":
        return cls.parse(node.call("INFO"))

    @property
    def is_primary(self) -> bool:
        return bool(self.info["role"] == "master")

    @property
    def replicas(self) -> list[tuple[str, int]]:
        """Those that accept connections, which an import does not."""
        rows = (row for name, row in self.info.items() if re.fullmatch(r"slave\d+", name))
        return [(str(row["ip"]), row["port"]) for row in rows if row.get("port")]


def key_counts(info: dict[str, Any]) -> Counter[int]:
    """By database, from the INFO of Redis or shmcache. Expired keys count until they are deleted."""
    rows = ((name[2:], row) for name, row in info.items() if name.startswith("db"))
    return Counter({int(number): row["keys"] for number, row in rows if number.isdecimal()})


class Locator(Protocol):
    primary: Address

    def locate(self) -> Address:
        """Update and return `primary`. It stays if no node answers. Raises ImportFailed."""

    def close(self) -> None: ...


class _Fixed:
    def __init__(self, address: Address) -> None:
        self.primary = address

    def locate(self) -> Address:
        return self.primary

    def close(self) -> None:
        pass


Ranges = tuple[tuple[int, int], ...]


class _Slots(NamedTuple):
    """A reply to CLUSTER SLOTS: for the slots of each shard its nodes, the primary first."""

    shards: dict[Ranges, list[Address]]

    @classmethod
    def of(cls, node: Node, seed: Address, seed_id: bytes) -> "_Slots":
        ranges: dict[bytes, list[tuple[int, int]]] = {}
        nodes: dict[bytes, list[Address]] = {}
        for first, last, *members in sorted(node.call("CLUSTER", "SLOTS"), key=lambda row: row[0]):
            ranges.setdefault(members[0][2], []).append((first, last))
            nodes[members[0][2]] = [
                # The given address may be a tunnel.
                seed if node_id == seed_id else node.address.sibling((host or b"").decode(), port)
                for host, port, node_id, *_ in members
            ]
        return cls({tuple(ranges[primary]): nodes[primary] for primary in nodes})


class _ClusterShard:
    def __init__(self, seed: Address, seed_id: bytes, slots: _Slots, ranges: Ranges) -> None:
        self._seed, self._seed_id, self._slots, self._ranges = seed, seed_id, slots, ranges
        self._nodes: dict[str, Node] = {}
        self.primary = slots.shards[ranges][0]

    def locate(self) -> Address:
        # The primary is asked last, because a replaced one may not know of its successor.
        own = self._slots.shards[self._ranges]
        others = [nodes[0] for nodes in self._slots.shards.values() if nodes is not own]
        for address in (*others, *reversed(own)):
            if address.shown not in self._nodes:
                self._nodes[address.shown] = Node(address, FOLLOW_PROBE_TIMEOUT_S)
            try:
                slots = _Slots.of(self._nodes[address.shown], self._seed, self._seed_id)
            except ShmcacheError:
                continue
            if slots.shards.keys() == self._slots.shards.keys():
                self._slots, self.primary = slots, slots.shards[self._ranges][0]
                break
            if _count(slots) >= _count(self._slots):
                raise ImportFailed(RESHARDING)
        return self.primary

    def close(self) -> None:
        for node in self._nodes.values():
            node.close()


def _count(slots: _Slots) -> int:
    """A node that has just started or was reset knows fewer slots."""
    return sum(last - first + 1 for ranges in slots.shards for first, last in ranges)


class Source:
    """Raises ConfigError, NotAuthorized, Unavailable, ImportFailed."""

    def __init__(self, address: Address, sentinel: str) -> None:
        """`sentinel`: the primary's name, if `address` is a Sentinel's."""
        self.is_cluster = False
        self.primaries: dict[str, Locator]
        """By a name that a failover does not change."""
        if sentinel:
            self.primaries = {"": Sentinels(address, sentinel)}
            return
        with contextlib.closing(Node(address)) as node:
            info = parse_info(node.call("INFO"))
            refuse_sentinel(address, info)
            self.is_cluster = bool(info.get("cluster_enabled"))
            if not self.is_cluster:
                self.primaries = {"": _Fixed(address)}
                return
            own_id = node.call("CLUSTER", "MYID")
            slots = _Slots.of(node, address, own_id)
        if not slots.shards:
            raise ImportFailed(f"{address.shown}: no slot of the cluster has an owner")
        self.primaries = {
            f"{zlib.crc32(repr(ranges).encode()):08x}@{ranges[0][0]}": _ClusterShard(
                address, own_id, slots, ranges
            )
            for ranges in slots.shards
        }

    def close(self) -> None:
        for locator in self.primaries.values():
            locator.close()
