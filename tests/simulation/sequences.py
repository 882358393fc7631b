"""All sequences of operator steps on the pure rules: `python -m tests.simulation.sequences DEPTH [memory]`.

`b` and `c` begin as replicas of `a`. After each step, every primary writes, the instances that reach each
other talk until nothing changes, and the promises are checked. Then each conflict's remedies are tried.

Messages have one order, handshakes first, a replica always has its upstream's current list of members, and
the clocks agree. `survival.py` covers races, unfinished syncs and the files.
"""

import gc
import sys
import time
from collections import Counter
from itertools import permutations
from typing import NamedTuple

from shmcache.replication.succession.rules import diverge, kinds
from tests.simulation import model

A, B, C, SPARE = (f"tcp://{name}:1" for name in "abcx")
ROUNDS_MAX = 10


class World:
    __slots__ = "conflicts", "isolated", "nodes", "now"

    def __init__(self, nodes, isolated=frozenset(), now=10, conflicts=()):
        self.nodes, self.isolated, self.now, self.conflicts = nodes, isolated, now, conflicts

    def after(self, action, *arguments):
        world = World({**self.nodes}, self.isolated, self.now + 10, self.conflicts)
        getattr(world, action)(*arguments)
        return world

    def reaches(self, one, other):
        return one not in self.isolated and other not in self.isolated

    def leads_back(self, name, upstream):
        """As `lineage.py`."""
        for _ in self.nodes:
            if not upstream or not self.reaches(name, upstream):
                break
            if (upstream := self.nodes[upstream].upstream) == name:
                return True
        return False

    def is_linked(self, name, upstream):
        is_refused = (name, upstream) in self.conflicts
        return self.nodes[name].upstream == upstream and self.reaches(name, upstream) and not is_refused

    # --- the alphabet --------------------------------------------------------------------------------
    def steps(self):
        yield ("heal",)
        for name, node in self.nodes.items():
            for action in ("promote", "detach", "lose_disk", "stranger", "isolate"):
                yield action, name
            if node.has_files:
                yield "copy", name
                for how in ("reboot", "cold", "restore"):
                    yield "start", name, how
        for name, other in permutations(self.nodes, 2):
            yield "replicate", name, other
            if self.nodes[name].upstream is None and self.is_linked(other, name):
                for outcome in ("completed", "request lost", "reply lost"):
                    yield "switchover", name, other, outcome

    def heal(self):
        self.isolated = frozenset()

    def isolate(self, name):
        self.isolated = frozenset(self.nodes if self.isolated - {name} else {name})

    def promote(self, name):
        """With --accept-loss."""
        self.nodes[name] = model.promote(self.nodes[name], self.now)
        for (one, other), kind in self.conflicts.items():
            if (one, kind) == (name, "unrelated"):
                self.nodes[name] = model.release(self.nodes[name], other)

    def detach(self, name):
        """REPLICAOF NO ONE."""
        node = self.nodes[name]
        asked = {node.upstream, node.terms[-1].address} - {"", name} if node.upstream else ()
        answering = [one for one in asked if self.reaches(name, one)]
        if not (answering or node.ancestry.is_tentative):
            return self.promote(name)
        self.nodes[name] = model.split(node, self.now)
        for one in answering:
            self.nodes[one] = model.release(self.nodes[one], name)

    def replicate(self, name, upstream):
        if not self.leads_back(name, upstream) and not self.is_linked(name, upstream):
            self.nodes[name] = model.demote(self.nodes[name], upstream)

    def switchover(self, name, target, outcome):
        """A message is lost because the target is isolated at that moment."""
        node = self.nodes[name] = model.grant(self.nodes[name], target, self.now)
        if node.ancestry.grant.replica_id != target:
            return
        if outcome != "request lost":
            self.nodes[target] = model.begin_term(self.nodes[target], self.now, node.ancestry.grant.term)
        if outcome == "completed":
            self.nodes[name] = model.yield_to(node, self.nodes[target])
        else:
            self.isolate(target)

    def start(self, name, how):
        """With unchanged options. A reboot costs a primary its last write; a restore, all but the first."""
        self.nodes[name] = model.boot(self.nodes[name], how, self.now)

    def lose_disk(self, name):
        """An heir takes over. If a cycle refuses the start, the operator removes `--replica-of`."""
        node = self.nodes[name]
        if self.leads_back(name, node.configured):
            heir = self.nodes[node.configured]
            is_outdated = any(
                (tails := diverge(heir.terms, one.terms)) and "promotion" in kinds(tails[1])
                for one in self.nodes.values()
                if one.upstream is None and self.reaches(one.address, heir.address)
            )
            if not (heir.configured or is_outdated) and heir.upstream == heir.terms[-1].address == name:
                self.nodes[heir.address] = model.promote(heir, self.now)
        configured = "" if self.leads_back(name, node.configured) else node.configured
        self.nodes[name] = model.empty(name, configured, node.has_files, self.now)

    def stranger(self, name):
        self.nodes[name] = model.stranger(name, self.nodes[name].has_files, self.now)

    def copy(self, name):
        """A drill at the spare address. It need not stay, because it can never contact the others."""
        copy = model.boot(self.nodes[name], "copy", self.now, SPARE)
        contacts = copy.upstream or model.audience(model.begin_term(copy, self.now))
        assert not contacts, "drill: the copy, or its promoted replica, contacts the original"

    # --- between two steps ---------------------------------------------------------------------------
    def settle(self):
        nodes, heard = self.nodes, {}
        for name, node in nodes.items():
            if node.upstream is None and not node.ancestry.grant:
                nodes[name] = model.write(node, self.now + 1)
        connected = [name for name in nodes if name not in self.isolated]
        for _ in range(ROUNDS_MAX):
            before, self.conflicts = {**nodes}, {}
            for name in connected:
                if (upstream := nodes[name].upstream) not in connected:
                    continue
                if not (nodes[upstream].upstream and self.leads_back(name, upstream)):
                    self._meet(model.handshake, name, upstream)
                elif nodes[name].ancestry.is_tentative:
                    nodes[name] = model.leave_cycle(nodes[name], self.now + 2)
                else:
                    self.conflicts[name, upstream] = "cycle"
            for name in connected:
                for other in () if nodes[name].upstream else model.audience(nodes[name]):
                    if (
                        other in connected
                        and nodes[name].upstream is None
                        and not self.is_linked(other, name)
                    ):
                        self._meet(model.announce, name, other, heard.get((name, other), ()))
                        heard[name, other] = nodes[other].ancestry.members
            if nodes == before:
                return self
        raise AssertionError("role: it does not settle")

    def _meet(self, talk, name, other, *more):
        self.nodes[name], self.nodes[other], conflict = talk(self.nodes[name], self.nodes[other], *more)
        if conflict:
            self.conflicts[name, other] = conflict

    def check(self):
        primaries = [name for name, one in self.nodes.items() if not (one.upstream or name in self.isolated)]
        for name, other in permutations(primaries, 2):
            own, theirs = self.nodes[name].truth, self.nodes[other].truth
            assert not own.succeeds(theirs), "primaries: a former one is not fenced"
            if (name, other) not in self.conflicts and (other, name) not in self.conflicts:
                assert own.family != theirs.family, "primaries: related ones coexist unnoticed"
                is_replaced = own.promotions and other in own.replaced and theirs.origin != "split"
                assert not is_replaced, "primaries: one in the place of a former one is not noticed"
        for (name, other), kind in self.conflicts.items():
            for step in self._remedies(name, other, kind):
                world = self.after(*step).settle()
                assert world.conflicts.get((name, other)) != kind, f"remedy: {step[0]} leaves '{kind}'"
                kept = step[-1]
                # A third instance may be the rightful successor of both.
                is_kept = self.nodes[kept].writes <= world.nodes[kept].writes
                is_kept |= world.nodes[kept].upstream not in (name, other)
                assert is_kept, f"remedy: {step[0]} for '{kind}' drops the chosen data"

    @staticmethod
    def _remedies(name, other, kind):
        """As the messages say. The last argument is the instance whose data stay."""
        if kind in ("refused", "rival", "restored"):
            yield "replicate", name, other
        if kind in ("unrelated", "restored"):
            yield "replicate", other, name
        if kind in ("refused", "unrelated", "cycle"):
            yield "promote", name

    # --- equal states --------------------------------------------------------------------------------
    def key(self):
        """Equal if worlds differ only in ids, in times of the same order, or by exchanging `b` and `c`."""
        times = {0}.union(*(_parts(node)[3] for node in self.nodes.values()))
        rank = {at: number for number, at in enumerate(sorted(times))}
        return min(self._describe(order, rank) for order in ((A, B, C), (A, C, B)))

    def _describe(self, order, rank):
        labels, nodes = (
            {name: at for at, name in enumerate((*order, "", None))},
            [*map(self.nodes.get, order)],
        )
        a, b, c = (node.writes for node in nodes)
        words = [*sorted({(one in a) + 2 * (one in b) + 4 * (one in c) for one in a | b | c}), 255]
        for node in nodes:
            numbers, names, sets, times = _parts(node)
            words += node.address in self.isolated, *numbers, *map(rank.get, times)
            words += [labels.setdefault(name, len(labels)) for name in names]
            for names in sets:
                words += *sorted([labels.setdefault(name, len(labels)) for name in names]), 255
        return bytes(words)


