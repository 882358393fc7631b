"""Real agents (`Node`) move slots in a simulated world, with kills between any two stores and a faulty etcd.

A slot's data are the number of writes to it. Each step checks that one primary at most serves a slot, that
it has every write, and that no replica serves a slot that it lacks. Times are milliseconds.
"""

import contextlib
import copy
import heapq
import itertools
import random
from collections import defaultdict
from dataclasses import replace
from unittest import mock

from shmcache.cluster.registry import Registry
from shmcache.cluster.view import Handover
from shmcache.errors import Unavailable
from shmcache.protocol.shm.cluster import ClusterRegion, Memory, Word
from shmcache.protocol.wire.membership import NodeRecord, RelayReport, canonical, name_of
from shmcache.protocol.wire.moves import Move, MoveReport
from shmcache.protocol.wire.slot_owners import Served, SlotOwners, mask_of, text_of
from shmcache.server.agent import node as agent_node
from shmcache.server.agent.etcd_thread import Result
from tests.cluster.simulation import FAILOVER_MS, Violation

STEP = 25
SLOTS = range(4)
OWNERS = SlotOwners({"s0": "0-1", "s1": "2-3", "s2": "4-16383"}, 1)
NAMES = ("s0a", "s0b", "s1a", "s1b", "s2a")
FAULTS = tuple("agent agent host pause planned relay cut etcd refusal cancel slots held held held".split())


class Killed(Exception):
    pass


def slots_in(mask):
    return [slot for slot in SLOTS if mask >> slot & 1]


