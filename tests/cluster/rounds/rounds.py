"""The rounds of one seed, on one cluster. `runs.py` starts this program in a sandbox.

Arguments: a directory for logs, the seed, and the numbers of its rounds. It prints a line for each round.
"""

import os
import random
import sys
import time
import traceback
from pathlib import Path

from shmcache._engine import SLOT_COUNT
from tests.cluster.rounds import data, oracles
from tests.cluster.rounds.faults import Faults
from tests.cluster.rounds.machine import MEMORY_BYTES
from tests.cluster.rounds.oracles import SETTLE_S, Finding
from tests.cluster.rounds.plans import plan
from tests.cluster.rounds.site import FAILOVER_S, Site
from tests.cluster.rounds.traffic import LocalWriter, LockHolder, Traffic, Writer

_BATCHES_KEPT = 2
_READS_JUDGED = 30
_MOVE_S_MAX = 4 * SETTLE_S
_EFFECT_S = 1.2 * FAILOVER_S
"""Until then, a write may succeed only because a fault has not had its effect yet."""


class Rounds:
    def __init__(self, site):
        self._site, self._batches = site, []
        self._start_all()
        oracles.await_health(site)

    def run(self, number, plan):
        """Returns a note on what was checked. Raises Finding."""
        site, pick = self._site, random.Random(plan.seed)
        owners = self._owners()
        moving = self._moving_slots(plan, owners, pick)

        def sets_of(slot):
            return (owners[slot], plan.target) if slot in moving else (owners[slot],)

        deleted = self._renew_data(number, plan, owners, pick)
        keys = [key for batch in self._batches for key in batch]
        oracles.await_equal_nodes(site)
        for machine in site.machines.values():
            machine.persist(saves=plan.saves)
        faults = Faults(site, plan, oracles.await_health(site))
        faults.damage.moves_huge_slot = any(
            sum(key.bytes for key in keys if key.slot == slot) > MEMORY_BYTES // 2
            for slot in moving & {key.slot for key in keys if key.size == "ballast"}
        )
        with site.connect(SETTLE_S) as client:
            traffic = Traffic(site, writers := list(self._writers(number, sets_of, pick)))
            copied = (key for key in keys if plan.phase and sets_of(key.slot)[-1] == plan.phase.set)
            copied_bytes = sum(key.bytes for key in copied if key.slot in moving or not moving)
            faults.strike(sum(1 << slot for slot in moving), min(copied_bytes, MEMORY_BYTES // 2), traffic)
            self._judge_service(client, faults.damage, writers)
            faults.end_conditions()
            self._recover(faults)
            traffic.stop()
        oracles.check_calls(traffic)
        oracles.await_equal_nodes(site)
        with site.connect(SETTLE_S) as client:
            missing, safe = oracles.check_keys(client, faults.damage, keys, deleted, sets_of)
            oracles.check_traffic(client, faults.damage, traffic)
        self._batches = [[key for key in batch if key not in missing] for batch in self._batches]
        acknowledged = sum(len(one.results) for one in writers)
        local, served = (sum(getattr(one, name) for one in traffic.readers) for name in ("local", "served"))
        if served >= _READS_JUDGED and local < served / 5:
            raise Finding("liveness", f"only {local} of {served} reads through libshmcache were local")
        reads = f"{local} of {served} reads local"
        return f"{safe} of {len(keys)} keys safe, {len(missing)} gone, {acknowledged} writes, {reads}"

    def _owners(self):
        owners, (first, *others) = self._site.survey(SETTLE_S).owners, self._site.layout.sets
        return list(owners.by_slot) if others else [first] * SLOT_COUNT

    def _moving_slots(self, plan, owners, pick):
        """Half of the other set's."""
        if plan.target is None:
            return set()
        slots = [slot for slot, name in enumerate(owners) if name != plan.target]
        first = pick.randrange(len(slots) // 2)
        return set(slots[first : first + len(slots) // 2])

    def _renew_data(self, number, plan, owners, pick):
        """Replaces the oldest keys and the ballast. Returns the names of the deleted keys."""
        old, self._batches = self._batches, self._batches[1 - _BATCHES_KEPT :]
        self._batches = [[key for key in batch if key.size != "ballast"] for batch in self._batches]
        kept = {key for batch in self._batches for key in batch}
        deleted, new = [key.name for batch in old for key in batch if key not in kept], []
        with self._site.connect(SETTLE_S) as client:
            if deleted:
                client.with_options(ack=0).delete(*deleted)
            if any(key.size == "ballast" for batch in old for key in batch):
                oracles.await_returned_loans(self._site)
            for name in self._site.layout.sets:
                keys = data.batch(
                    pick,
                    f"r{number}{name}",
                    lambda slot, name=name: owners[slot] == name,
                    is_skewed=plan.is_skewed,
                    ballast_bytes=MEMORY_BYTES * plan.fills_cache,
                )
                stored = data.write(client.with_options(ack="standby", ack_timeout=SETTLE_S), keys)
                if len(stored) < len(keys) and not (
                    plan.fills_cache and self._site.layout.policy == "noeviction"
                ):
                    raise Finding(
                        "liveness", f"OOM at {keys[len(stored)]}, although there is room or a victim"
                    )
                new += stored
        self._batches.append(new)
        return deleted

    def _writers(self, number, sets_of, pick):
        """For the slots that stay in each set, and for those that move."""
        site = self._site
        for sets in sorted(set(map(sets_of, range(SLOT_COUNT)))):
            ack = 1 if all(len(site.members(name)) > 1 for name in sets) else "standby"
            common = f"w{number}{''.join(sets)}", sets, sets_of, ack
            yield Writer(site.url, *common)
            if pick.random() < 0.5:
                yield LockHolder(site.url, *common)
            elif len(sets) == 1:
                yield LocalWriter(pick.choice(site.members(sets[0])), *common)

    def _judge_service(self, client, damage, writers):
        site, plan = self._site, damage.round
        for name in filter(damage.promised_acks, site.layout.sets):
            troubled = {node for node, _ in damage.troubles}
            for machine in site.members(name):
                if machine.plan not in troubled and (error := machine.await_start()):
                    raise Finding("liveness", f"{machine} does not start: {str(error)[-500:]}")
        struck_at = time.monotonic()
        if plan.conditions or plan.mishap:
            time.sleep(_EFFECT_S)
        for name in site.layout.sets:
            key = next(one.key for one in writers if one.sets == (name,))
            oracles.check_service(site, client, damage, name, key, struck_at)
        if plan.conditions:
            oracles.check_causes(site, damage)

    def _start_all(self):
        machines = self._site.machines.values()
        for machine in machines:
            machine.await_start()
            if not machine.runs:
                machine.stop(is_graceful=False)
                machine.begin_start()
        for machine in machines:
            if error := machine.await_start():
                raise Finding("liveness", f"{machine} does not start: {str(error)[-500:]}")

    def _recover(self, faults):
        site = self._site
        for machine in site.machines.values():
            machine.await_start()
            if machine.node.options["memory"] != MEMORY_BYTES and machine.runs:
                with site.redis(machine, SETTLE_S) as port:
                    port.config_set("maxmemory", MEMORY_BYTES)
            machine.node.options["memory"] = MEMORY_BYTES
        self._start_all()
        if faults.move is not None:
            code, output = faults.end_move(_MOVE_S_MAX)
            if code is None:
                raise Finding("liveness", f"move-slots does not end within {_MOVE_S_MAX:.0f} s")
            if code and faults.damage.completes_move():
                raise Finding("liveness", f"move-slots ends with {code}: {output}")
        oracles.await_health(site)


def run(site, seed, plans, logs):
    rounds = None
    for number, one in plans.items():
        began, head = time.time(), f"seed {seed}, round {number}"
        try:
            rounds = rounds or Rounds(site)
            note = rounds.run(number, one)
        except Exception as error:
            text = str(error) if isinstance(error, Finding) else f"error: {traceback.format_exc()!r}"
            logs.mkdir(parents=True, exist_ok=True)
            for machine in site.machines.values():
                (logs / f"{machine}.log").write_text(machine.node.log())
            print(f"FINDING {head} at {began:.1f} [{one}] {' '.join(text.split())}", flush=True)
            return
        print(f"passed {head} [{one}] {note}, {time.time() - began:.1f} s", flush=True)


def main(logs, seed, *numbers):
    layout, rounds = plan(int(seed))
    plans = {number: rounds[number] for number in map(int, numbers)}
    print(f"seed {seed}: {layout}", flush=True)
    site = Site(layout, shifts_clocks=any("clock jumps" in str(one) for one in plans.values()))
    run(site, seed, plans, Path(logs))
    # The end of the sandbox kills all nodes at once, which is quicker than stopping them.
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
