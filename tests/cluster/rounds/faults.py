"""Executes the faults of one round, and records the damage."""

import contextlib
import random
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from shmcache.errors import ShmcacheError
from shmcache.protocol.wire.slot_owners import text_of
from tests.cluster.rounds.machine import AGENT_PORT, CLIENT_PORT, RELAY_PORT, SMALLER_MEMORY_BYTES, send
from tests.cluster.rounds.plans import EARLY_CONDITIONS, ROLES
from tests.cluster.rounds.promises import Damage
from tests.cluster.rounds.site import FAILOVER_S, SLACK_S
from tests.support.firewall import dropping
from tests.support.replica_set import SETTLE_S, agent_call

_PHASE_S_MAX = 5 + SLACK_S
"""A condition may keep a phase from being reached. The round then goes on without it."""
_DIRECTIONS = {"drops incoming packets": "ba", "drops outgoing packets": "ab", "isolated": "both"}
_PORTS = {
    "client port blocked": CLIENT_PORT,
    "relay ports blocked": f"{RELAY_PORT}-{RELAY_PORT + 1}",
    "agent port blocked": AGENT_PORT,
}


class Faults:
    """`roles`: each set's machines in the order of ROLES."""

    def __init__(self, site, plan, roles):
        self._site, self._plan, self._roles = site, plan, roles
        self._pick, self.damage = random.Random(plan.seed), Damage(site.layout, plan)
        self._syncs = {machine: machine.syncs() for machine in site.machines.values()}
        self._conditions, self._stall = contextlib.ExitStack(), contextlib.ExitStack()
        self.move = None
        """The process of `cluster move-slots`."""

    def strike(self, moving_slots, copied_bytes, traffic):
        """`copied_bytes`: about what the phase transfers."""
        plan = self._plan
        early = [one for one in plan.conditions if one.kind in EARLY_CONDITIONS]
        for condition in early:
            self._begin(condition)
        with self._stall:
            if plan.phase is not None:
                self._reach(plan.phase, moving_slots, copied_bytes)
            for condition in plan.conditions:
                if condition not in early:
                    self._begin(condition)
            if plan.mishap is not None:
                self._suffer(plan.mishap)
            if plan.restart is not None:
                self._stop(plan.restart, traffic)
        if plan.restart is not None and not plan.restart.stays_down:
            away = {node for node, kind in self.damage.troubles if kind == "away"}
            for node in self.damage.stopped - away:
                self._site.machines[node.name].begin_start()

    def end_conditions(self):
        self._conditions.close()

    def _victim(self, name, role):
        machines = self._roles[name]
        return machines[min(ROLES.index(role), len(machines) - 1)]

    def _note_standbys(self):
        for name, (primary, *_) in self._roles.items():
            if not primary.knows_standby():
                self.damage.lacked_standby.add(name)

    # --- conditions ------------------------------------------------------------------------------------

    def _begin(self, condition):
        self._note_standbys()
        if condition.set:
            machine = self._victim(condition.set, condition.role)
            self._impair(machine, condition.kind)
            if condition.kind != "full disk" or machine.plan.persistence != "none":
                self.damage.troubles.append((machine.plan, condition.kind))
        else:
            self._impair_service(condition.kind)

    def _impair(self, machine, kind):
        site, undo, number = self._site, self._conditions.callback, machine.host.number
        if kind == "away":
            machine.stop(is_graceful=self._pick.random() < 0.5)
        elif kind in ("full disk", "full /dev/shm"):
            disk = machine.disk if kind == "full disk" else machine.shm
            undo(disk.free)
            # The node may take the last page first.
            with contextlib.suppress(OSError):
                disk.fill()
        elif kind in _PORTS:
            self._conditions.enter_context(dropping(machine.host.namespace, f"tcp dport {_PORTS[kind]}"))
        else:
            undo(site.wires.heal)
            if kind in _DIRECTIONS:
                site.wires.isolate(number, _DIRECTIONS[kind])
            elif kind == "cut off from etcd":
                site.wires.wire(number, site.etcd_host.number).partition()
            else:
                peer = next(one for one in self._roles[machine.plan.set] if one is not machine)
                site.wires.wire(number, peer.host.number).partition("ab")

    def _impair_service(self, kind):
        site, undo = self._site, self._conditions.callback
        hosts = [machine.host for machine in site.machines.values()]
        match kind:
            case "etcd is full":
                site.etcd_admin.raise_nospace(True)
                undo(site.etcd_admin.raise_nospace, False)
            case "etcd denies writes":
                site.etcd_admin.deny_writes(True)
                undo(site.etcd_admin.deny_writes, False)
            case "etcd is down":
                site.etcd.kill()
                undo(site.restart_etcd)
            case "etcd's replies are lost":
                # Handshakes and acknowledgements pass, so every request arrives.
                replies = f"ip saddr {site.etcd_host.address} tcp flags & psh == psh"
                for host in hosts:
                    self._conditions.enter_context(dropping(host.namespace, replies))
            case "DNS times out for nodes" | "DNS times out for all":
                site.dns.ignore(*(host.address for host in hosts + [site.own_host] * kind.endswith("all")))
                undo(site.dns.ignore)

    # --- phases ----------------------------------------------------------------------------------------

    def _reach(self, phase, moving_slots, copied_bytes):
        machine = self._victim(phase.set, phase.role)
        if phase.kind == "in a full sync":
            machine.stop(is_graceful=False)
            machine.lose("memory and disk")
            self.damage.resynced.add(machine.plan)
            self.damage.troubles = [one for one in self.damage.troubles if one != (machine.plan, "away")]
            is_stalled = self._stall_after(machine, copied_bytes)
            machine.begin_start()
            self._await(lambda: is_stalled() or not machine.is_starting_or_running)
            return
        is_stalled = self._stall_after(machine, copied_bytes) if phase.kind == "receives slots" else bool
        words = "move-slots", text_of(moving_slots), "--to", phase.set, "--ignore-memory"
        self.move = self._site.command(*words)
        seconds = SETTLE_S if self.damage.completes_move() else _PHASE_S_MAX
        self._await(lambda: is_stalled() or self.move.poll() is not None, seconds)

    def _stall_after(self, machine, copied_bytes):
        """Holds a transfer to this machine part of the way. Renewals and published logs still pass."""
        quota = int(copied_bytes * self._pick.uniform(0.3, 0.9))
        data = f"tcp sport {RELAY_PORT} quota over {quota} bytes"
        return self._stall.enter_context(dropping(machine.host.namespace, data))

    def _await(self, is_reached, seconds=_PHASE_S_MAX):
        until = time.monotonic() + seconds
        while not is_reached() and time.monotonic() < until:
            time.sleep(0.1)
        # The receiver applies what has arrived.
        time.sleep(0.2)

    def end_move(self, timeout_s):
        """Returns the command's exit code and output; the code is None if it still runs."""
        try:
            output = self.move.communicate(timeout=timeout_s)[0]
        except subprocess.TimeoutExpired:
            return None, ""
        return self.move.returncode, output.strip()

    # --- mishaps and restarts --------------------------------------------------------------------------

    def _suffer(self, mishap):
        machine, process = self._victim(mishap.set, mishap.role), mishap.kind.split()[0]
        if mishap.kind == "planned failover":
            with contextlib.suppress(ShmcacheError):
                primary = self._roles[mishap.set][0]
                agent_call(primary.node, "hand_over", to="" if machine is primary else machine.name)
        elif mishap.kind == "clock jumps":
            machine.clock.jump(self._pick.choice([-3600, -2, 2, 3600]))
        elif mishap.kind.endswith("is killed"):
            send(machine.processes(process)[:1], signal.SIGKILL)
        else:
            paused = machine.processes() if process == "host" else machine.processes(process)[:1]
            send(paused, signal.SIGSTOP)
            time.sleep(FAILOVER_S * self._pick.choice([0.7, 1, 1.1, 1.5]))
            send(reversed(paused), signal.SIGCONT)

    def _stop(self, restart, traffic):
        site, damage = self._site, self.damage
        if restart.who in ROLES:
            victims = [self._victim(restart.set, restart.who)]
        else:
            victims = site.members(restart.set) if restart.who == "set" else list(site.machines.values())
        if restart.loses == "all but the archives":
            traffic.stop()
            if self.move is not None:
                self.move.wait()
            for machine in victims:
                machine.persist(saves=True, archives=True)
        self._note_standbys()
        with ThreadPoolExecutor(len(victims)) as pool:
            list(pool.map(lambda machine: machine.stop(is_graceful=restart.is_graceful), victims))
        damage.stopped = {machine.plan for machine in victims}
        damage.resynced |= {one.plan for one, before in self._syncs.items() if one.syncs() > before}
        for machine in victims:
            machine.lose(restart.loses)
            if restart.has_smaller_limit:
                machine.node.options["memory"] = SMALLER_MEMORY_BYTES
            if restart.stays_down:
                damage.troubles.append((machine.plan, "down"))
        if restart.loses == "all but the archives":
            site.replace_etcd()
