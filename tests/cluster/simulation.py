"""A replica set of real agents' decisions, relay cores and engines (tests/simulation), with a faulty etcd.

Each step checks that at most one node writes, that a new primary has every acknowledged write or else the
newest remaining copy, and that no read replica gets a role. The data are compared with a model.
Times are milliseconds.
"""

import copy
import random
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from shmcache.cluster import roles
from shmcache.cluster.view import Handover, View
from shmcache.limits import AGENT_RELAY_POLL_MS
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.shm.replication import Completeness
from shmcache.protocol.wire.membership import NodeRecord, RelayReport, SetState, name_of
from shmcache.protocol.wire.slot_owners import ALL_SLOTS
from shmcache.replication.effects import Caller
from shmcache.replication.events import Called, Stopping
from shmcache.replication.messages import GetReport
from tests.simulation.data import Data, numbers_at, shard_of
from tests.simulation.instance import Instance
from tests.simulation.network import STEP, Network, Violation

AGENT = Caller([], 0)
FAILOVER_MS = 1_500
READ_REPLICAS = ("r", "s")
SHORT_FAULTS = (
    *"host agent pause stall slow forget busy lag planned isolate cut etcd".split(),
    *"unheard restart restart sync relay relay worker slow_workers overrun shard".split(),
)
FAULTS = (*SHORT_FAULTS * 8, *["refusal", "late_refusal", "disk"] * 4, "doubt", "alone")
SAVE_MS = {"none": 0, "snapshots": 8_000, "everysec": 1_000, "always": 1}
"""How often each persistence mode brings the disk up to date."""


class Node(Instance):
    """One incarnation. `memory`, `promise_us` and `lease` are its region; `view` is its agent."""

    def __init__(self, world, name, life, up_at):
        self.body = 0
        self.cluster = SimpleNamespace(
            word=lambda _: self.body, memory=lambda: self.memory, served_bits=lambda: ALL_SLOTS
        )
        super().__init__(world, name, life, up_at)
        self.id = f"{name}.{self.replica_id}"
        record = NodeRecord(
            id=self.id,
            set="s0",
            router=self.address,
            place=name,
            incarnation=life,
            is_read_replica=name in READ_REPLICAS,
        )
        self.memory = Memory(set="s0", node=record)
        self.promise_us = self.clock(up_at) + FAILOVER_MS * 1000
        self.lease, self.view = (0, 0), None
        self.report, self.report_at, self.read_at = None, 0, 0
        self.acks, self.held = self.region.acks(is_in_cluster=True), []
        """The writes whose replies wait for the standby."""
        self.disk, self.has_lost_shard = (b"", 0), False
        self.has_reloaded, self.saved_memory = False, None

    @property
    def has_lease(self):
        return self.runs and self.clock() < self.lease[1]

    @property
    def has_full_disk(self):
        return self.world.t < self.world.full_until.get(self.name, 0)

    @property
    def stamp(self):
        """An incomplete copy ranks below every complete one. During a sync, the files count."""
        if self.is_syncing and self.relay and self.relay.node.state.before_sync == self.relay.node.version():
            return 1 + max(owner.last_stamp for owner in self.owners)
        if self.is_syncing:
            return 1 + self.disk[1] if self.disk[1] else 0
        return 0 if self.has_lost_shard else 1 + max(owner.last_stamp for owner in self.owners)

    def save(self):
        if self.runs and not (self.is_syncing or self.has_full_disk):
            self.disk = self.dump()

    def files(self):
        def records(_logs, shard):
            self.has_reloaded = True
            return iter([self.disk[0]] if self.disk[0] and not shard else [])

        def save_memory(_logs, _history):
            self.saved_memory = not self.has_reloaded and self.dump()

        return (
            SimpleNamespace(stamp=self.disk[1], records=records, save_memory=save_memory)
            if self.disk[1]
            else None
        )

    def do_store(self, identity, *words):
        self.has_lost_shard &= not identity.syncing
        super().do_store(identity, *words)

    def start_agent(self):
        self.view = View(copy.copy(self.memory), self.promise_us, FAILOVER_MS, self.clock())
        self.view.resume_lease(self.lease[1])
        self.report = None

    def store(self):
        if self.view.memory.state.version < self.memory.state.version:
            raise Violation(f"{self.id} goes back to an older state")
        self.promise_us = self.view.promise_us
        if self.view.memory != self.memory:
            self.memory, self.body = copy.copy(self.view.memory), self.body + 1

    def run_agent(self):
        world = self.world
        self.view.relay = self.relay_report() if world.t >= self.busy_until else None
        decision = roles.decide(self.view, self.clock())
        self.store()
        self.lease = self.memory.state.epoch, decision.lease_until_us
        if decision.renewal is not None:
            for other in self.view.others():
                world.send(self, other.name, Node.on_renew, self.name, decision.renewal)
        if decision.put is not None or decision.reads or world.t >= self.read_at:
            self.read_at = world.t + 1_000
            world.ask_etcd(self, decision.put)

    def on_renew(self, sender, call):
        answer = self.view.answer(call, self.clock())
        self.run_agent()
        self.world.send(self, sender, Node.on_answer, answer)

    def on_answer(self, answer):
        self.view.note_answer(answer, self.clock())

    def on_etcd(self, asked_us, state, nodes):
        if state is None:
            self.view.reaches_etcd, self.read_at = False, self.world.t + 100
        else:
            self.view.see_etcd(state, asked_us, self.clock())
            self.view.see_nodes(nodes)

    def on_refusal(self, put):
        self.view.note_put_void(put.new)
        self.on_etcd(0, None, None)

    def relay_report(self):
        return self.report and (
            replace(self.report, disk_error="full") if self.has_full_disk else self.report
        )

    def poll_relay(self):
        """As often as the agent's process does."""
        if not self.runs or self.world.t < self.busy_until:
            return
        view, orders = self.view, self.memory.orders
        is_changing = self.report is None or self.report.serial != orders.serial
        if is_changing or view.candidate or orders.is_paused or self.world.t >= self.report_at:
            self.report_at = self.world.t + AGENT_RELAY_POLL_MS
            self.step(Called(AGENT, GetReport(roles.wants_stamp(view, self.clock()))))

    def do_answer(self, caller, result):
        if caller is not AGENT:
            return super().do_answer(caller, result)
        assert isinstance(result, RelayReport), result
        self.report = result

    def release_replies(self):
        """As a worker does: with the lease of the write's epoch, once the standbys have the write."""
        while self.held and self.has_lease:
            epoch, tag, number, position = self.held[0]
            reached = self.acks.standby_position(shard_of(self, tag))
            if epoch == self.lease[0] and reached is not None:
                if reached < position:
                    return
                self.world.acked[tag] = number
            del self.held[0]