@model.cached
def _parts(node):
    """All of a node that can affect the future: numbers, names, sets of names, and times."""
    own, truth = node.ancestry, node.truth
    numbers = [len(own.terms), bool(own.grant), own.is_forced, own.is_tentative, node.is_named]
    numbers += truth.origin.encode()
    names = [node.configured, node.upstream, truth.family]
    times = [node.seen_ms, node.stamp >> 16, min(node.writes, default=0) >> 16]
    for term in (*own.terms, *(own.grant or ())[:1]):
        numbers += *term.kind.encode(), term.epoch, bool(term.name), term.is_exact, term.has_ended
        names += term.id, term.address
        times += term.began_ms, term.seen_ms, term.is_exact and term.stamp >> 16
        numbers.append(term.is_exact and term.stamp & 1)
    sets = {*own.members, node.address}, truth.promotions, truth.restores, truth.replaced
    return (*numbers, node.stamp & 1), names, sets, times


class Level(NamedTuple):
    sequences: int
    """Of this length."""
    states: int
    """The new ones that were expanded for it."""
    checks: int
    findings: dict
    """By promise: a shortest sequence that breaks it."""


def explore(depth, *, has_files=True):
    """Yields a `Level` for each length. A sequence ends at its first finding."""
    for cache in model.CACHES:
        cache.cache_clear()
    first = World({name: model.empty(name, "" if name == A else A, has_files, 10) for name in (A, B, C)})
    first = first.settle().after("heal").settle()
    worlds, counts, edges, findings = {first.key(): (first, ())}, {first.key(): 1}, {}, {}
    for length in range(1, depth + 1):
        new, checks = [key for key in counts if key not in edges], 0
        for key in new:
            (world, path), edges[key], results = worlds[key], Counter(), {}
            for step in world.steps():
                try:
                    after = world.after(*step)
                    if (change := (after.isolated, *after.nodes.values())) not in results:
                        after.settle()
                        if (found := after.key() if length < depth else None) not in worlds:
                            checks += 1
                            after.check()
                        if found:
                            worlds.setdefault(found, (after, (*path, step)))
                        results[change] = found
                    edges[key][results[change]] += 1
                except AssertionError as error:
                    story = "; ".join(map(" ".join, (*path, step)))
                    findings.setdefault(str(error), story.replace("tcp://", "").replace(":1", ""))
        before, counts = counts, Counter()
        for key, count in before.items():
            for found, steps in edges[key].items():
                counts[found] += count * steps
        yield Level(counts.total(), len(new), checks, findings)


def main(depth, storage="files"):
    gc.disable()
    for level in explore(int(depth), has_files=storage != "memory"):
        print("{:,} sequences, {:,} states, {:,} checks,".format(*level), f"{time.process_time():.0f} CPU s")
    for promise, story in level.findings.items():
        print(f"{promise}\n    {story}")
    return bool(level.findings)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