class Host:
    """One incarnation of a node. It is its agent's region, etcd thread and log, and has a relay."""

    store_lease = ClusterRegion.store_lease

    def __init__(self, world, name, life):
        self.world, self.name, self.id, self.set = world, name, f"{name}.{life}", name[:2]
        record = NodeRecord(id=self.id, set=self.set, router=name, place=name, formats=2)
        self.stored = Memory(cluster_id="id", set=self.set, node=record, owners=world.registry.owners)
        self.words, self.mask = defaultdict(int, {Word.SERVED_SERIAL: 2}), 0
        self.words[Word.PROMISE_UNTIL_US] = world.now_us() + FAILOVER_MS * 1000 * (life > 1)
        self.life, self.node, self.dies_in, self.is_refused = life, None, 0, False
        self.paused_until = self.cut_until = self.busy_since_us = 0
        self.data = dict.fromkeys(slots_in(OWNERS.mask(self.set)), 0) if life == 1 else {}
        self.whole, self.linked, self.move, self.copy_at = 0, (), MoveReport(), 0
        self.info = self.warning = lambda *_, **__: None

    # --- the region ------------------------------------------------------------------------------------
    def may_die(self):
        self.dies_in -= 1
        if not self.dies_in:
            raise Killed

    def memory(self):
        return copy.copy(self.stored)

    def store_memory(self, memory):
        self.may_die()
        self.stored = copy.copy(memory)
        self.may_die()

    def word(self, word):
        return self.words[word]

    def store(self, word, value):
        self.words[word] = value

    def served(self):
        return Served(2, self.mask)

    def store_served_slots(self, bitmap, is_cutover):
        self.mask, self.words[Word.CUTOVER] = int.from_bytes(bitmap, "little"), is_cutover
        self.may_die()

    # --- the etcd thread -------------------------------------------------------------------------------
    def start(self, old, new, _own, *, probes=False):
        self.busy_since_us = self.world.now_us()
        self.world.ask_etcd(self, self.node, old, new)

    def take(self):
        result, self.busy_since_us = Result(self.busy_since_us, *self.reply), 0
        return result

    def answer(self, node, outcome, void=None):
        if node is not self.node:
            return
        if not self.runs:
            self.world.later(STEP, self.answer, node, outcome, void)
        else:
            # After a refusal, the thread probes etcd with each request that is answered.
            is_known = self.is_refused or void
            self.is_refused = bool(is_known and self.world.t < self.world.refuses_until)
            self.reply = outcome, void or {}, "refused" * self.is_refused
            node.hear_etcd()

    # --- the agent -------------------------------------------------------------------------------------
    @property
    def runs(self):
        return self.world.t >= self.paused_until

    @property
    def has_lease(self):
        return self.runs and self.words[Word.LEASE_UNTIL_US] > self.world.now_us()

    def others(self):
        return [host for host in self.world.hosts.values() if host.set == self.set and host is not self]

    def run_agent(self):
        if self.node is None:
            self.busy_since_us = 0
            self.node = agent_node.Node(self, self, FAILOVER_MS, self)
        view, orders, now_us = self.node.view, self.stored.orders, self.world.now_us()
        view.relay = RelayReport(
            serial=orders.serial,
            is_replica=orders.role == "replica",
            stamp=1,
            close=self.linked,
            reached=self.linked,
            is_drained=orders.is_paused and set(orders.standbys) <= set(self.linked),
            whole_slots=text_of(self.whole),
        )
        self.node.mover.report = self.move
        try:
            renewal = self.node.step(is_report_latest=True).renewal
        except Killed:
            self.node = None
            return
        for other in self.others() if renewal else ():
            if other.runs and other.node is not None:
                view.note_answer(other.node.view.answer(renewal, now_us), now_us)
                other.store(Word.PROMISE_UNTIL_US, other.node.view.promise_us)

    # --- the relay and the workers ---------------------------------------------------------------------
    def replicate(self):
        """Returns whether the standbys have all data."""
        orders, linked = self.stored.orders, []
        for other in self.others():
            theirs = other.stored.orders
            if other.runs and (theirs.role, theirs.primary, theirs.epoch) == (
                "replica",
                self.id,
                orders.epoch,
            ):
                other.whole = (other.whole | self.mask) & sum(1 << slot for slot in self.data)
                if all(slot in self.data for slot in slots_in(other.mask)):
                    other.data = dict(self.data)
                    linked.append(other.id)
        self.linked = tuple(linked)
        return set(orders.standbys) <= set(linked)

    def run_relay(self):
        world, orders = self.world, self.stored.move_orders
        if self.move.serial != orders.serial:
            self.move = MoveReport(serial=orders.serial, phase="copying" if orders.step else "")
            self.copy_at = world.t + world.random.choice((0, 50, 200))
            for slot in slots_in(mask_of(orders.slots) * (orders.step in ("receive", "drop"))):
                if self.mask >> slot & 1:
                    raise Violation(f"{world.t} ms: {self.id} deletes slot {slot}, which it serves")
                self.data.pop(slot, None)
        if self.move.phase not in ("copying", "close") or world.t < self.copy_at:
            return
        if orders.step == "drop":
            self.move = replace(self.move, phase="complete")
        elif orders.step == "receive":
            self.receive(world.hosts[orders.peer], orders)

    def receive(self, source, orders):
        theirs = source.stored.move_orders
        if source.runs and theirs.attempt == orders.attempt and source.move.serial == theirs.serial:
            self.data |= {
                slot: source.data[slot] for slot in slots_in(mask_of(orders.slots)) if slot in source.data
            }
            phase = "complete" if self.replicate() and theirs.step == "block" else "close"
            self.move = replace(self.move, phase=phase, target_state=self.stored.state.text)
            source.move = replace(self.move, serial=theirs.serial)


