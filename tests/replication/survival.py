"""Three real instances whose options never change, their faults, and the oracle of which copy survives."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import shmcache
from cli.replication import relay_call
from shmcache.errors import ConfigError, ReadOnly, ShmcacheError
from shmcache.limits import ROLE_CHANGE_WAIT_S
from shmcache.persistence.lifecycle.markers import read_ancestry
from shmcache.replication.succession.ancestry import Stored, unpack
from tests.persistence.calls import execute
from tests.persistence.test_aside import durable, lose_disk, power_off, sets_of, wait_saved
from tests.replication.pairs import role
from tests.support.instance import CheckFailed, WaitTimeout, instance_folder, wait_until
from tests.support.signals import stopped, suspend

WAIT_S = float(os.environ.get("SURVIVAL_WAIT_S", 60))
SMALL = {"memory": "16MB", "log_size": "1MB", "log_level": "info"}
FAULTS = []


def fault(method):
    FAULTS.append(method.__name__)
    return method


def status(node):
    return relay_call(node.name, "replicas", timeout=WAIT_S)


def switch_over(primary, to):
    def attempt():
        """On a busy machine, the target may count as disconnected for a moment."""
        try:
            return relay_call(primary.name, "switchover", {"to": to}, WAIT_S)
        except ConfigError as error:
            if "connected replicas" not in str(error):
                raise

    wait_until(attempt, WAIT_S, "the switchover")


def takes_writes(node):
    with contextlib.suppress(ReadOnly):
        return execute(node, "DEL", "absent") == 0


@contextlib.contextmanager
def taking_over(node):
    """A role change that replies late may have stopped waiting for the worker or the disk."""

    def is_stored():
        stored = unpack(Stored, read_ancestry(node.options["data_dir"]))
        return stored and stored.upstream is None

    began = time.monotonic()
    yield
    if time.monotonic() - began >= ROLE_CHANGE_WAIT_S:
        wait_until(lambda: takes_writes(node) and is_stored(), WAIT_S, "the new role")


def keys_of(node):
    return set(execute(node, "KEYS", "*"))


def keys_in(saved):
    """As the manual says: serve a copy of the set."""
    with instance_folder(**SMALL, listen="") as rescue:
        return keys_of(rescue.start(data_dir=shutil.copytree(saved, rescue.folder / "data")))


def eventually(check):
    """The result of `check`, once its assertions hold."""
    until = time.monotonic() + WAIT_S
    while True:
        try:
            return check()
        except (AssertionError, ShmcacheError) as error:
            if time.monotonic() > until:
                raise CheckFailed(str(error)) from error
        time.sleep(0.1)


@contextlib.contextmanager
def three_instances(seed, **options):
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(instance_folder(**SMALL | options)) for _ in range(3)]
        trio = Trio(seed, nodes)
        try:
            for node in nodes:
                upstream = "" if node is nodes[0] else nodes[0].tcp
                node.start(**durable(node.folder / "data", replica_of=upstream))
            trio.repair()
            yield trio
        except Exception as error:
            error.add_note(f"seed {seed}: {'; '.join(trio.story)}")
            for node, letter in trio.letters.items():
                print(f"{letter} at {node.options['listen']}:", *node.log().splitlines()[-40:], sep="\n")
            raise


class Trio:
    """Between rounds, two replicas follow `primary` directly, and all three have the keys in `served`."""

    def __init__(self, seed, nodes):
        self.pick, self.nodes, self.primary = random.Random(seed), nodes, nodes[0]
        self.letters = dict(zip(nodes, "abc", strict=True))
        self.served, self.at_risk = set(), set()
        """Acknowledged writes. Only those at risk may end in `aside/`."""
        self.rival = None
        """It may lead instead of the primary, or beside it with a visible conflict."""
        self.story, self.counts, self._numbers = [], Counter(), itertools.count()

    def strike(self, name):
        self.story.append(f"\n{name}")
        self.counts[name] += 1
        getattr(self, name)()

    # --- the oracle ----------------------------------------------------------------------------------
    def judge(self):
        leaders = eventually(self._leaders)
        self.counts["conflicts"] += len(leaders) > 1
        self._find_writes(leaders)

    def _leaders(self):
        found = {node: status(node) for node in self.nodes}
        leaders = [node for node in self.nodes if found[node]["role"] == "primary"]
        names = [self.letters[node] for node in leaders]
        assert leaders and {*leaders} <= {self.primary, self.rival}, f"the primaries are {names}"
        keys = {node.tcp: keys_of(node) for node in self.nodes}
        for node, one in found.items():
            letter = self.letters[node]
            if one["conflicts"]:
                assert self.rival, f"{letter} has a needless conflict: {one['conflicts']}"
            elif node in leaders:
                assert len(leaders) == 1, f"the primaries are {names}, and {letter} shows no conflict"
            else:
                assert one["links"] and one["links"][0]["caught_up"], f"{letter} lags: {one['links']}"
                assert keys[node.tcp] == keys[one["upstream"]], f"{letter} differs from its upstream"
        return leaders

    def _find_writes(self, leaders):
        for node in leaders:
            assert not (lost := self.served - keys_of(node)), f"{self.letters[node]} lacks {sorted(lost)}"
        missing, loaded = self.at_risk.difference(*map(keys_of, leaders)), set()
        self.at_risk -= missing
        self.counts["writes found in aside/"] += len(missing)

        def load_sets():
            sets = {path for node in self.nodes for path in sets_of(node) if path.name[0] != "."}
            for path in sorted(sets - loaded, key=lambda path: path.name, reverse=True):
                # Retention may delete an older set meanwhile.
                with contextlib.suppress(OSError):
                    missing.difference_update(keys_in(path) if missing else ())
                    loaded.add(path)
            assert not missing, f"neither served nor in aside/: {sorted(missing)}"

        eventually(load_sets)

    def repair(self):
        """Apply the remedies that the status names, and point the replicas at the primary."""
        if self.rival:
            eventually(self._choose_primary)
        self.rival = None
        for node in self.replicas():
            if (found := status(node))["conflicts"] or found["upstream"] != self.primary.tcp:
                self._call(node, "replicate", primary=self.primary.tcp)
        eventually(self._leaders)
        self.served |= self._write(self.primary)
        self._find_writes(eventually(self._leaders))
        self.served, self.at_risk = self.served | self.at_risk, set()

    def _choose_primary(self):
        leaders = self._leaders()
        if self.primary not in leaders:
            self.primary, self.rival = self.rival, self.primary
        if len(leaders) > 1:
            assert "`shmcache demote ADDRESS`" in str(status(self.rival)["conflicts"])
            self._call(self.rival, "demote", primary=self.primary.tcp)
        elif status(self.primary)["paused"]:
            self.counts["pauses"] += 1
            self._call(self.primary, "promote")
        assert role(self.primary) == "primary"

    # --- steps ---------------------------------------------------------------------------------------
    def replicas(self):
        return self.pick.sample([node for node in self.nodes if node is not self.primary], 2)

    def _tell(self, step, node):
        self.story.append(f"{step} {self.letters[node]}")
        return node

    def _call(self, node, call, **arguments):
        return relay_call(self._tell(call, node).name, call, arguments, WAIT_S)

    def _power_off(self, node):
        power_off(self._tell("power off", node))

    def _start_all(self):
        for node in self.pick.sample(self.nodes, 3):
            if node.process is None:
                self._tell("start", node).start()

    def _write(self, node):
        key = b"%d" % next(self._numbers)
        assert execute(node, "SET", key, 1)
        return {key}

    @contextlib.contextmanager
    def _writing(self, acknowledged):
        """At the present primary, until its first error."""
        done = threading.Event()

        def write():
            with contextlib.suppress(ShmcacheError):
                while not done.wait(0.005) and client.set(key := b"%d" % next(self._numbers), 1):
                    acknowledged.add(key)

        with shmcache.connect(self.primary.url, timeout=1) as client, ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                done.set()
                writer.result()

    def _promote(self, node):
        with taking_over(node):
            self._call(node, "promote", needs_complete=True)
        self.primary = node
        return self._write(node)

    def _connected_replica(self):
        node = self.replicas()[0]
        wanted = status(node)["replica_id"], True
        wait_until(
            lambda: (
                wanted in [(one["replica"], one["connected"]) for one in status(self.primary)["replicas"]]
            ),
            WAIT_S,
        )
        return node

    # --- faults --------------------------------------------------------------------------------------
    @fault
    def promotion(self):
        """The primary runs, and takes writes until it is fenced."""
        with self._writing(self.at_risk):
            self.served |= self._promote(self.replicas()[0])

    @fault
    def failover(self):
        with self._writing(self.at_risk):
            time.sleep(self.pick.random() / 20)
            self._power_off(self.primary)
        self._replace_primary(self.replicas()[0])

    def _replace_primary(self, node):
        self.served |= self._promote(node)
        if self.pick.random() < 0.3:
            self._power_off(node)
        self._start_all()

    @fault
    def frozen_primary(self):
        former = self.primary
        with self._writing(self.at_risk):
            with stopped(former.pid, *former.child_pids()):
                self.served |= self._promote(self.replicas()[0])
            wait_until(lambda: role(former) == "replica", WAIT_S, "the fence")

    @fault
    def unreplicated_writes(self):
        suspend(self.primary.child_pid("relay"))
        self.at_risk |= self._write(self.primary)
        self._power_off(self.primary)
        self._replace_primary(self.replicas()[0])

    @fault
    def stale_successor(self):
        """The other replica has writes that the promoted one lacks."""
        stale, other = self.replicas()
        wait_saved(stale)
        self._power_off(stale)
        self.at_risk |= self._write(self.primary)
        wait_until(lambda: self.at_risk <= keys_of(other), WAIT_S)
        self._power_off(self.primary)
        self._replace_primary(stale.start())

    @fault
    def switchover(self):
        target = self._connected_replica()
        with self._writing(self.served), taking_over(target):
            switch_over(self._tell("switchover", self.primary), target.tcp)
        self.primary = self._tell("to", target)
        self.served |= self._write(target)

    @fault
    def interrupted_switchover(self):
        source, self.rival = self.primary, self._connected_replica()
        victims = self.pick.choice([[source], [self.rival], [source, self.rival]])
        delay_s, is_reboot = self.pick.choice([0, 0.003, 0.01, 0.03]), self.pick.random() < 0.7
        relays, begun = (
            [node.child_pid("relay") for node in victims],
            source.log().count("switchover started"),
        )
        with self._writing(self.served), ThreadPoolExecutor(1) as pool:
            pool.submit(relay_call, source.name, "switchover", {"to": self._tell("to", self.rival).tcp}, 1)
            with contextlib.suppress(WaitTimeout):
                wait_until(lambda: source.log().count("switchover started") > begun, 1, pause_s_max=0.001)
            time.sleep(delay_s)
            for pid in relays:
                os.kill(pid, signal.SIGSTOP if is_reboot else signal.SIGKILL)
            for node in victims:
                self._power_off(node) if is_reboot else self._tell("kill the relay of", node)
        self._start_all()
        assert len(eventually(self._leaders)) == 1, "a switchover has left two primaries"

    @fault
    def reboot(self):
        self._reboot([self.pick.choice([self.primary, *self.nodes])])

    @fault
    def reboot_of_all(self):
        self._reboot(self.pick.sample(self.nodes, 3))

    def _reboot(self, nodes):
        with self._writing(self.served):
            for node in nodes:
                self._power_off(node)
        self._start_all()

    @fault
    def warm_restart(self):
        assert self._tell("stop", self.pick.choice([self.primary, *self.nodes])).stop() == 0
        self._start_all()

    @fault
    def lost_disk(self):
        for node in self.nodes:
            wait_saved(node)
        lose_disk(node := self._tell("wipe", self.pick.choice([self.primary, *self.nodes])))
        if node is self.primary and (node.options["replica_of"] or self.pick.random() < 0.5):
            self.served |= self._promote(self.replicas()[0])
            self._call(
                next(one for one in self.replicas() if one.process), "replicate", primary=self.primary.tcp
            )
        elif node is self.primary:
            # It returns as an empty primary.
            self.served, self.at_risk = set(), self.served
        self._start_all()

    @fault
    def rival_promotions(self):
        self._power_off(self.primary)
        for node in (rivals := self.replicas()):
            self.at_risk |= self._promote(node)
        self.primary, self.rival = self.pick.sample(rivals, 2)
        self._start_all()
