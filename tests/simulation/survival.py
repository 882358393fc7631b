"""Random histories of a deployment, judged by `promises.py`.

`python -m tests.simulation.survival FIRST COUNT [WORLD] [STEP ...]` prints each finding with its story.
"""

import sys
import time
import traceback
from collections import defaultdict

from tests.cluster import simulated_syncs
from tests.simulation import archives, network, peers
from tests.simulation.deployment import HOUR_MS, Deployment

STEPS = tuple(
    "failover failover failover promote switchover switchover switchover overrule replicate repoint undo "
    "detach reboot reboot reboot blackout outage restart cold reconfigure lose_disk restore drill stranger "
    "retire join save isolate recover freeze relay keeper".split()
)
STORAGES = "aof", "aof", "snapshots", "memory"


class Operator:
    """Each step gets a random running node, and may prefer another."""

    def __init__(self, world, storages):
        self.world, self.choice = world, world.random.choice
        self.storages = self.choice((storages, [self.choice(storages)]))
        self.skews_ms = self.choice(((0,), (0,), (0, -5_000, 5_000)))
        self.has_one_name, self.promotion = self.choice((False, True)), None

    def nodes(self, role=None):
        oracle = self.world.oracle
        return [node.name for node in oracle.production() if role in (None, oracle.of(node).role[0])]

    def prefer(self, role):
        return self.choice(self.nodes(role) or self.nodes())

    def upstream_of(self, name):
        return self.world.oracle.of(self.world.nodes[name]).role[1].removeprefix("tcp://")[:1]

    def head_of(self, name):
        for _ in self.nodes():
            name = upstream if (upstream := self.upstream_of(name)) in self.nodes() else name
        return name

    def linger(self):
        self.world.run(self.choice((0, 40, 300, 300, 500, 1_200)))

    def join(self, upstream):
        for name in [name for name in "abcd" if name not in self.world.names.values()][:1]:
            options = {"workers": self.choice((1, 1, 2)), "skew_ms": self.choice(self.skews_ms)}
            options |= {} if self.has_one_name else {"instance": name}
            self.world.add(name, upstream, self.choice(self.storages), **options)

    # --- role changes --------------------------------------------------------------------------------
    def failover(self, _):
        name = self.prefer("replica")
        if (head := self.head_of(name)) != name:
            self.choice((self.world.isolate, self.world.power_off))(head)
        self._promote(name, head)
        if self.choice((False, True)):
            self.linger()
            self.repoint(name)

    def failover_once(self, name):
        if not self.promotion:
            self.failover(name)
            self.linger()

    def promote(self, _):
        self._promote(name := self.prefer("replica"), self.head_of(name))

    def _promote(self, name, head):
        self.promotion = name, head
        self.world.promote(name)

    def repoint(self, name):
        primary = self.promotion[0] if self.promotion else self.head_of(name)
        for other in self.nodes("replica"):
            if primary not in (other, self.upstream_of(other)):
                self.world.replicate(other, primary)

    def undo(self, name):
        """The failover was a false alarm."""
        self.failover_once(name)
        if self.promotion[0] in self.nodes():
            self.world.succeeds(self.world.replicate(*self.promotion))

    def switchover(self, _):
        pairs = [(self.upstream_of(name), name) for name in self.nodes("replica")]
        if pairs := [pair for pair in pairs if pair[0] in self.nodes("primary")]:
            self.world.switchover(*(pair := self.choice(pairs)))
            return pair

    def overrule(self, name):
        if pair := self.switchover(name):
            self.world.run(self.choice((20, 40, 60, 80)))
            self.choice((self.world.isolate, self.freeze))(pair[1])
            self.linger()
            self.world.promote(self.choice((pair[0], name)))

    def replicate(self, name):
        self.world.replicate(name, self.choice([one for one in self.nodes() if one != name] or [name]))

    def detach(self, _):
        self.world.detach(self.prefer("replica"))

    # --- starts and stops ----------------------------------------------------------------------------
    def reboot(self, name):
        self.world.reboot(self.choice((name, self.prefer("primary"))))

    def blackout(self, _):
        for name in (names := self.nodes()):
            self.world.power_off(name)
        for name in self.world.random.sample(names, len(names)):
            self.world.start(name)
            self.world.run(self.choice((0, 300)))

    def outage(self, name):
        if self.choice((False, True)):
            self.world.stop(name)
        self.world.power_off(name)

    def restart(self, name, **options):
        self.choice((self.world.stop, self.world.kill))(name)
        self.world.start(name, **options)

    def cold(self, name):
        self.restart(name, cold=True)

    def reconfigure(self, name):
        self.choice((self.world.stop, self.world.power_off))(name)
        self.world.start(name, replica_of=self.choice(["", *self.nodes()]))

    def lose_disk(self, name):
        self.world.power_off(name)
        self.world.lose_disk(name)
        self.world.start(name)

    def restore(self, name):
        if self.world.nodes[name := self.choice((name, self.prefer("primary")))].keeper:
            self.world.save(name)
            self.world.run(400)
            self.world.stop(name)
            self.world.restore(name)
            self.world.start(name)

    def drill(self, name):
        world, name = self.world, self.choice((name, self.prefer("primary")))
        if world.nodes[name].keeper and "x" not in world.nodes:
            world.copy(name, "x", restores=self.choice((False, True)))
            if self.choice((False, True)):
                world.add("y", "x", "memory", family="drill")
                world.run(400)
                world.promote("y")

    def stranger(self, name):
        world = self.world
        self.failover_once(name)
        known = [*self.nodes(), *world.down]
        if name := self.retire(self.promotion[1] if self.promotion[1] in known else self.choice(known)):
            namesake = "default" if self.has_one_name else name
            instance, age_ms = self.choice(((namesake, HOUR_MS), ("other", HOUR_MS), ("other", 0)))
            world.give_address_to_stranger(name, instance, self.choice(STORAGES), age_ms=age_ms)

    def retire(self, name):
        if len(self.nodes()) + len(self.world.down) > 1:
            self.world.retire(name)
            return name

    def save(self, name):
        if self.world.nodes[name].keeper:
            self.world.save(name)

    # --- accidents -----------------------------------------------------------------------------------
    def isolate(self, name):
        self.world.isolate(name)

    def recover(self, _):
        self.world.heal()
        for name in [*self.world.down]:
            self.world.start(name)

    def freeze(self, name):
        self.world.freeze(name, self.choice((300, 1_500)))

    def relay(self, name):
        self.world.doom_relay(name, self.world.random.randint(1, 6))

    def keeper(self, name):
        if self.world.nodes[name].keeper:
            self.world.stall_keeper(name, self.choice((0, 500)))

    # --- a history -----------------------------------------------------------------------------------
    def act(self, steps):
        world = self.world
        self.join("")
        world.wait(world.writers)
        world.write("a", 2)
        for _ in range(self.choice((1, 2, 2, 2, 3))):
            self.join(self.choice(("a", self.nodes()[-1])))
            world.run(200)
        world.write_chance, world.is_punctual = 0.06, False
        world.run(200)
        for step in world.random.choices(steps, k=world.random.randint(3, 6)):
            if not self.nodes():
                self.recover("")
            getattr(self, step)(self.choice(self.nodes()))
            self.linger()

    def repair(self):
        """Point all nodes that differ from one primary at it. A refusal is no finding."""
        world, nodes = self.world, self.world.nodes
        if primaries := self.nodes("primary"):
            keys = nodes[primary := self.choice(primaries)].keys()
            calls = {one: world.replicate(one, primary) for one in self.nodes() if nodes[one].keys() != keys}
            if repointed := [nodes[name] for name, replies in calls.items() if world.succeeds(replies)]:
                world.judge(repointed)


