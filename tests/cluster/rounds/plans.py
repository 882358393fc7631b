"""The generator: a seed gives a cluster's layout and its rounds. No I/O or clock."""

import random
from dataclasses import dataclass

ROUNDS_PER_SEED = 5
POLICIES = ("noeviction", "allkeys-density", "allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-ttl")
PERSISTENCE = {"none": 2, "snapshots": 3, "everysec": 2, "always": 2, "archive": 2}
"""Like the other tables of this file, it maps each choice to its weight."""
SET_SIZES = {(3,): 5, (2,): 1, (2, 2): 4, (2, 1): 1, (1, 2): 1, (1, 1): 2}

NODE_CONDITIONS = {
    "away": 3,
    "full disk": 4,
    "full /dev/shm": 2,
    "drops incoming packets": 3,
    "drops outgoing packets": 1,
    "isolated": 1,
    "cannot send to a peer": 1,
    "cut off from etcd": 1,
    "client port blocked": 1,
    "relay ports blocked": 1,
    "agent port blocked": 1,
}
ETCD_REFUSALS = {"etcd is full": 3, "etcd denies writes": 1}
ETCD_CONDITIONS = ETCD_REFUSALS | {"etcd's replies are lost": 2, "etcd is down": 1}
DNS_CONDITIONS = {"DNS times out for nodes": 4, "DNS times out for all": 2}
EARLY_CONDITIONS = ("away", "full disk", "full /dev/shm")
"""They begin before the round's phase. The others would keep most phases from beginning."""

PROCESSES = ("worker", "relay", "agent", "router", "gateway", "keeper")
MISHAPS = {
    "planned failover": 6,
    "host pauses": 6,
    "clock jumps": 1,
    **{f"{process} is killed": 1 for process in PROCESSES},
    **{f"{process} pauses": 1 for process in PROCESSES[:3]},
}
ROLES = ("primary", "standby", "replica")


@dataclass(frozen=True)
class NodePlan:
    name: str
    set: str
    workers: int
    persistence: str

    @property
    def has_aof(self):
        return self.persistence in ("everysec", "always", "archive")


@dataclass(frozen=True)
class Layout:
    nodes: tuple[NodePlan, ...]
    ack: str
    policy: str
    has_names: bool
    """The nodes advertise DNS names."""

    @property
    def sets(self):
        return sorted({node.set for node in self.nodes})

    def members(self, name):
        return [node for node in self.nodes if node.set == name]

    def __str__(self):
        nodes = ", ".join(f"{node.name} ({node.workers}, {node.persistence})" for node in self.nodes)
        return f"{nodes}; --ack {self.ack}, {self.policy}" + ", DNS names" * self.has_names


@dataclass(frozen=True)
class Fault:
    """`role` is the victim's at the round's start. A set that lacks the role offers its last node."""

    kind: str
    set: str = ""
    role: str = ""

    def __str__(self):
        return f"{self.set} {self.role}: {self.kind}" if self.set else self.kind


@dataclass(frozen=True)
class Restart:
    set: str
    who: str
    """A role, "set" or "all"."""
    is_graceful: bool
    loses: str
    """One of "nothing", "memory", "memory and disk" and "all but the archives", which includes etcd."""
    has_smaller_limit: bool = False
    stays_down: bool = False
    """Until the round's conditions end."""

    def __str__(self):
        who = "all nodes" if self.who == "all" else f"{self.set} {self.who}"
        text = f"{who}: {'stopped' if self.is_graceful else 'killed'}, loses {self.loses}"
        return text + ", smaller limit" * self.has_smaller_limit + ", stays down" * self.stays_down


@dataclass(frozen=True)
class Round:
    seed: int
    """For its data, and the lengths of its pauses."""
    is_skewed: bool
    """The new keys go to one shard of each set."""
    fills_cache: bool
    saves: bool
    """Nodes with an AOF also take a snapshot before the faults."""
    conditions: tuple[Fault, ...]
    """They last until the oracles have judged the cluster under them."""
    phase: Fault | None
    """What goes on when the faults strike: "in a full sync", "receives slots" or "has received slots"."""
    mishap: Fault | None
    restart: Restart | None

    @property
    def target(self):
        """The set to which slots move."""
        return self.phase.set if self.phase and "slots" in self.phase.kind else None

    def has(self, *kinds):
        return any(condition.kind in kinds for condition in self.conditions)

    def __str__(self):
        early = [one for one in self.conditions if one.kind in EARLY_CONDITIONS]
        late = [one for one in self.conditions if one not in early]
        data = ["uneven load" * self.is_skewed, "full cache" * self.fills_cache]
        return "; ".join(
            map(str, filter(None, [*data, *early, self.phase, *late, self.mishap, self.restart]))
        )


