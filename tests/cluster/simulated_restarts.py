"""Which copy survives when a whole set stops or crashes, and its nodes start at different times.

Every node has `--aof always`. The oracle checks each node that could take a write, before that write.
"""

from dataclasses import replace
from types import SimpleNamespace

from shmcache.cluster.copies import resume
from shmcache.server.supervisor.startup_data import set_restore
from tests.cluster.simulation import SAVE_MS, Violation, World
from tests.simulation.data import numbers_at, run

OFF_MS = 10**9
SOON_MS = (100, 3_000)
LATE_MS = 75_000
"""Longer than the heartbeat timeout."""


class StoppedSet(World):
    def __init__(self, nodes, seed):
        super().__init__(nodes, seed, faults=())
        self.is_punctual, self.save_ms = True, dict.fromkeys(self.nodes, SAVE_MS["always"])
        self.required, self.undone = {}, range(0)
        """The writes that a primary must have, and those that it must not have."""
        self.run_until_healthy(20_000)
        self.run(500)

    def check_newest(self, state):
        """Stamps prove nothing here."""

    def write(self):
        for node in self.writers():
            if any(number in self.undone for number in numbers_at(node).values()):
                raise Violation(f"{node.id} undoes the restore")
            if not self.data.has(node, self.required):
                raise Violation(f"{node.id} leads with older data")
        super().write()

    def shuffled(self, but=""):
        names = [name for name in self.nodes if name != but]
        return self.random.sample(names, len(names))

    def stop(self, name, *, is_graceful):
        self.story.append(f"{name} {'stops' if is_graceful else 'crashes'}")
        node = self.nodes[name]
        self.restart(node, OFF_MS, loses="nothing", is_graceful=is_graceful)
        while node.runs:
            self.step()
        self.run(100)
        self.registered[name] = replace(self.registered[name], is_stopped=is_graceful)

    def stop_all(self):
        for name in self.shuffled():
            self.stop(name, is_graceful=self.random.random() < 0.4)
            self.run(self.random.choice(SOON_MS))

    def boot(self, name, files=None):
        """From its own files, unless others are given. Its clock may be an hour slow."""
        former = self.nodes[name]
        files = files or (former.disk if former.is_syncing else former.dump())
        self.kill(former, 0)
        node = self.nodes[name]
        node.disk, node.skew_ms = files, self.random.choice((0, 0, -3_600_000))
        node.load(*files)
        place = self.random.choice((former.memory.node.place, node.id))
        node.memory.node = replace(node.memory.node, place=place)
        self.story.append(f"{name} boots{' with a slow clock' if node.skew_ms else ''}")
        return node

    def start(self, name):
        if self.random.random() < 0.5:
            self.boot(name)
        else:
            self.story.append(f"{name} starts warm")
            node = self.nodes[name]
            node.paused_until, node.lease = 0, (0, 0)
            resume(node.memory, self.state)

    def start_all(self, gaps_ms=SOON_MS):
        for name in self.shuffled():
            if not self.nodes[name].runs:
                self.start(name)
                self.run(self.random.choice(gaps_ms))

    def require_last_writes(self):
        """A standby may take over with only the acknowledged ones."""
        self.required = dict(self.acked) if self.state.has_standby else numbers_at(self.primary)

    def restore(self, name, backup):
        self.story.append(f"{name} is restored")
        node = self.boot(name, backup)
        for owner in node.owners:
            owner.raise_stamp(node.unix_ms << 16)
        config = SimpleNamespace(persistence=SimpleNamespace(until=0, data_dir=name))
        registry = SimpleNamespace(nodes=self.registered, state_of=lambda _: self.state)
        assert set_restore.check_restore(config, node.memory.node, registry, lambda *_: False)
        self.change_state(set_restore.restored_state(node.memory.node, registry, node.unix_ms, 0))


def starts_unevenly(world):
    world.stop_all()
    world.require_last_writes()
    world.start_all((*SOON_MS, LATE_MS) if world.state.awaited else SOON_MS)


def runs_outside(world):
    """A key changes while one node runs without `--cluster`."""
    world.stop_all()
    world.require_last_writes()
    node = world.boot(world.shuffled()[0])
    run(node, "a", [("SET", "outside", 1)])
    node.memory.ran_outside = True
    world.start_all()


def is_passed_over(world):
    """A stale node replaces a crashed primary and takes writes. It crashes before any node has copied it."""
    last = world.primary.name
    for name in (order := [*world.shuffled(but=last), last]):
        world.stop(name, is_graceful=False)
        world.run(3_000)
    world.boot(order[0])
    world.pause_ms(2 * LATE_MS)
    world.run(1_000)
    world.stop(order[0], is_graceful=False)
    world.require_last_writes()
    world.start_all()


def is_awaited(world):
    """In a durable set, a stale node starts long before the crashed primary, which had no standby left."""
    for node in world.nodes.values():
        node.memory.node = replace(node.memory.node, is_durable=True)
        world.registered[node.name] = replace(world.registered[node.name], is_durable=True)
    last = world.primary.name
    for name in (order := [*world.shuffled(but=last), last]):
        world.stop(name, is_graceful=False)
        world.run(3_000)
    world.require_last_writes()
    stale = world.boot(order[0])
    stale.memory.node = replace(stale.memory.node, is_durable=True)
    world.run(LATE_MS)
    world.start_all()


def is_restored(world):
    """The restored node may crash, and return before or after the others."""
    name = world.shuffled()[0]
    backup, numbers = world.nodes[name].dump(), numbers_at(world.nodes[name])
    first = len(world.data.versions)
    world.run(1_000)
    world.stop_all()
    world.required, world.undone, world.acked = numbers, range(first, len(world.data.versions)), {}
    world.restore(name, backup)
    world.run(world.random.choice(SOON_MS))
    if world.random.random() < 0.5:
        world.stop(name, is_graceful=False)
    world.start_all((*SOON_MS, *SOON_MS, LATE_MS))


STORIES = (starts_unevenly, runs_outside, is_passed_over, is_awaited, is_restored)


def survive_restart(story, seed):
    """Raises Violation."""
    world = StoppedSet(2 + seed % 2, seed)
    try:
        story(world)
        world.run_until_healthy(2 * LATE_MS)
        world.converge()
    except Violation as error:
        raise Violation(f"{error}: {', '.join(world.story)}") from error
    return world