def history(seed, steps=STEPS, storages=STORAGES):
    """Returns the world, whose oracle has the findings."""
    world = Deployment(seed)
    operator = Operator(world, storages)
    try:
        operator.act(steps)
        world.settle()
        operator.repair()
    except Exception as error:
        world.oracle.find(f"crash: {type(error).__name__}", traceback.format_exc())
    return world


WORLDS = {"peers": peers.act, "archives": archives.act, "syncs": simulated_syncs.act}
"""The other kinds of deployment. Each has its own steps and promises."""


def other_history(kind, seed, steps=()):
    world, act = WORLDS[kind](seed, steps)
    try:
        act()
    except Exception as error:
        world.oracle.find(f"crash: {type(error).__name__}", traceback.format_exc())
    return world


def report(world):
    findings = [f"{kind} ({case})" for kind, case in world.oracle.findings.items()]
    return "\n".join([*findings, *(f"    {line}" for line in world.story)])


def main(first, count, *steps):
    seeds, began = defaultdict(list), time.process_time()
    for seed in range(int(first), int(first) + int(count)):
        with network.current:
            is_other = steps and steps[0] in WORLDS
            world = other_history(steps[0], seed, steps[1:]) if is_other else history(seed, steps or STEPS)
        for kind in world.oracle.findings:
            seeds[kind].append(seed)
        if world.oracle.findings:
            print(f"seed {seed}\n{report(world)}\n", flush=True)
    for kind, found in sorted(seeds.items()):
        print(f"{len(found):5} {kind}; seeds {found[:8]}")
    print(f"{count} histories, {(time.process_time() - began) / int(count):.2f} CPU seconds each")
    return bool(seeds)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