class World(Network):
    def __init__(self, nodes, seed, faults=FAULTS, read_replicas=0):
        super().__init__(seed)
        self.faults, self.data, self.write_chance = faults, Data(self), 0.2
        names = (*"abcde"[:nodes], *READ_REPLICAS[:read_replicas])
        self.nodes = {name: Node(self, name, 1, 0) for name in names}
        self.state, self.registered = SetState(), {}
        self.etcd_down_until = self.etcd_slow_until = self.quiet_until = 0
        self.acked, self.wrote_epoch = {}, 0
        modes = random.Random(seed).choices(list(SAVE_MS), k=len(names))
        self.save_ms = {name: SAVE_MS[mode] for name, mode in zip(names, modes, strict=True)}
        self.full_until = {}
        self.unheard_until = self.refuses_until = self.changed_at = 0

    def send(self, sender, to, handler, *arguments):
        for _ in range(1 + (self.random.random() < 0.01)):
            delay = 1_000 if self.is_late(0.03) else STEP
            self.later(delay, self.deliver, sender.name, self.nodes[to], handler, arguments)

    def deliver(self, sender, node, handler, arguments):
        if not self.reaches(sender, node.name) or self.nodes[node.name] is not node or node.view is None:
            return
        if node.runs:
            handler(node, *arguments)
        else:
            self.later(node.paused_until - self.t, self.deliver, node.name, node, handler, arguments)

    def ask_etcd(self, node, put):
        if put is not None:
            node.view.note_put_sent(put.new)
        is_late = put is not None and (self.t < self.etcd_slow_until or self.is_late(0.05))
        asked = node, node.view, node.clock(), put, self.reaches(node.name, "etcd")
        self.later(1_500 if is_late else STEP, self.run_etcd, *asked)

    def run_etcd(self, node, view, asked_us, put, arrives):
        works = arrives and self.t >= self.etcd_down_until
        if works and self.nodes[node.name] is node:
            self.registered[node.name] = node.memory.node.following(self.registered.get(node.name), 4)
        is_refused = put is not None and self.t < self.refuses_until
        if works and put is not None and put.old == self.state.text and not is_refused:
            self.change_state(SetState.parse(put.new))
        is_heard = self.t >= self.unheard_until and self.reaches("etcd", node.name)
        state = self.state if works and is_heard else None
        if view is node.view and is_refused and state is not None:
            self.deliver(node.name, node, Node.on_refusal, (put,))
        elif view is node.view:
            self.deliver(node.name, node, Node.on_etcd, (asked_us, state, dict(self.registered)))

    def change_state(self, state):
        if state.version != self.state.version + 1 or state.epoch < self.state.epoch:
            raise Violation(f"{state} follows {self.state}")
        if {name_of(state.primary), name_of(state.standby)} & {*READ_REPLICAS}:
            raise Violation(f"{state} names a read replica")
        if state.epoch > self.state.epoch and state.primary != self.state.standby:
            # The primary was lost without a standby, or with it: acknowledged writes may be lost.
            self.acked = {}
            self.check_newest(state)
        elif state.epoch > self.state.epoch and state.is_planned and self.primary.id == self.state.primary:
            # A planned failover loses no write at all.
            self.acked = numbers_at(self.primary)
        self.primary.log("etcd", state=state.text)
        self.state, self.changed_at = state, self.t

    def check_newest(self, state):
        """A takeover passes over a newer copy only after it has waited for that node, now or earlier."""
        winner = self.nodes[name_of(state.primary)]
        if state.cause != "abandoned" or winner.id != state.primary or self.t - self.changed_at > 50_000:
            return
        is_chosen = winner.name in self.state.fork_nodes
        for node in map(self.nodes.get, self.state.fork_nodes if is_chosen else self.nodes):
            if node.name in self.registered.keys() - READ_REPLICAS and node.stamp > max(winner.stamp, 1):
                raise Violation(f"{self.t} ms: {winner.id} takes over, although {node.id} has newer data")

    def step(self):
        self.t += STEP
        if self.faults and self.t >= self.quiet_until and self.random.random() < STEP / 1_000:
            self.story.append(fault := self.random.choice(self.faults))
            getattr(self, f"fault_{fault}")()
        self.run_events()
        for node in self.nodes.values():
            if node.runs:
                if node.view is None:
                    node.start_agent()
                node.run_agent()
                node.run_relay()
                node.poll_relay()
                if (every_ms := self.save_ms[node.name]) > STEP and self.t % every_ms == 0:
                    node.save()
        self.run_events()
        for node in self.nodes.values():
            # An agent polls more often than once a step while it waits for new orders to take effect.
            if node.view and node.report and node.report.serial != node.memory.orders.serial:
                node.poll_relay()
        self.data.check_arrivals()
        self.write()
        if self.t % 500 == 0:
            self.data.check_if_caught_up(self.any_node())

    def writers(self):
        return [
            node
            for node in self.nodes.values()
            if node.has_lease and node.is_writable and not node.has_full_disk
        ]

    def write(self):
        if len(holders := [node for node in self.nodes.values() if node.has_lease]) > 1:
            raise Violation(f"{self.t} ms: {[node.id for node in holders]} have a lease")
        for node in holders:
            node.release_replies()
        for node in self.writers():
            if node.lease[0] < self.wrote_epoch:
                raise Violation(f"{self.t} ms: {node.id} writes in a past epoch")
            if node.lease[0] > self.wrote_epoch:
                self.wrote_epoch = node.lease[0]
                self.check_primary(node)
                self.data.renew_ttls(node)
            if self.random.random() < self.write_chance:
                tag, number = self.data.write(node)
                node.held.append((node.lease[0], tag, number, node.owners[shard_of(node, tag)].log_position))

    def check_primary(self, node):
        self.data.check(node)
        if not self.data.has(node, self.acked):
            raise Violation(f"{self.t} ms: {node.id} lacks acknowledged writes")

    def converge(self):
        before, self.write_chance = self.write_chance, 0
        self.data.converge(lambda: self.primary)
        self.check_primary(self.primary)
        self.write_chance = before

    @property
    def is_healthy(self):
        has_standby = self.state.has_standby or len(self.nodes.keys() - READ_REPLICAS) == 1
        return has_standby and bool(self.writers())

    def run_until_healthy(self, most_ms):
        """Returns how long it took."""
        began = self.t
        while not self.is_healthy:
            self.step()
            if self.t - began > most_ms:
                raise Violation(f"no writer or no standby after {most_ms} ms: {self.state}")
        return self.t - began

    def pause_ms(self, most_ms):
        """How long no node writes from now on."""
        began = self.t
        while not self.writers() and self.t - began < most_ms:
            self.step()
        return self.t - began

    # --- faults ----------------------------------------------------------------------------------------
    @property
    def primary(self):
        return self.nodes.get(name_of(self.state.primary)) or self.any_node()

    @property
    def standby(self):
        return self.nodes.get(name_of(self.state.standby)) or self.any_node()

    def kill(self, node, away_ms):
        node.destroy()
        self.nodes[node.name] = Node(self, node.name, node.life + 1, self.t + away_ms)

    def reboot(self, node, away_ms):
        """It keeps its disk."""
        if self.nodes[node.name] is node:
            if self.save_ms[node.name] == SAVE_MS["always"]:
                node.save()
            self.kill(node, away_ms)
            self.nodes[node.name].disk = node.disk
            self.nodes[node.name].load(*node.disk)

    def restart(self, node, away_ms, *, loses, is_graceful=False):
        """`loses`: "nothing", "memory" or "disk", which includes the memory."""
        if self.nodes[node.name] is not node:
            return
        if is_graceful and node.view is not None:
            node.view.is_leaving = True
            if node.view.is_primary:
                node.view.handover = Handover("", node.clock() + 1_000_000)
            self.later(1_000, self.sign_off, node, away_ms, loses)
        elif loses == "nothing":
            if node.view is not None and node.view.is_leaving:
                node.step(Stopping(is_drained=False))
            node.view = None
            node.kill_relay()
            for shard in range(len(node.owners)):
                node.restart_worker(shard)
            self.pause(node, away_ms)
        else:
            (self.reboot if loses == "memory" else self.kill)(node, away_ms)

    def sign_off(self, node, away_ms, loses):
        """The end of a graceful stop. A primary with an AOF gets time for its stop record."""
        if node.view is not None and self.save_ms[node.name] in (SAVE_MS["everysec"], SAVE_MS["always"]):
            node.view.records_stop = True
            if roles.owes_stop_record(node.view):
                return self.later(400, partial(self.restart, node, away_ms, loses=loses))
        self.restart(node, away_ms, loses=loses)

    def fault_host(self):
        self.kill(self.any_node(), self.random.choice((100, 5_000)))

    def fault_restart(self):
        """Of one node or all, in any manner."""
        pick = self.random.choice
        how = {"loses": pick(("nothing", "memory", "memory", "disk")), "is_graceful": pick((False, True))}
        for node in pick(([self.primary], [self.any_node()], list(self.nodes.values()))):
            self.restart(node, pick((100, 500, 5_000)), **how)

    def fault_sync(self):
        """A restart follows while a node is in a full sync."""
        if (node := self.any_node()) is not self.primary:
            self.kill(node, 0)
            self.nodes[node.name].slow_until = self.t + 3_000
            self.later(self.random.choice((500, 2_000)), self.fault_restart)

    def fault_disk(self):
        self.full_until[self.any_node().name] = self.t + self.random.choice((500, 5_000))

    def fault_unheard(self):
        """etcd executes requests, and its replies are lost."""
        self.unheard_until = self.t + self.random.choice((500, 3_000))

    def fault_refusal(self):
        """etcd answers reads and refuses puts, while another fault calls for one."""
        self.refuses_until = self.t + self.random.choice((500, 1_400, 5_000))
        getattr(self, f"fault_{self.random.choice(('planned', 'pause', 'slow', 'forget', 'isolate'))}")()

    def fault_late_refusal(self):
        """The first request of a planned failover is late, and arrives after its repetition was refused."""
        primary = self.primary
        self.fault_planned()
        self.etcd_slow_until, self.refuses_until = self.t + 200, self.t + 1_300
        self.later(1_400, self.cut, [primary.name], [*self.nodes, "etcd"], 4_000)

    def fault_agent(self):
        self.any_node().view = None

    def fault_shard(self):
        """A warm restart finds a shard missing, perhaps while primary and standby lose their memory."""
        former = self.random.choice((self.primary, self.any_node()))
        if len(former.owners) == 1 or former.is_syncing:
            return
        former.kill_relay()
        former.restart_worker(0, is_empty=True)
        kept = former.dump()
        for node in dict.fromkeys([former, *self.random.choice(([], [self.primary, self.standby]))]):
            self.kill(node, 100)
        node = self.nodes[former.name]
        node.load(*kept)
        node.has_lost_shard = True
        node.region.store_identity(node.region.identity(), Completeness.MIXED)

    def fault_stall(self):
        """The primary stops just after a renewal, and is then cut off from its standby and etcd."""
        primary = self.primary

        def stall():
            self.pause(primary, 950)
            self.cut([primary.name], ["etcd", self.standby.name], 3_000)

        if primary.view is not None:
            primary.view.renew_at_us = 0
            self.later(2 * STEP, stall)

    def fault_slow(self):
        """The primary stops for more than a promise while etcd is slow, and may hear nothing of it."""
        self.pause(self.primary, 1_800)
        self.etcd_slow_until = self.t + 3_000
        self.cut([self.primary.name], ["etcd"], 5_000)

    def fault_doubt(self):
        """The standby's put succeeds unseen, and then it reaches only the former primary for long."""
        pair = {self.primary.name, self.standby.name}
        self.fault_slow()
        self.later(1_800, self.cut, pair, {*self.nodes, "etcd"} - pair, 75_000)
        self.quiet_until = self.t + 80_000

    def fault_alone(self):
        """The primary loses its replicas, and later etcd, for long."""
        self.cut([self.primary.name], self.nodes, 5_000)
        self.later(3_000, self.cut, [self.primary.name], [*self.nodes, "etcd"], 75_000)
        self.quiet_until = self.t + 80_000

    def fault_forget(self):
        """A put that replaces the standby is late; the primary's agent dies, and the pair is cut off."""
        primary, pair = self.primary, {self.primary.name, self.standby.name}

        def forget():
            primary.view = None
            self.cut(pair, {*self.nodes, "etcd"} - pair, 5_000)

        self.pause(self.standby, 900)
        self.etcd_slow_until = self.t + 1_300
        self.later(1_200, forget)

    def fault_busy(self):
        node, primary = self.any_node(), self.primary
        node.busy_until = self.t + self.random.choice((900, 5_000))
        if node is not self.standby and self.random.random() < 0.5:
            self.pause(self.standby, 5_000)
            self.later(self.random.choice((900, 1_500)), self.pause, primary, 5_000)

    def fault_lag(self):
        """A replica that has just fallen behind is to become the standby; then the primary is cut off."""
        primary, node = self.primary, self.any_node()
        node.deaf_until = self.t + 5_000
        if primary.view is not None and node not in (primary, self.standby):
            handover = Handover(node.id, primary.clock() + 10_000_000)
            self.later(400, setattr, primary.view, "handover", handover)
            self.later(700, self.cut, [primary.name], [*self.nodes, "etcd"], 4_000)

    def fault_planned(self):
        if (view := self.primary.view) is not None:
            target = self.random.choice(["", self.any_node().id])
            view.handover = Handover(target, self.primary.clock() + 10_000_000)

    def fault_isolate(self):
        others = [node for node in self.nodes.values() if node is not self.primary]
        away = [node.name for node in others] + ["etcd"] * (self.random.random() < 0.8)
        self.cut([self.primary.name], away, 3_000, both_ways=self.random.random() < 0.5)
        self.cuts.add(("etcd", self.primary.name))
        for node in others if self.random.random() < 0.5 else ():
            node.view = None

    def fault_cut(self):
        names = [*self.nodes, "etcd"]
        side = [name for name in names if self.random.random() < 0.5]
        ms = self.random.choice((500, 3_000, 8_000))
        self.cut(side, [name for name in names if name not in side], ms, both_ways=self.random.random() < 0.5)

    def fault_etcd(self):
        self.etcd_down_until = self.t + self.random.choice((1_000, 10_000))


def history(nodes, seed, ms=10_000, faults=FAULTS, read_replicas=0):
    """Random faults, then none. Raises Violation."""
    world = World(nodes, seed, faults, read_replicas)
    try:
        world.run(ms)
        world.faults = ()
        world.run(max(world.heal_at, world.quiet_until, world.etcd_down_until, world.t) - world.t + 2_000)
        # Without a standby, a takeover waits 60 s on a clock that may be slow.
        world.run_until_healthy(90_000)
        world.converge()
    except Violation as error:
        raise Violation(f"{error}; faults: {' '.join(world.story)}") from error
    return world


def settled(nodes, seed=0, read_replicas=0):
    world = World(nodes, seed, (), read_replicas)
    world.run(3_000 + STEP * (seed % 20))
    world.run_until_healthy(10_000)
    return world