class World:
    def __init__(self, seed):
        self.random, self.t, self.faults = random.Random(seed), 0, ()
        self.registry = Registry.parse({"slots": canonical(OWNERS.to_json())})
        self.hosts = {name: Host(self, name, 1) for name in NAMES}
        self.events, self.numbers, self.backups = [], itertools.count(), []
        self.writes = dict.fromkeys(SLOTS, 0)
        """None while the slot's set has lost data."""
        self.down_until = self.refuses_until = self.quiet_until = self.cutovers = 0
        self.holds, self.held = None, None

    def now_us(self):
        return (100_000 + self.t) * 1000

    def later(self, delay, action, *arguments):
        heapq.heappush(self.events, (self.t + delay, next(self.numbers), action, arguments))

    # --- etcd ------------------------------------------------------------------------------------------
    def ask_etcd(self, host, node, old, new):
        is_cut = self.t < max(self.down_until, host.cut_until)
        if self.holds and "slots" in new and "cluster" not in old and not is_cut:
            (fault, self.holds), self.held = (self.holds, None), (old, new)
            fault(host, self.registry.moves.running_at(host.set))
        elif not is_cut and (not new or not self.faults or self.random.random() < 0.85):
            self.later(STEP, self.run_etcd, host, node, old, new)
            return
        elif not is_cut:
            self.later(self.random.choice((STEP, 400, 1_500)), self.swap, old, new)
        self.later(300, host.answer, node, Unavailable("no answer"))

    def run_etcd(self, host, node, old, new):
        if new and self.t < self.refuses_until:
            host.answer(node, Unavailable("refused"), new)
        else:
            self.swap(old, new)
            host.answer(node, self.registry)

    def swap(self, old, new):
        before = self.registry
        if not new or any(before.values.get(key, "") != value for key, value in old.items()):
            return
        after = self.registry = Registry.parse(before.values | new, before)
        self.backups.append(before)
        if "slots" in new and "cluster" not in old:
            self.cutovers += "moves" in new
            if after.owners.version != before.owners.version + 1:
                raise Violation(f"{self.t} ms: {after.owners} follows {before.owners}")
        for name, state in after.sets.items():
            former = before.state_of(name)
            if (
                former.version
                and state.epoch > former.epoch
                and name_of(state.primary) == name_of(former.primary)
            ):
                self.writes |= dict.fromkeys(slots_in(after.owners.mask(name)))
            if state.epoch > former.epoch:
                # The worst time for a late cutover is just after a new primary has read the slots.
                self.later(1, self.release)

    def release(self):
        held, self.held = self.held, None
        self.swap(*held or ({}, {}))

    def queue(self):
        moves, owners = self.registry.moves, self.registry.owners
        if len(moves.queue) < 2 and owners.ranges and self.t >= self.quiet_until and not self.held:
            slot = self.random.choice(SLOTS)
            source, target = owners.by_slot[slot], self.random.choice(OWNERS.sets)
            move = Move(id=str(next(self.numbers)), source=source, target=target, slots=str(slot))
            self.swap({}, {"moves": moves.successor((*moves.queue, move)).text})

    # --- running ---------------------------------------------------------------------------------------
    def step(self):
        self.t += STEP
        if self.faults and self.t >= self.quiet_until and self.random.random() < STEP / 1_000:
            getattr(self, f"fault_{self.random.choice(self.faults)}")()
        if self.faults:
            self.queue()
        while self.events and self.events[0][0] <= self.t:
            _, _, action, arguments = heapq.heappop(self.events)
            action(*arguments)
        for host in list(self.hosts.values()):
            if host.runs:
                host.run_agent()
                host.run_relay()
        self.write()

    def run(self, ms):
        for _ in range(ms // STEP):
            self.step()

    def write(self):
        servers = {}
        for host in self.hosts.values():
            is_primary = host.stored.orders.role == "primary"
            for slot in slots_in(host.mask):
                if host.has_lease and self.writes[slot] is None:
                    self.writes[slot] = host.data.setdefault(slot, 0)
                if host.has_lease and servers.setdefault(slot, host) is not host:
                    raise Violation(f"{self.t} ms: {host.id} and {servers[slot].id} serve slot {slot}")
                if host.data.get(slot) != self.writes[slot] if host.has_lease else slot not in host.data:
                    raise Violation(f"{self.t} ms: {host.id} lacks writes to slot {slot}")
            if is_primary and host.runs and host.replicate() and host.has_lease:
                for slot in slots_in(host.mask * (not host.stored.orders.is_paused)):
                    self.writes[slot] = host.data[slot] = host.data[slot] + 1
                host.replicate()
            if is_primary:
                host.whole = host.mask

    def is_healed(self):
        owners = self.registry.owners
        return not self.registry.moves.queue and all(
            sorted(host.data) == slots_in(host.mask) == slots_in(owners.mask(host.set))
            and host.stored.owners == owners
            and not host.stored.move_orders.step
            and (host.has_lease or host.stored.orders.is_standby)
            for host in self.hosts.values()
        )

    def heal(self):
        self.faults, self.holds, until = (), None, self.t + 40_000
        while not self.is_healed():
            self.step()
            if self.t > until:
                raise Violation(f"not healed: {self.registry.moves.queue}")

    # --- faults ----------------------------------------------------------------------------------------
    def any_host(self):
        return self.random.choice(list(self.hosts.values()))

    def primary(self, name):
        return self.hosts[name_of(self.registry.state_of(name).primary) or f"{name}a"]

    def kill(self, host):
        """Only if the set can go on at once: the host is alone, or the other one is its standby."""
        state = self.registry.state_of(host.set)
        is_whole = {state.primary, state.standby} == {host.id, *(other.id for other in host.others())}
        if not host.others() or (is_whole and not any(one.stored.pending for one in (host, *host.others()))):
            host.node, self.hosts[host.name] = None, Host(self, host.name, host.life + 1)

    def fault_host(self):
        self.kill(self.any_host())

    def fault_agent(self):
        self.any_host().dies_in = self.random.randint(1, 12)

    def fault_pause(self):
        self.any_host().paused_until = self.t + self.random.choice((300, 2_500))

    def fault_planned(self):
        if (node := self.any_host().node) is not None and node.view.is_primary:
            node.view.handover = Handover("", self.now_us() + 2_000_000)

    def fault_relay(self):
        host = self.any_host()
        host.move = replace(host.move, phase=self.random.choice(("interrupted", "failed")), error="relay")

    def fault_cut(self):
        self.any_host().cut_until = self.t + 2_000

    def fault_etcd(self):
        self.down_until = self.t + 1_000

    def fault_refusal(self):
        """etcd answers reads, and refuses the agents' writes."""
        self.refuses_until = self.t + self.random.choice((200, 3_000))

    def fault_cancel(self):
        if (moves := self.registry.moves).queue:
            self.swap({}, {"moves": moves.ended(moves.queue[0], "cancelled").text})

    def fault_slots(self):
        self.swap({}, {"slots": canonical(self.registry.owners.moved(0, "spare").to_json())})

    def fault_held(self):
        """The next cutover arrives late, and something else happens first."""

        def fault(source, move):
            source.cut_until = self.t + 4_000
            self.random.choice(
                (
                    lambda: setattr(source, "paused_until", self.t + 3_000),
                    lambda: self.kill(self.primary(move.target)),
                    lambda: setattr(source, "node", None),
                    self.fault_slots,
                    self.fault_cancel,
                    lambda: setattr(source, "move", replace(source.move, phase="interrupted")),
                )
            )()
            self.later(2_500, self.release)

        self.holds = fault

    def fault_restore(self):
        """The slots and moves go back, or vanish. Nothing else fails meanwhile."""
        backup = self.random.choice([Registry.parse({}), *self.backups[-12:]])
        kept = {key: value for key, value in self.registry.values.items() if key not in ("slots", "moves")}
        values = kept | {key: backup.values[key] for key in ("slots", "moves") if key in backup.values}
        self.down_until, self.quiet_until = self.t + 6_000, self.t + 13_000
        self.later(2_000, setattr, self, "registry", Registry.parse(values))


@contextlib.contextmanager
def settled(seed):
    world = World(seed)
    with (
        mock.patch.object(agent_node, "boot_us", world.now_us),
        mock.patch("shmcache.protocol.shm.cluster.boot_us", world.now_us),
    ):
        world.heal()
        yield world


def history(seed, ms=10_000, faults=FAULTS):
    """Moves under random faults, then none. Raises Violation."""
    with settled(seed) as world:
        world.faults = faults
        world.run(ms)
        world.heal()
    return world
