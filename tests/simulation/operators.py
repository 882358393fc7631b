"""Instances outside of a cluster, whose roles an operator changes at any moment, also unwisely.

Replicas that have caught up must hold a state that a primary had, and a switchover must lose no write.
"""

from shmcache.protocol.shm.replication import Completeness
from tests.simulation.data import Data, numbers_at
from tests.simulation.instance import Instance
from tests.simulation.network import STEP, Network, Violation

FAULTS = tuple(
    "pause relay relay worker slow_workers overrun cut host "
    "promote replicate replicate switchover interrupt".split()
)


class World(Network):
    def __init__(self, seed, faults=FAULTS):
        super().__init__(seed)
        self.data, self.faults, self.writes, self.leaders = Data(self), faults, True, set()
        for name in "abc":
            self.start(name, 1, "" if name == "a" else self.any_node().address)

    def start(self, name, life, upstream):
        node = self.nodes[name] = Instance(self, name, life, self.t, upstream)
        node.skew_ms = self.random.choice((0, 0, -5_000, 5_000))
        for owner in node.owners:
            owner.configure(replica=bool(upstream))

    def writers(self):
        return [node for node in self.nodes.values() if node.is_writable]

    def step(self):
        self.t += STEP
        if self.faults and self.random.random() < STEP / 500:
            self.story.append(fault := self.random.choice(self.faults))
            getattr(self, f"fault_{fault}")()
        for node in self.nodes.values():
            node.run_relay()
        self.run_events()
        self.data.check_arrivals()
        writers = self.writers()
        for node in writers:
            if node not in self.leaders and node.region.completeness() is Completeness.COMPLETE:
                self.data.check(node)
                self.data.renew_ttls(node)
            elif node not in self.leaders:
                self.data.adopt(node)
            if self.writes and self.random.random() < 0.3:
                self.data.write(node)
        self.leaders = set(writers)
        if self.t % 200 == 0 and all(
            node.region.completeness() is not Completeness.MIXED for node in self.nodes.values()
        ):
            self.data.check_if_caught_up(self.any_node())

    def call(self, node, name, **arguments):
        """Repeats it until it succeeds."""
        for _ in range(20):
            results, until = node.call(name, **arguments), self.t + 5_000
            while not results and self.t < until:
                self.step()
            if results and not isinstance(results[0], Exception):
                return results[0]
            self.run(500)
        raise Violation(f"{self.t} ms: {name} fails at {node.name}: {results}")

    def fault_cut(self):
        self.cut([self.any_node().name], self.nodes, self.random.choice((300, 4_000)))

    def fault_host(self):
        """A replica loses its memory."""
        if upstream := (node := self.any_node()).region.identity().upstream:
            node.destroy()
            self.start(node.name, node.life + 1, upstream)

    def fault_promote(self):
        self.any_node().call("promote", needs_complete=True)

    def fault_replicate(self):
        self.any_node().call("replicate", primary=self.any_node().address)

    def fault_switchover(self):
        for node in self.writers()[:1]:
            node.call("switchover", to=self.any_node().address)

    def fault_interrupt(self):
        """A promotion with --accept-loss, as soon as a node is in a sync."""
        self.fault_overrun()
        for delay in range(400, 1_000, 3 * STEP):
            self.later(
                delay, lambda: [node.call("promote") for node in self.nodes.values() if node.is_syncing]
            )

    def repair(self):
        """As an operator would: the newest epoch leads, and the others follow it."""
        self.faults, self.heal_at = (), 0
        for node in self.nodes.values():
            node.paused_until = node.effects_left = 0
        self.is_punctual = True
        self.run(2_500)
        primary = max(
            self.nodes.values(), key=lambda node: (node.stored.epoch, node.stored.role == "primary")
        )
        self.call(primary, "promote")
        for node in self.nodes.values():
            if node is not primary:
                self.call(node, "replicate", primary=primary.address)
        self.converge(primary)
        return primary

    def converge(self, primary):
        self.writes = False
        self.data.converge(lambda: primary)
        self.writes = True


def history(seed, ms=6_000, faults=FAULTS):
    """Random faults, a repair, and a switchover under writes. Raises Violation."""
    world = World(seed, faults)
    if seed % 8 == 7:
        # The replicas copy an empty primary, and one misses its first writes.
        world.writes, world.leaders = False, {world.nodes["a"]}
        world.later(400, world.fault_overrun)
        world.later(400, setattr, world, "writes", True)
    try:
        world.run(ms)
        primary = world.repair()
        successor = world.random.choice([node for node in world.nodes.values() if node is not primary])
        results = primary.call("switchover", to=successor.address)
        while primary.is_writable and not results:
            world.step()
        written = numbers_at(primary)
        world.run(1_500)
        if world.writers() != [successor] or not world.data.has(successor, written):
            raise Violation(f"{world.t} ms: the switchover to {successor.name} has failed: {results}")
        world.converge(successor)
    except Violation as error:
        raise Violation(f"{error}; faults: {' '.join(world.story)}") from error
    return world
