"""Which copy survives when a set loses its primary while the other nodes are in a sync. Promises:

sync    The next primary has all that any of those nodes has on its disk.
saved   A node that goes back to its files has first saved what its memory had.
empty   A set that has come back empty says so.
"""

from tests.cluster.simulated_restarts import LATE_MS, OFF_MS
from tests.cluster.simulation import World
from tests.simulation.data import TAGS, numbers_at
from tests.simulation.network import Violation
from tests.simulation.promises import Oracle


def interrupt(world):
    choice, oracle, primary = world.random.choice, world.oracle, world.primary
    others = [node for node in world.nodes.values() if node is not primary]
    stamps = {}
    for node in others:
        world.story.append(f"{node.name} reboots, with {world.save_ms[node.name]} ms between saves")
        if world.save_ms[node.name]:
            node.save()
            stamps[node.disk[1]] = numbers_at(node)
        world.reboot(node, 1_000)
        world.nodes[node.name].slow_until = world.t + 60_000
    world.write_chance = choice((0, 0.2))
    others = [world.nodes[node.name] for node in others]
    until = world.t + 10_000
    while not all(node.is_syncing for node in others) and world.t < until:
        world.step()
    world.run(choice((0, 40, 200)))
    world.story.append(f"{world.t} ms: the primary's host is lost")
    world.kill(primary, choice((OFF_MS, 1_000)))
    world.pause_ms(3 * LATE_MS)
    elected = world.primary
    if not world.writers():
        return oracle.find("sync: no primary is elected", str(world.state))
    if stamps and not world.data.has(elected, stamps[max(stamps)]):
        oracle.find("sync: an election deletes the only complete state", elected.id)
    if elected.has_reloaded and not elected.saved_memory:
        oracle.find("saved: the memory is replaced first", elected.id)
    is_empty = numbers_at(elected) == dict.fromkeys(TAGS, 0)
    if is_empty and not stamps and not world.state.began_empty:
        oracle.find("empty: the set's state does not show it", str(world.state))


class SyncingSet(World):
    def check_newest(self, state):
        """`interrupt` judges the election."""

    def write(self):
        """No write precedes the verdict."""
        if self.wrote_epoch in (0, self.state.epoch) or not self.story:
            super().write()


def act(seed, _steps):
    world = SyncingSet(2 + seed % 2, seed, faults=())
    world.oracle = Oracle(world)

    def run():
        world.run_until_healthy(20_000)
        world.run(2_000)
        try:
            interrupt(world)
            world.data.check(world.primary)
        except Violation as error:
            world.oracle.find("sync: wrong data", str(error))

    return world, run
