"""What etcd and the agents say about a cluster."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Self

from shmcache.cluster.registry import Registry
from shmcache.errors import (
    CacheTimeout,
    ConfigError,
    NotAuthorized,
    ProtocolError,
    ShmcacheError,
    Unavailable,
)
from shmcache.limits import CLUSTER_NODES_MAX
from shmcache.protocol.progress import Progress
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.membership import NO_STANDBY, NodeRecord, RelayReport, Report, SetState, name_of
from shmcache.protocol.wire.moves import Move, MoveReport, Moves
from shmcache.protocol.wire.slot_owners import SlotOwners

from .access import Access


@dataclass(frozen=True, slots=True)
class Answer:
    """An agent's answer to `state`."""

    memory: Memory
    report: Report = field(default_factory=Report)
    relay: RelayReport | None = None
    lease_left_ms: int = 0
    reaches_etcd: bool = False
    hears_primary: bool = False
    is_handing_over: bool = False
    is_leaving: bool = False
    has_left: bool = False
    has_staying_replica: bool = False
    is_resp_public: bool = False
    is_mapped_here: bool = False
    """The node is on this host and behind NAT, so its public ports may be reachable only from outside."""
    move: MoveReport | None = None

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> Self:
        """Raises ProtocolError."""
        flags = (
            "reaches_etcd",
            "hears_primary",
            "is_handing_over",
            "is_leaving",
            "has_left",
            "has_staying_replica",
            "is_resp_public",
            "is_mapped_here",
        )
        try:
            return cls(
                Memory.from_json(found["memory"]),
                Report.from_json(found["report"]),
                found["relay"] and RelayReport.from_json(found["relay"]),
                int(found["lease_left_ms"]),
                move=MoveReport.from_json(found["move"]) if found["move"] else None,
                **{name: bool(found[name]) for name in flags},
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise ProtocolError(f"the answer is not an agent's: {error!r}") from None

    @property
    def node(self) -> NodeRecord:
        return self.memory.node

    def incoming(self, operation: str) -> Progress | None:
        """Of the `full sync` or `slot move` that the node receives."""
        found = self.relay.progress if self.relay else ()
        # The relay samples its progress, so that outlasts the sync by a moment.
        is_over = operation == "full sync" and not (self.relay and self.relay.is_syncing)
        return Progress(*found[:4]) if found[:1] == (operation,) and not is_over else None

    def progress_of(self, move: Move) -> MoveReport | None:
        """The relay's report, if it is about this move's current attempt."""
        orders = self.memory.move_orders
        is_current = (
            self.move and move.attempt and (orders.attempt, orders.serial) == (move.attempt, self.move.serial)
        )
        return self.move if is_current else None


@dataclass(slots=True)
class Survey:
    cluster: str
    cluster_id: str = ""
    """As the node of this host knows it; without one, as etcd has it."""
    registry: Registry | None = None
    """Read after the agents have answered. So no state is newer than etcd's, unless etcd has lost it."""
    etcd_error: str = ""
    local: Memory | None = None
    records: dict[str, NodeRecord] = field(default_factory=dict)
    """By id: every node that etcd or an agent names."""
    answers: dict[str, Answer] = field(default_factory=dict)
    """By id."""
    errors: dict[str, str] = field(default_factory=dict)
    """By id: why a node gave no answer."""
    unasked: set[str] = field(default_factory=set)
    """The ids of the nodes whose silence may be due to this command's keys."""
    owners: SlotOwners = field(default_factory=SlotOwners)
    """The newest that etcd or a node has under `cluster_id`."""

    def silent_with_other_key(self, key: str) -> str:
        """The names of the nodes that accept connections without answering, and have another CURVE key."""
        return ", ".join(sorted(name_of(one) for one in self.unasked if self.records[one].key != key))

    @property
    def is_foreign(self) -> bool:
        """Whether etcd holds another cluster of this name."""
        return self.registry is not None and not self._is_same_cluster(self.registry)

    def is_member(self, answer: Answer) -> bool:
        return self._is_same_cluster(answer.memory)

    def _is_same_cluster(self, other: Registry | Memory) -> bool:
        is_older = other.cluster_id and other.owners.version < self.owners.version
        has_same_slots = other.owners.ranges in ({}, self.owners.ranges)
        return other.cluster_id in ("", self.cluster_id) and bool(is_older or has_same_slots)

    @property
    def has_etcd_lost_slots(self) -> bool:
        return self.registry is not None and self.registry.owners.version < self.owners.version

    def moves(self) -> Moves:
        """Without etcd, the newest that a node has read."""
        if self.registry is not None and not self.is_foreign:
            return self.registry.moves
        return max((one.moves for one in self.memories()), key=lambda moves: moves.version, default=Moves())

    def is_outside(self, set_name: str) -> bool:
        """Whether the set has not been added to the cluster, or has been removed."""
        return bool(self.owners.ranges) and set_name not in self.owners.ranges

    def running(self, set_name: str) -> list[Answer]:
        """Without superseded nodes, which take no part."""
        answers = (one for one in self.answers.values() if one.memory.set == set_name)
        return [one for one in answers if self.is_member(one) and not one.memory.is_superseded]

    def memories(self) -> list[Memory]:
        """A stopped node of this host counts, too."""
        found = [one.memory for one in self.answers.values() if self.is_member(one)]
        return found + ([self.local] if self.local and self.local.node.id not in self.answers else [])

    def stored(self, set_name: str) -> SetState:
        return SetState() if self.registry is None or self.is_foreign else self.registry.state_of(set_name)

    def states(self, set_name: str) -> list[SetState]:
        """If no node of the set tells its own, what the running nodes of other sets have read in etcd."""
        known = [one.state for one in self.memories() if one.set == set_name]
        if not known:
            others = (one.memory.other_sets for one in self.answers.values() if self.is_member(one))
            known = [states[set_name] for states in others if set_name in states]
        return [self.stored(set_name), *known]

    def state(self, set_name: str) -> SetState:
        """The newest."""
        return max(self.states(set_name), key=lambda state: (state.epoch, state.version))

    def awaited(self, set_name: str) -> str:
        """The node that no timeout replaces, and that has not returned; else empty."""
        state = self.state(set_name)
        name = state.awaited or (state.restored if len(state.fork_nodes) == 1 else "")
        nodes = [node for node in self.records.values() if node.set == set_name]
        if state.standby == NO_STANDBY and state.awaits_primary(nodes):
            name = name_of(state.primary)
        return "" if any(one.node.name == name for one in self.running(set_name)) else name

    def has_etcd_lost(self, set_name: str) -> bool:
        """Whether a node knows a state that etcd's does not succeed."""
        if self.is_outside(set_name) and not self.running(set_name):
            return False
        stored = self.stored(set_name)
        others = (state for state in self.states(set_name) if state.text != stored.text)
        is_lost = any(state.version >= stored.version or state.epoch > stored.epoch for state in others)
        return self.registry is not None and (self.is_foreign or is_lost)

    def nodes(self) -> dict[str, NodeRecord]:
        """By name, each with its latest id."""
        registry = None if self.is_foreign else self.registry
        known = list(registry.nodes.values()) if registry else []
        sets = {*self.owners.sets, *(memory.set for memory in self.memories())}
        if registry is None or any(map(self.has_etcd_lost, sets)):
            known += [node for memory in self.memories() for node in memory.nodes.values()]
        known.sort(key=lambda node: node.incarnation)
        known += [one.node for name in sets for one in self.running(name)]
        return dict(sorted({node.name: node for node in known}.items()))

    def sets(self) -> list[str]:
        """Also those that have not started."""
        return sorted({*self.owners.sets, *(node.set for node in self.nodes().values())})

    def choose_set(self, name: str | None) -> str:
        """Raises ConfigError."""
        sets = self.sets()
        if name in sets or (name is None and len(sets) == 1):
            return name or sets[0]
        problem = f"has no set {name!r}" if name else "needs the name of a set"
        raise ConfigError(f"cluster {self.cluster} {problem}; its sets: {', '.join(sets)}")

    def choose_node(self, name: str, set_name: str = "") -> NodeRecord:
        """Raises ConfigError."""
        nodes = {key: node for key, node in self.nodes().items() if set_name in ("", node.set)}
        if name not in nodes:
            whose = f"set {set_name}" if set_name else f"cluster {self.cluster}"
            raise ConfigError(f"{whose} has no node {name!r}; its nodes: {', '.join(nodes)}")
        return nodes[name]

    def reached_registry(self) -> Registry:
        if self.registry is None:
            raise Unavailable(self.etcd_error)
        return self.registry

    def current_registry(self, *sets: str) -> Registry:
        """Raises Unavailable, or ConfigError if etcd has lost data of these sets, by default of any."""
        registry = self.reached_registry()
        if any(map(self.has_etcd_lost, sets or self.sets())) or (self.has_etcd_lost_slots and not sets):
            raise ConfigError("etcd has lost this cluster's latest state: run `shmcache cluster recover`")
        return registry


def check_eligible(node: NodeRecord) -> None:
    """Raises ConfigError if the node cannot be made the primary."""
    if node.is_read_replica:
        raise ConfigError(
            f"node {node.name} is a read replica, which never takes over: "
            "restart it without --read-replica first"
        )


def ask(access: Access, node: NodeRecord, call: str = "state") -> Answer:
    """Raises ShmcacheError, also if another node has taken over the address."""
    answer = Answer.from_json(access.call(node, call))
    if (answer.memory.cluster, answer.node.name) != (access.cluster, node.name):
        other = f"node {answer.node.name} of cluster {answer.memory.cluster}"
        raise Unavailable(f"{node.agent} now belongs to {other}")
    return answer


def take_survey(access: Access) -> Survey:
    """Raises ShmcacheError if neither etcd nor a node of this host knows the cluster."""
    survey = Survey(access.cluster, local=access.local_memory())
    _read_etcd(access, survey)
    known = [survey.local.node, *survey.local.nodes.values()] if survey.local else []
    known += survey.registry.nodes.values() if survey.registry else ()
    if not known:
        hint = "check --cluster and --etcd, or run the command on a node"
        raise Unavailable(survey.etcd_error or f"etcd has no cluster {access.cluster!r}: {hint}")
    while new := {node.id: node for node in known if node.id not in survey.records}:
        if len(survey.records) + len(new) > 2 * CLUSTER_NODES_MAX:
            raise ConfigError(f"etcd and the agents name more than {2 * CLUSTER_NODES_MAX} nodes")
        _ask_all(access, survey, new)
        known = [node for answer in survey.answers.values() for node in answer.memory.nodes.values()]
    if survey.registry is not None:
        _read_etcd(access, survey)
    sources = [survey.local, survey.registry, *(answer.memory for answer in survey.answers.values())]
    # A node that has not registered has no cluster id, and its slots may not be the cluster's.
    ranked = sorted(filter(None, sources), key=lambda source: not source.cluster_id)
    survey.cluster_id = ranked[0].cluster_id
    first = next((source.owners for source in ranked if source.owners.ranges), survey.owners)
    same = (source.owners for source in ranked if source.cluster_id == survey.cluster_id)
    survey.owners = max((first, *same), key=lambda owners: owners.version)
    return survey


def _read_etcd(access: Access, survey: Survey) -> None:
    try:
        survey.registry = access.read()
    except ShmcacheError as error:
        if survey.local is None and not survey.answers:
            raise
        survey.registry, survey.etcd_error = None, str(error)


def _ask_all(access: Access, survey: Survey, nodes: dict[str, NodeRecord]) -> None:
    survey.records |= nodes
    with ThreadPoolExecutor(len(nodes)) as pool:
        futures = {node_id: pool.submit(ask, access, node) for node_id, node in nodes.items()}
    for node_id, future in futures.items():
        try:
            answer = future.result()
        except ShmcacheError as error:
            survey.errors[node_id] = str(error)
            # An agent that refuses a key says nothing.
            is_silent = isinstance(error, CacheTimeout) and nodes[node_id].key
            if is_silent or isinstance(error, ConfigError | NotAuthorized):
                survey.unasked.add(node_id)
            continue
        survey.answers[answer.node.id] = answer
        survey.records[answer.node.id] = answer.node
        if answer.node.id != node_id:
            survey.errors[node_id] = "it has restarted without its memory"
