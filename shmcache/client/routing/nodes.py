"""What a client knows of a replica set's nodes, and which of them it uses. No I/O, no clock.

All threads of a client share this state without a lock. A lost update costs one more probe; routers refuse
requests of another epoch, so no outdated choice can cause a wrong write (docs/internals/cluster.md).
"""

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from ...errors import ConfigError, NotAuthorized, ProtocolError, ReleaseMismatch, ShmcacheError
from ...limits import (
    CLIENT_ANSWER_AGE_MS_MAX,
    CLIENT_DETOUR_TIMEOUTS,
    CLIENT_HOLD_MS,
    CLIENT_LOST_TIMEOUTS,
    CLIENT_NODES_MAX,
    CLIENT_PRIMARY_WAIT_MS,
    CLIENT_REPLICA_REST_S,
)
from ...protocol.connections.curve import is_loopback
from ...protocol.wire.topology import check_topology
from .url import router_address

_PREFERENCE: Final = ("primary", "standby", "replica")
"""The roles whose data a client may read."""
_LASTING: Final = NotAuthorized, ConfigError, ReleaseMismatch
_KEY_CHARACTERS: Final = 40
_AGE_S_MAX: Final = CLIENT_ANSWER_AGE_MS_MAX / 1000


def members_of(nodes: Mapping[str, Any], name: str) -> dict[str, bytes | None]:
    """The routers of one set with their public keys, from the `nodes` of a `topology` reply."""
    return {
        address: node["key"].encode() if len(node["key"]) == _KEY_CHARACTERS else None
        for node in nodes.values()
        if node["set"] == name and (address := router_address(node["router"]))
    }


@dataclass(frozen=True, slots=True)
class Answer:
    """A cluster node's `topology` reply."""

    at: float
    topology: dict[str, Any]
    cluster_id: str
    epoch: int
    failover_ms: int
    role: str
    takes_writes: bool
    """It has the primary lease, and its router sends writes to its own workers."""
    hub: tuple[str, ...]
    members: dict[str, bytes | None]
    """The routers of its set, with their public keys."""

    @classmethod
    def read(cls, topology: dict[str, Any], now: float) -> Self:
        """Raises ProtocolError."""
        try:
            cluster = topology["cluster"]
            name, state = next(iter(cluster["sets"].items()))
            members = members_of(cluster["nodes"], name)
            takes_writes = cluster["has_lease"] and "write_slots" not in topology
            identity = f"{cluster['id']}/{name}"
            hub = tuple(map(str, cluster["hub"]))
            epoch, failover_ms = int(state["epoch"]), int(cluster["failover_ms"])
            return cls(
                now, topology, identity, epoch, failover_ms, cluster["role"], takes_writes, hub, members
            )
        except AttributeError, KeyError, StopIteration, TypeError, ValueError:
            raise ProtocolError("malformed topology reply") from None


@dataclass(slots=True, eq=False)
class Node:
    """One address. A node that is reached under two addresses counts twice."""

    address: str
    server_key: bytes | None = None
    is_seed: bool = False
    """The application gave this address."""
    name: str = ""
    answer: Answer | None = None
    error: ShmcacheError | None = None
    """Why its latest reply was unusable."""
    asked_at: float = -math.inf
    silent_since: float = math.inf
    """When the first of the unanswered probes was sent."""
    avoided_until: float = -math.inf
    """It was in a sync, so any other node is preferred."""

    def asked(self, now: float) -> None:
        # A silence counts only while the client listens.
        is_continued = now - self.asked_at <= _AGE_S_MAX
        self.silent_since = min(self.silent_since, now) if is_continued else now
        self.asked_at = now

    def heard(self) -> None:
        self.silent_since = math.inf

    def is_silent(self, now: float, for_ms: float) -> bool:
        return now - self.silent_since >= for_ms / 1000 and now - self.asked_at <= _AGE_S_MAX


Choice = tuple[Node, Answer]


