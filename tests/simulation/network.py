"""The clock, the event queue and the network of a simulation. Times are milliseconds.

One simulation exists at a time. It replaces the process' sources of chance, and /dev/shm with memfds.
"""

import contextlib
import heapq
import itertools
import os
import random
import secrets
from collections import Counter

from shmcache import _engine
from shmcache.protocol.shm import regions
from shmcache.replication import copying
from shmcache.server.worker import replication as worker
from tests.engine.regions import memfd_create
from tests.support.patches import except_in_background

STEP = 20
current = contextlib.ExitStack()


class Violation(AssertionError):
    pass


class Network:
    def __init__(self, seed):
        current.close()
        self.random, self.t, self.nodes, self.objects = random.Random(seed), 0, {}, {}
        self.cuts, self.heal_at, self.events, self.numbers = set(), 0, [], itertools.count(1)
        self.is_punctual = False
        """No message is late or lost, so that pauses can be compared with the documented times."""
        self.story, self.logged, self.trace = [], Counter(), 0
        """The faults, the relays' log events, and a checksum of their messages."""
        self.patch(secrets, randbits=self.random.getrandbits)
        # A small shard then takes many slices and steps, like a large one.
        self.patch(copying, SLICE_BYTES_MAX=2_000)
        self.patch(worker, MARK_SLICE_US=0)
        self.replace_system()
        current.callback(_engine.seed_entropy, None)
        current.callback(lambda: [node.destroy() for node in self.nodes.values()])

    def patch(self, owner, **values):
        for name, value in values.items():
            current.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, except_in_background(value, getattr(owner, name)))

    def replace_system(self):
        self.patch(regions, open_region=self.open_region, create_region=self.create_region)

    def open_region(self, name, **_):
        if name not in self.objects:
            raise FileNotFoundError(name)
        return os.open(f"/proc/self/fd/{self.objects[name]}", os.O_RDWR)

    def create_region(self, name, **_):
        if name not in self.objects:
            self.objects[name] = memfd_create("shmcache-simulated")
        return self.open_region(name)

    def later(self, delay, action, *arguments):
        heapq.heappush(self.events, (self.t + delay, next(self.numbers), action, arguments))

    def run_events(self):
        if self.t >= self.heal_at:
            self.cuts = set()
        for _ in range(100_000):
            if not self.events or self.events[0][0] > self.t:
                return
            _, _, action, arguments = heapq.heappop(self.events)
            action(*arguments)
        raise Violation(f"{self.t} ms: a busy loop")

    def run(self, ms):
        for _ in range(ms // STEP):
            self.step()

    def reaches(self, one, other):
        return (one, other) not in self.cuts

    def is_late(self, chance):
        return self.random.random() < chance and not self.is_punctual

    def cut(self, side, other, ms, *, both_ways=True):
        self.cuts = {(x, y) for x in side for y in other if x != y}
        self.cuts |= {(y, x) for x, y in self.cuts if both_ways}
        self.heal_at = self.t + ms

    def pause(self, node, ms):
        node.paused_until = self.t + ms

    def any_node(self):
        return self.random.choice(list(self.nodes.values()))

    # --- faults of any instance ------------------------------------------------------------------------
    def fault_pause(self):
        self.pause(self.any_node(), self.random.choice((300, 1_000, 5_000)))

    def fault_relay(self):
        """It is killed between two effects, often soon after its next change of role or completeness."""
        node = self.any_node()
        node.effects_left, node.awaits_change = self.random.randint(1, 12), self.random.random() < 0.6

    def fault_worker(self):
        node = self.any_node()
        node.restart_worker(self.random.randrange(len(node.owners)))

    def fault_slow_workers(self):
        self.any_node().slow_until = self.t + self.random.choice((500, 4_000))

    def fault_overrun(self):
        """A node misses more than the logs hold."""
        self.cut(self.nodes, [self.any_node().name], 400, both_ways=False)
        for node in self.writers():
            for delay in range(0, 400, STEP):
                self.later(delay, self.flood, node)

    def flood(self, node):
        if node in self.writers():
            self.data.flood(node)


class Connection:
    """As ZeroMQ over TCP: each direction keeps its order, and the server's end goes to its current relay."""

    def __init__(self, world, client, address, take):
        self.world, self.client, self.take = world, client, take
        self.server, self.is_open = address.removeprefix("tcp://").partition(":")[0], True
        self.route, self.busy_until = [b"%d" % next(world.numbers)], {}

    def send(self, sender, receiver, action, *arguments, keeps_order=True):
        world = self.world
        if world.is_late(0.005) or not world.reaches(sender, receiver):
            return
        delay = 500 if world.is_late(0.005) else STEP * (world.random.random() < 0.3)
        if keeps_order:
            delay = max(delay, self.busy_until.get(sender, 0) - world.t)
            self.busy_until[sender] = world.t + delay
        world.later(delay, action, *arguments)

    def to_server(self, handler, *arguments):
        if (server := self.world.nodes.get(self.server)) is not None:
            self.send(self.client.name, self.server, server.post, handler, server, self, *arguments)

    def to_client(self, message, **options):
        self.send(self.server, self.client.name, self.client.post, self.arrive, message, **options)

    def arrive(self, message):
        if self.is_open and self.world.t >= self.client.deaf_until:
            self.take(message)
