"""Which writes survive among active-active peers, with full caches, TTLs, reboots and partitions.

All clocks agree, and no two writes of a key share a step, so the last write of each key is known. Promises:

deleted    No peer serves a key that was deleted, or a value that was replaced.
missing    Every peer has the last write, unless it has expired or the caches are full.
partial    A large collection is complete or absent.
hot        One peer's evictions do not remove the keys that another one reads.
           If the evicting peer invalidates those keys, the other one no longer serves them.
returning  A peer that reaches another one takes no write before it has that one's data.
restore    The restored peer keeps its keys. The others get them, or a conflict shows.
node       Two peers with one number replicate, or a conflict shows.

A write is excused if its peer has lost it before all peers had it. A key changes only when its previous
version is `KNOWN_AFTER_MS` old, and at all peers.
"""

from dataclasses import dataclass

from shmcache.limits import COPY_SILENCE_MS_MAX
from shmcache.replication import copying
from tests.simulation.data import shard_of
from tests.simulation.deployment import Deployment, address, told
from tests.simulation.network import STEP
from tests.simulation.promises import Oracle

STEPS = tuple(
    "write write write renew renew flood hot count count outage outage outage isolate isolate recover "
    "overrun save relay stop absence".split()
)
ENDINGS = *["none"] * 8, "restore", "twins"
KNOWN_AFTER_MS = 2_400
TTL_MS = 4_000
TOMBSTONE_LIFE_MS = 120_000
FIELDS = 6
FILLER = bytes(6_000)


@dataclass
class Write:
    peer: str
    value: bytes | None
    expiry_ms: int = 0
    is_shared: bool = False
    may_be_lost: bool = False


class Findings(Oracle):
    def watch(self, node):
        """Peers have no roles to judge."""


class Peers(Deployment):
    def __init__(self, seed):
        super().__init__(seed)
        self.oracle = Findings(self)
        self.patch(copying, SLICE_BYTES_MAX=64_000)
        self.writes, self.is_full, self.fillers = {}, False, 0

    def step(self):
        self.t += STEP
        for node in self.nodes.values():
            node.run_relay()
        self.run_events()
        for node in self.nodes.values():
            node.run_keeper()
            self.enter(node.host)
            for shard, position in enumerate(node.positions()):
                node.workers[shard].look()
                node.owner(shard).tick(1_000)
                node.is_rung |= node.owners[shard].log_position != position

    def serves(self, name):
        node = self.nodes.get(name)
        return node and node.is_ready and not any(one.refuse(0, {}) for one in node.workers)

    def command(self, name, *words):
        node = self.nodes[name]
        self.enter(node.host)
        node.is_rung = True
        return node.owner(shard_of(node, words[1])).command(*words)

    def read(self, name, key):
        if key.startswith("s"):
            return self.command(name, "GET", key)
        values = self.command(name, "HVALS", key)
        if 0 < len(values) < FIELDS:
            self.oracle.find("partial: a large collection lacks fields", f"{key} at {name}")
        return max(values, default=None)

    @told
    def change(self, name, key, kind):
        """Keys that begin with `s` are strings, and the others large hashes."""
        value, expiry_ms = b"%08d" % self.t, self.nodes[name].unix_ms + TTL_MS if kind == "ttl" else 0
        if kind == "renew":
            value = self.read(name, key)
            if not self.command(name, "PERSIST", key):
                return
        elif kind == "delete":
            value = None
            self.command(name, "DEL", key)
        elif key.startswith("s"):
            self.command(name, "SET", key, value)
        else:
            self.command(name, "DEL", key)
            self.command(name, "HSET", key, *[one for field in range(FIELDS) for one in (field, value)])
        if expiry_ms:
            self.command(name, "PEXPIREAT", key, expiry_ms)
        self.writes.setdefault(key, []).append(Write(name, value, expiry_ms))
        self.step()

    @told
    def fill(self, name, count, each_step=4):
        for number in range(count):
            self.fillers += 1
            self.command(name, "SET", f"filler{self.fillers}", FILLER)
            if number % each_step == 0:
                self.step()

    def lose(self, name):
        for writes in self.writes.values():
            for write in writes:
                write.may_be_lost |= not write.is_shared and write.peer == name

    def converge(self):
        """Returns whether all peers follow each other."""
        self.heal()
        for name in [*self.down]:
            self.start(name)

        def follow():
            statuses = [node.status() for node in self.nodes.values()]
            return all(one and all(link["caught_up"] for link in one["links"]) for one in statuses)

        has_converged = self.wait(follow, 30_000)
        self.run(KNOWN_AFTER_MS)
        has_converged &= self.wait(follow, 30_000)
        for writes in self.writes.values():
            for write in writes:
                write.is_shared = True
        return has_converged

    def check(self):
        for key, writes in self.writes.items():
            last = max((at for at, write in enumerate(writes) if not write.may_be_lost), default=-1)
            now_ms = self.any_node().unix_ms
            allowed = {
                value
                for write in writes[max(last, 0) :]
                for value in ([write.value] if not write.expiry_ms or write.expiry_ms > now_ms else [None])
            } | ({None} if self.is_full or last < 0 else set())
            for name in self.nodes:
                if (value := self.read(name, key)) not in allowed:
                    kind = "deleted: a removed version is served" if value else "missing: a key is lost"
                    self.oracle.find(kind, f"{key} is {value} at {name}, after {writes}")

    def shows_conflict(self):
        return any(node.status()["conflicts"] for node in self.nodes.values())