class Nodes:
    def __init__(
        self,
        seeds: Mapping[str, bytes | None],
        use: Callable[[Choice | None], None],
        *,
        is_direct: bool = False,
        only_loopback: bool = False,
    ) -> None:
        """`seeds`: addresses with their server keys. `use` is given each choice, or None to hold requests.

        `is_direct`: use no other addresses. `only_loopback`: other hosts would need encryption.
        """
        self.seeds = [Node(address, key, is_seed=True) for address, key in seeds.items()]
        self.known = {node.address: node for node in self.seeds}
        self.current: Choice | None = None
        self.is_held = False
        """Whether requests wait because the current node is silent."""
        self.confirmations = 0
        """How often a choice was made or repeated."""
        self.moves = 0
        """How often requests got a new destination, or their old one back."""
        self.searcher: tuple[object, float] = (None, 0.0)
        """The search that sends probes for all calls, and until when."""
        self._use, self._is_direct, self._only_loopback = use, is_direct, only_loopback
        self._newest: tuple[int, float] = (-1, 0.0)
        """The highest recent epoch, and when it was first seen."""

    @property
    def has_primary(self) -> bool:
        """Whether the current node took writes when it last answered."""
        answer = self.current and self.current[0].answer
        return bool(answer and answer.takes_writes and not self.is_held)

    @property
    def is_dissolved(self) -> bool:
        """Whether the only given address has been restarted without `--cluster`, and no primary is left."""
        return len(self.seeds) == 1 and isinstance(self.seeds[0].error, ConfigError) and not self.has_primary

    def note(self, node: Node, reply: Any, now: float) -> None:
        """Take a node's `topology` reply, or the error that came instead."""
        node.heard()
        try:
            if isinstance(reply, ShmcacheError):
                raise reply
            if not isinstance(reply, dict) or not isinstance(reply.get("clock_us"), int):
                raise ProtocolError("malformed topology reply")
            check_topology(reply, node.address)
            answer = self._checked(node, reply, now)
        except ShmcacheError as error:
            node.answer, node.error = None, error
            return
        node.name, node.answer, node.error = str(reply["cluster"].get("node")), answer, None
        if not self._is_direct and (self.current is None or answer.cluster_id == self.current[1].cluster_id):
            self._learn(answer)
        self.decide(now, node)

    def _checked(self, node: Node, reply: Any, now: float) -> Answer:
        if "cluster" not in reply:
            raise ConfigError(
                f"{node.address} is not a cluster node; several addresses need `serve --cluster`"
            )
        answer = Answer.read(reply, now)
        # An advertised address may lead elsewhere from here, for example behind a tunnel.
        trusted = [seed.answer for seed in self.seeds] + [self.current and self.current[1]]
        if not node.is_seed and answer.cluster_id not in {one.cluster_id for one in trusted if one}:
            raise ProtocolError(f"{node.address} belongs to another cluster")
        return answer

    def _learn(self, answer: Answer) -> None:
        known = self.known
        if answer.takes_writes:
            # Only the primary is sure to know which nodes were removed.
            known = {
                address: node for address, node in known.items() if node.is_seed or node.answer is answer
            }
        self._meet(answer.members, known)

    def _meet(self, members: Mapping[str, bytes | None], kept: Mapping[str, Node]) -> None:
        """Know these members from now on, besides the nodes that are `kept`."""
        known, shared_key = dict(kept), self.seeds[0].server_key
        for address, key in list(members.items())[:CLIENT_NODES_MAX]:
            node = self.known.get(address) or Node(address, shared_key)
            if not node.is_seed and self._only_loopback and not is_loopback(address):
                continue
            if shared_key is not None and key is not None:
                node.server_key = key
            if len(known) < len(self.seeds) + CLIENT_NODES_MAX:
                known[address] = node
        if self.current is not None:
            known.setdefault(self.current[0].address, self.current[0])
        self.known = known

    def decide(self, now: float, answered: Node | None = None) -> None:
        """Move to a better node, confirm the current one if it has just `answered`, or hold requests."""
        choice, current = self._choose(now), self.current
        if choice is None:
            if (
                current
                and not self.is_held
                and not _recent([current[0]], now)
                and self._is_failing(current[0], now)
            ):
                self.is_held = True
                self._use(None)
            return
        is_same = current is not None and (current[0], current[1].epoch) == (choice[0], choice[1].epoch)
        if is_same and choice[0] is not answered:
            return
        self._use(choice)
        self.moves += self.is_held or not is_same
        self.current, self.is_held = choice, False
        self.confirmations += 1

    def avoid(self, node: Node, now: float) -> bool:
        """After LOADING. Returns whether the client may use another node."""
        node.avoided_until = now + CLIENT_REPLICA_REST_S
        return not self._is_direct

    def has_lost(self, node: Node, now: float) -> bool:
        """Whether to expect no more replies from a node that was used before a failover."""
        return self._is_gone(node, now, CLIENT_LOST_TIMEOUTS)

    def _is_gone(self, node: Node, now: float, timeouts: float) -> bool:
        return self.current is not None and node.is_silent(now, timeouts * self.current[1].failover_ms)

    def _is_failing(self, node: Node, now: float) -> bool:
        return node.error is not None or node.is_silent(now, CLIENT_HOLD_MS)

    def _choose(self, now: float) -> Choice | None:
        found = self._of_one_cluster(_recent(self.known.values(), now), now)
        if not found:
            return None
        if self._is_direct:
            return found[0]
        epoch = max(answer.epoch for _, answer in found)
        if epoch != self._newest[0]:
            self._newest = epoch, now
        found = [one for one in found if one[1].epoch == epoch and one[1].role in _PREFERENCE]
        found = [one for one in found if one[1].takes_writes or one[0].avoided_until <= now] or found
        node = self.current and self.current[0]
        best = min(
            found,
            key=lambda one: (not one[1].takes_writes, one[0] is not node, _PREFERENCE.index(one[1].role)),
            default=None,
        )
        if best is None or best[1].takes_writes:
            return best
        if self.current is not None and self.current[1].epoch == epoch:
            # A failover is likelier than a broken path to the primary, and a forwarded write could be lost.
            may_leave = self.current[0].error or self._is_gone(self.current[0], now, CLIENT_DETOUR_TIMEOUTS)
            return best if best[0] is node or may_leave or now < self.current[0].avoided_until else None
        return best if now - self._newest[1] >= CLIENT_PRIMARY_WAIT_MS / 1000 else None

    def _of_one_cluster(self, found: list[Choice], now: float) -> list[Choice]:
        """The current cluster, unless it is gone: then the addresses belong to its replacement."""
        if self.current is not None:
            node, identity = self.current[0], self.current[1].cluster_id
            same = [one for one in found if one[1].cluster_id == identity]
            is_replaced = node.error or (node.answer and node.answer.cluster_id != identity)
            if same or not (is_replaced or self._is_gone(node, now, CLIENT_DETOUR_TIMEOUTS)):
                return same
        first = next((answer.cluster_id for node, answer in found if node.is_seed), None)
        return [one for one in found if one[1].cluster_id == first]

    def departure(self) -> ShmcacheError | None:
        """The error for all requests, once the set has left its cluster and no longer answers."""
        return None

    def refusal(self, *, of_all: bool) -> ShmcacheError | None:
        """An error that waiting will not end: of all the given addresses, or of any."""
        errors = [seed.error for seed in self.seeds if isinstance(seed.error, _LASTING)]
        if not errors or (of_all and len(errors) < len(self.known)):
            return None
        return errors[0]


def _recent(nodes: Iterable[Node], now: float) -> list[Choice]:
    return [
        (node, answer)
        for node in nodes
        if (answer := node.answer)
        and now - answer.at <= _AGE_S_MAX
        and not node.is_silent(now, CLIENT_HOLD_MS)
    ]


class OneNode(Nodes):
    """Stays at one node of a known set."""

    def __init__(self, node: Node, identity: str, use: Callable[[Choice | None], None]) -> None:
        super().__init__({node.address: node.server_key}, use, is_direct=True)
        self._identity = identity

    def _checked(self, node: Node, reply: Any, now: float) -> Answer:
        if (answer := Answer.read(reply, now)).cluster_id != self._identity:
            raise ProtocolError(f"{node.address} belongs to another cluster or set")
        return answer
