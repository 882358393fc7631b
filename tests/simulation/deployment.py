"""Servers outside a cluster, and what an operator or an accident can do to them. Arguments are host names."""

import functools
import shutil

from shmcache.errors import ConfigError
from shmcache.persistence.lifecycle.restore import prepare
from shmcache.persistence.snapshots import snapshot_numbers
from tests.simulation.hosts import Hosts
from tests.simulation.instance import IS_VERBOSE
from tests.simulation.network import STEP, Violation
from tests.simulation.promises import Oracle
from tests.simulation.server import Server

QUIET_MS = 3_600
"""Within this time, a question that was lost has timed out, and is repeated after the longest back-off."""
SETTLE_MS_MAX = 8_000
HOUR_MS = 3_600_000


def address(name):
    return name and f"tcp://{name}:1"


def told(action):
    """The action becomes a line of the story."""

    @functools.wraps(action)
    def tell(world, *arguments, **options):
        words = [*map(repr, arguments), *(f"{name}={value!r}" for name, value in options.items())]
        world.story.append(f"{world.t} ms: {action.__name__}({', '.join(words)})")
        if IS_VERBOSE:
            print("==", world.story[-1])
        return action(world, *arguments, **options)

    return tell


class Deployment(Hosts):
    def __init__(self, seed=0):
        super().__init__(seed)
        self.oracle, self.names, self.down, self.leaders = Oracle(self), {}, {}, set()
        self.isolated, self.heal_at, self.write_chance, self.is_punctual = set(), 0, 0.0, True

    def at(self, where):
        return next((node for node in self.nodes.values() if node.address == where), None)

    def name_of(self, host):
        return self.names[host]

    def reaches(self, one, other):
        return one == other or not {one, other} & self.isolated

    def writers(self):
        return [name for name, node in self.nodes.items() if node.is_writable]

    def step(self):
        self.t += STEP
        for node in self.nodes.values():
            node.run_relay()
        self.run_events()
        self.oracle.watch_switchover()
        # The oracle must see the promotion of a stranger's replica before its effect.
        for name, node in sorted(self.nodes.items(), key=lambda item: item[1].host in self.oracle.strangers):
            node.run_keeper()
            self.oracle.watch(node)
            if node.start_error:
                self.kill(name)
                self.start(name, replica_of="")
            elif not node.is_writable:
                self.leaders.discard(node)
            # The oracle recognises each term by its first write. An empty primary may stay empty.
            elif (node not in self.leaders and node.keys()) or self.random.random() < self.write_chance:
                self.write(name)

    def write(self, name, count=1):
        """Returns the keys."""
        node = self.nodes[name]
        assert node.is_writable, f"{name} refuses writes"
        self.leaders.add(node)
        for key in (keys := [self.oracle.note_write(node) for _ in range(count)]):
            node.write(key)
        return set(keys)

    def wait(self, condition, ms=SETTLE_MS_MAX):
        """Returns whether it has come true."""
        until = self.t + ms
        while not condition() and self.t < until:
            self.step()
        return bool(condition())

    # --- starts and stops ----------------------------------------------------------------------------
    @told
    def add(self, name, upstream="", storage="aof", *, family="production", skew_ms=0, **arguments):
        """A new host."""
        arguments = {"name": arguments.pop("instance", "default"), "workers": 1} | arguments
        host = self._add_host(name, family, skew_ms)
        self._serve(name, host, storage, arguments | {"replica_of": address(upstream)})

    def _add_host(self, name, family, skew_ms=0):
        self.names[host := self.new_host(skew_ms)] = name
        self.oracle.note_host(host, family)
        return host

    def _serve(self, name, host, storage, arguments, keeps_role=False, stopped_at=0):
        node = self.nodes[name] = Server(self, name, host, storage, arguments)
        node.serve()
        self.oracle.note_start(node, keeps_role=keeps_role, stopped_at=stopped_at)

    def _take_down(self, name):
        self.oracle.watch(node := self.nodes[name])
        self.down[name] = self.nodes.pop(name)
        node.stopped_at, node.keeps_role = self.t, node.is_ready
        return node

    @told
    def kill(self, name):
        self._take_down(name).destroy()

    @told
    def stop(self, name):
        node = self._take_down(name)
        if node.keeper and not node.is_syncing:
            self.oracle.of(node).durable |= node.keys()
        node.stop()

    @told
    def power_off(self, name):
        if name in self.nodes:
            self._take_down(name).destroy()
        node = self.down[name]
        node.host.lose_memory()
        node.keeps_role &= node.storage != "memory"

    @told
    def start(self, name, *, replica_of=None, cold=False):
        """With the options of its last start, however outdated they are."""
        last = self.down.pop(name)
        arguments = last.arguments | {"cold": cold}
        changed = arguments if replica_of is None else arguments | {"replica_of": address(replica_of)}
        # A promoted instance stays one if its outdated `--replica-of` is removed.
        is_same = changed == arguments or self.oracle.of(last).role == ("primary", replica_of)
        keeps_role = last.keeps_role and not cold and is_same
        try:
            self._serve(name, last.host, last.storage, changed, keeps_role, last.stopped_at)
        except ConfigError as error:
            if changed == arguments or cold:
                raise Violation(f"{name} refuses to start: {error}") from error
            self.down[name] = last
            self.start(name, replica_of=replica_of, cold=True)

    def reboot(self, *names):
        for action in (self.power_off, self.start):
            for name in names:
                action(name)

    @told
    def lose_disk(self, name):
        """Of a host that is off."""
        node = self.down[name]
        shutil.rmtree(node.host.data_dir, ignore_errors=True)
        node.keeps_role = False
        self.oracle.note_lost_files(node.host)

    def retire(self, name):
        self.power_off(name)
        self.lose_disk(name)
        del self.down[name]

    @told
    def restore(self, name):
        """`shmcache snapshot restore` of a stopped instance's oldest snapshot."""
        if self._restore((node := self.down[name]).host):
            node.keeps_role = False
            self.oracle.note_lost_files(node.host, keeps_sets=True)

    @told
    def restore_newest(self, name):
        self._restore(self.down[name].host, -1)

    def _restore(self, host, which=0):
        self.enter(host)
        numbers = snapshot_numbers(host.data_dir)
        return numbers and prepare(host.data_dir, numbers[which], lambda _: None)

    @told
    def copy(self, name, to, *, restores=False):
        """A drill: serve a copy of the data directory, with the same instance name, at another address."""
        original, host = (self.nodes | self.down)[name], self._add_host(to, "drill")
        shutil.copytree(original.host.data_dir, host.data_dir)
        if restores:
            self._restore(host)
        self._serve(to, host, original.storage, original.arguments | {"replica_of": ""})

    @told
    def give_address_to_stranger(self, name, instance, storage="aof", *, age_ms=HOUR_MS):
        """An unrelated instance, which has had data at another address for so long, restarts at this one."""
        host = self._add_host(name, "stranger", -age_ms)
        self._serve("s", host, storage, {"name": instance, "workers": 1, "replica_of": ""})
        self.oracle.strangers[host] = set()
        self.wait(lambda: "s" in self.writers())
        self.write("s")
        (last := self.nodes.pop("s")).stop()
        host.skew_ms = 0
        self._serve(name, host, storage, last.arguments)

    # --- commands: each returns a list that gets the reply -------------------------------------------
    def _request(self, name, request, call, **arguments):
        self.oracle.note_request(self.nodes[name], request)
        return self.nodes[name].call(call, **arguments)

    @told
    def promote(self, name):
        return self._request(name, "promote", "promote", needs_complete=True)

    @told
    def force(self, name):
        """`promote --accept-loss`."""
        return self._request(name, "promote", "promote")

    @told
    def detach(self, name):
        """REPLICAOF NO ONE."""
        return self._request(name, "detach", "promote", detaches=True)

    @told
    def replicate(self, name, upstream):
        return self._request(name, "replicate", "replicate", primary=address(upstream))

    @told
    def switchover(self, name, to):
        replies = self._request(name, "switchover", "switchover", to=address(to))
        self.oracle.note_switchover(self.nodes[name], self.nodes[to])
        return replies

    @told
    def save(self, name):
        node, replies = self.nodes[name], []
        keys = node.keys()

        def reply(result):
            replies.append(result)
            if not isinstance(result, Exception):
                self.oracle.of(node).durable |= keys

        node.save(reply)
        return replies

    def succeeds(self, replies):
        return self.wait(lambda: replies) and not isinstance(replies[0], Exception)

    # --- accidents -----------------------------------------------------------------------------------
    @told
    def isolate(self, name):
        self.isolated.add(name)

    @told
    def heal(self):
        self.isolated.clear()

    @told
    def freeze(self, name, ms):
        if (node := self.nodes[name]).runs:
            node.paused_at = self.t
        self.pause(node, ms)

    @told
    def doom_relay(self, name, effects):
        """It is killed so many effects after its next change of role or completeness."""
        self.nodes[name].effects_left, self.nodes[name].awaits_change = effects, True

    @told
    def stall_keeper(self, name, ms):
        """It is killed, and its successor begins slowly."""
        self.nodes[name].restart_keeper()
        self.nodes[name].keeper_paused_until = self.t + ms

    # --- the verdict ---------------------------------------------------------------------------------
    def settle(self):
        """End all faults, repair nothing, and return the findings."""
        self.heal()
        self.is_punctual = True
        for name in [*self.down]:
            self.start(name)
        for node in self.nodes.values():
            node.paused_until = min(node.paused_until, self.t)
            node.keeper_paused_until = node.effects_left = 0
        self.run(200)
        self.write_chance = 0
        self.run(QUIET_MS - 200)
        return self.judge()

    def judge(self, repointed=()):
        until = self.t + SETTLE_MS_MAX
        while (unsettled := [*self.oracle.unsettled(repointed)]) and self.t < until:
            self.run(300)
        for finding in unsettled:
            self.oracle.find(*finding)
        self.oracle.check_writes()
        return self.oracle.findings