class Operator:
    def __init__(self, world):
        self.world, self.choice = world, world.random.choice
        self.names = self.choice(("ab", "abc", "abc"))
        self.keys = [f"{kind}{number}" for kind in "ssh" for number in range(4)]
        self.touched = set()
        """The keys that have changed since the peers last met. Another change would be concurrent."""

    def begin(self, *, has_twins):
        world, is_full = self.world, self.choice((False, True))
        options = {"memory": "4MB", "hash_compact_entries": 2, "instance": "peer"}
        options |= {"tombstone_life": TOMBSTONE_LIFE_MS}
        options |= {} if is_full else self.choice(({}, {"policy": "noeviction"}))
        were_plain = not has_twins and self.choice((False, False, True))
        for number, name in enumerate(self.names):
            storage = "aof" if name == "a" else self.choice(("aof", "aof", "snapshots", "memory"))
            peers = [address(other) for other in self.names if other != name]
            as_peer = {"node": 1 if has_twins else 1 + number, "peers": peers}
            world.add(name, "", storage, **options | ({} if were_plain else as_peer))
            if were_plain:
                world.wait(lambda name=name: world.serves(name))
                for key in sorted({*self.keys})[number :: len(self.names)]:
                    world.change(name, key, "set")
                world.stop(name)
                world.down[name].arguments |= as_peer
        world.random.shuffle(waiting := [*world.down])
        for name in waiting:
            world.start(name)
            world.run(self.choice((0, 0, 4_000)))
        world.wait(lambda: all(map(world.serves, self.names)))
        if is_full and not has_twins:
            world.is_full = True
            world.fill("a", 700)
        for key in sorted({*self.keys} - {*world.writes}):
            world.change("a", key, "set")

    def serving(self):
        """A peer that is catching up waits out the silence of one that has died during the sync."""
        self.world.wait(lambda: any(map(self.world.serves, self.names)), COPY_SILENCE_MS_MAX + 10_000)
        return self.choice([name for name in self.names if self.world.serves(name)])

    def meet(self):
        if not self.world.converge():
            self.world.oracle.find("missing: the peers do not converge", "")
        self.world.check()
        self.touched.clear()

    # --- clients -------------------------------------------------------------------------------------
    def write(self):
        name = self.serving()
        for key in self.world.random.sample(self.keys, 4):
            if key not in self.touched:
                self.touched.add(key)
                self.world.change(name, key, self.choice(("set", "delete", "delete", "ttl")))

    def renew(self):
        """While one peer is away for longer than the TTL."""
        self.meet()
        world, (name, away, *_) = self.world, self.world.random.sample(self.names, 2)
        self.touched.update(keys := world.random.sample(sorted({*self.keys}), 4))
        for key in keys:
            world.change(name, key, "ttl")
        world.run(600)
        self.choice((world.isolate, world.stop))(away)
        for key in keys:
            world.change(name, key, self.choice(("renew", "set")))
        world.run(TTL_MS)

    def flood(self):
        """In a full cache, it displaces the tombstones."""
        if self.world.is_full:
            self.world.fill(self.serving(), 60)

    def overrun(self):
        name = self.serving()
        for _ in range(40):
            self.world.command(name, "SET", "churn", bytes(2_000))
            self.world.command(name, "DEL", "churn")

    def hot(self):
        if not self.world.is_full:
            return
        self.meet()
        world, (reader, writer, *_) = self.world, self.world.random.sample(self.names, 2)
        for key in (keys := [f"hot{number}" for number in range(10)]):
            world.command(reader, "SET", key, FILLER)
            world.step()
        for _ in range(50):
            if not all(world.command(reader, "GET", key) for key in keys):
                return world.oracle.find("hot: another peer evicts them", f"{reader} reads, {writer} writes")
            world.fill(writer, 16)
        self.invalidate(writer, keys)

    def invalidate(self, writer, keys):
        """Also while the other peers are away."""
        world = self.world
        self.meet()
        if self.choice((False, True)):
            world.isolate(writer)
        elif self.choice((False, True)):
            self.outage(self.choice([name for name in self.names if name != writer]))
        if self.choice((False, True)):
            for owner in world.nodes[writer].owners:
                owner.command("PEERDEL", "hot*")
            keys = [key for key in keys if world.command(writer, "EXISTS", key)]
        for key in keys:
            world.command(writer, "EXPIRE", key, 0)
        self.choice((self.overrun, self.flood, self.meet))()
        self.meet()
        for name in self.names:
            if any(world.command(name, "EXISTS", f"hot{number}") for number in range(10)):
                world.oracle.find("deleted: an invalidation misses evicted keys", f"at {name}, by {writer}")

    def count(self):
        """Clients write as soon as the rebooted peer lets them."""
        self.meet()
        world, name = self.world, self.choice(self.names[1:])
        world.command("a", "SET", "counter", 41)
        world.run(400)
        self.outage(name)
        world.start(name)
        world.wait(lambda: not any(one.refuse(0, {}) for one in world.nodes[name].workers), 60_000)
        if world.command(name, "INCR", "counter") != 42 and not world.is_full:
            world.oracle.find("returning: it writes before it has caught up", name)

    # --- accidents -----------------------------------------------------------------------------------
    def outage(self, name=""):
        world, name = self.world, name or self.choice(self.names)
        if name in world.nodes and len(world.nodes) > 1:
            world.run(200)
            if world.nodes[name].storage != "aof":
                world.lose(name)
            world.power_off(name)
            if name != "a" and self.choice((False, False, True)):
                world.lose(name)
                world.lose_disk(name)

    def absence(self):
        """It outlasts the tombstones."""
        self.meet()
        self.outage()
        self.write()
        self.world.run(600)
        self.world.t += TOMBSTONE_LIFE_MS
        self.world.run(1_200)
        self.meet()

    def stop(self):
        if (name := self.choice(self.names)) in self.world.nodes and len(self.world.nodes) > 1:
            self.choice((self.world.stop, self.world.kill))(name)
            self.world.start(name)

    def isolate(self):
        self.world.isolate(self.choice(self.names))

    def recover(self):
        self.world.heal()
        for name in [*self.world.down]:
            self.world.start(name)

    def save(self):
        if (node := self.world.any_node()).keeper:
            self.world.save(node.name)

    def relay(self):
        self.world.any_node().kill_relay()

    # --- endings -------------------------------------------------------------------------------------
    def restore(self):
        """After a mistaken FLUSHALL."""
        world = self.world
        world.is_full = True
        world.command("a", "SET", "precious", 1)
        world.succeeds(world.save("a"))
        world.run(400)
        for owner in world.nodes["a"].owners:
            owner.command("FLUSHALL")
        world.nodes["a"].is_rung = True
        world.run(1_000)
        for name in self.names:
            world.stop(name)
        world.restore_newest("a")
        for name in self.names:
            world.start(name)
            world.run(self.choice((0, 4_000)))
        world.run(6_000)
        has_key = {name: bool(world.command(name, "GET", "precious")) for name in self.names}
        if not has_key["a"] or not (all(has_key.values()) or world.shows_conflict()):
            world.oracle.find("restore: the restored keys are not served", str(has_key))

    def act(self, steps):
        world, ending = self.world, self.choice(ENDINGS)
        self.begin(has_twins=ending == "twins")
        if ending == "twins":
            world.run(4_000)
            if not (world.shows_conflict() or world.read("b", self.keys[0])):
                world.oracle.find("node: two peers with one number go unnoticed", "")
            return
        self.meet()
        for step in world.random.choices(steps, k=world.random.randint(5, 10)):
            getattr(self, step)()
            world.run(self.choice((0, 40, 300, 1_200)))
        self.meet()
        if ending == "restore":
            self.restore()


def act(seed, steps):
    world = Peers(seed)
    return world, lambda: Operator(world).act(steps or STEPS)