def plan(seed):
    """The layout and its rounds."""
    pick = random.Random(seed)
    layout = _layout(pick)
    return layout, [_round(pick, layout) for _ in range(ROUNDS_PER_SEED)]


def chosen(seed, words=()):
    """The numbers of the seed's rounds whose description, with the layout's, has all these words."""
    layout, rounds = plan(seed)
    return [number for number, one in enumerate(rounds) if all(word in f"{layout} {one}" for word in words)]


def _draw(pick, weights):
    return pick.choices(list(weights), list(weights.values()))[0]


def _layout(pick):
    sizes = _draw(pick, SET_SIZES)
    modes = {_draw(pick, PERSISTENCE): 1} if pick.random() < 0.8 else PERSISTENCE
    nodes = tuple(
        NodePlan(f"s{number}{letter}", f"s{number}", _draw(pick, {1: 3, 2: 6, 3: 1}), _draw(pick, modes))
        for number, size in enumerate(sizes)
        for letter in "abc"[:size]
    )
    ack = _draw(pick, {"0": 1, "standby": 1, "1": 3 * (min(sizes) > 1)})
    return Layout(nodes, ack, pick.choice(POLICIES), pick.random() < 0.4)


def _round(pick, layout):
    """Most faults of a round strike one set, because they matter in combination."""
    focus = pick.choice(layout.sets)

    def any_set():
        return focus if pick.random() < 0.85 else pick.choice(layout.sets)

    is_sharded, has_replica = len(layout.sets) > 1, len(layout.members(focus)) > 1
    phases = {"": 5, "in a full sync": 3 * has_replica}
    phase = _draw(pick, phases | {"receives slots": 3 * is_sharded, "has received slots": 8 * is_sharded})
    count = _draw(pick, {0: 14 if phase else 5, 1: 10, 2: 3})
    drawn = [_condition(pick, layout, any_set(), moves="slots" in phase) for _ in range(count)]
    conditions = tuple({_resource(one): one for one in drawn}.values())
    kinds = {one.kind for one in conditions}
    fills_cache, mishap, restart = pick.random() < 0.3, None, None
    if pick.random() < (0.8 if kinds & ETCD_CONDITIONS.keys() else 0.25):
        mishap = Fault(_draw(pick, MISHAPS), any_set(), _draw(pick, dict(zip(ROLES, (3, 3, 1), strict=True))))
    if pick.random() < (0.3 if mishap else 0.9 if phase else 0.5) or not (conditions or phase or mishap):
        restart = _restart(pick, any_set(), fills_cache, has_no_dns=bool(kinds & DNS_CONDITIONS.keys()))
        is_calm = not (conditions or mishap) and phase in ("", "has received slots")
        if is_calm and all(node.persistence == "archive" for node in layout.nodes) and pick.random() < 0.6:
            restart = Restart(focus, "all", False, "all but the archives")
    role = pick.choice(ROLES[1:]) if phase == "in a full sync" else "primary"
    return Round(
        seed=pick.getrandbits(32),
        is_skewed=pick.random() < 0.4,
        fills_cache=fills_cache,
        saves=pick.random() < 0.3,
        conditions=conditions,
        phase=Fault(phase, focus, role) if phase else None,
        mishap=mishap,
        restart=restart,
    )


def _resource(condition):
    """A round has one condition of etcd at most, and one of DNS."""
    return "etcd" if condition.kind in ETCD_CONDITIONS else "DNS" if not condition.set else condition.kind


def _condition(pick, layout, name, *, moves):
    weights = NODE_CONDITIONS | ETCD_CONDITIONS | (DNS_CONDITIONS if layout.has_names else {})
    members = layout.members(name)
    if moves:
        weights |= {"away": 20}
    if len(members) == 1:
        weights |= {"away": 0, "cannot send to a peer": 0}
    if all(node.persistence == "none" for node in members):
        weights |= {"full disk": 0}
    kind = _draw(pick, weights)
    if kind not in NODE_CONDITIONS:
        return Fault(kind)
    primary = 0 if kind == "away" else 3 if kind in EARLY_CONDITIONS else 8
    return Fault(kind, name, _draw(pick, {"primary": primary, "standby": 3, "replica": 1}))


def _restart(pick, name, fills_cache, *, has_no_dns):
    """A node cannot start without DNS."""
    who = _draw(pick, {"primary": 6, "standby": 1, "replica": 1, "set": 4, "all": 4})
    return Restart(
        set=name,
        who=who,
        is_graceful=pick.random() < 0.5,
        loses=_draw(pick, {"nothing": 2, "memory": 6, "memory and disk": 1}),
        has_smaller_limit=pick.random() < (0.5 if fills_cache else 0.05),
        stays_down=has_no_dns or (who in ROLES and pick.random() < 0.3),
    )
