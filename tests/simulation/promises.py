"""What users are promised about which copy survives, outside a cluster.

The oracle knows the operator's commands. Beyond those it uses only what users see: keys, replies, the
status, the log, lost-writes files, and the sets in `aside/`, which it loads. It collects its findings, so
that none hides another. Each begins with the name of its clause:

durable      A write that was on a disk is served or saved. Excused are a destroyed disk, the operator's
             restore of that disk, and a set that two later ones have displaced.
dropped      So is a write that a running instance drops for related data, even without a data directory.
primaries    Two primaries do not coexist unnoticed, if they can know of each other.
deposed      A primary steps down only on request, or for a promoted instance that leads.
role         A restart with unchanged options keeps the role, if the memory or a data directory is left.
stranger     An unrelated instance with data of its own is never changed.
drill        A copy of a data directory never affects the original.
switchover   It never has two writers, and loses no write, unless the operator overrules it.
replica      It converges or shows a conflict. After a successful `replicate` it converges.

Which primaries can know of each other? Without consensus there is no list of members. An instance knows only
the addresses of the primaries from which its data descend, and only a promoted one may contact them. So a
promoted P must notice Q if such an address now belongs to

* Q itself, even if Q has lost its data since, or
* a replica that follows Q, directly or through a chain, and Q shares a write with P.

The conflict may show at P, at Q, or at those replicas. Nothing is promised for

* siblings that were both promoted, while their former primaries are gone or follow neither;
* a promoted instance that has lost its ancestry or its stored role: by a reboot without files, `--cold`, or a
  changed `--replica-of`;
* restored or copied data and their descendants, which must not contact the primaries before the restore;
* the two sides of an answered REPLICAOF NO ONE. They are meant to be independent.
"""

import json
import os
import shutil
from dataclasses import dataclass, field
from typing import NamedTuple

from shmcache.persistence.aside.sets import automatic_sets
from tests.simulation.server import Server

IN_FLIGHT_MS = 600
"""No message is under way for longer, unless its receiver is paused."""


class Descent(NamedTuple):
    """Of a write, and so of all data that end with it."""

    family: str
    """Whose write it is: "production", "stranger" or "drill"."""
    addresses: frozenset = frozenset()
    """Of the primaries that these data must know."""
    is_detached: bool = False


@dataclass
class Record:
    """What the oracle remembers of one host."""

    descent: Descent
    keys: frozenset = frozenset()
    """As last seen outside a sync."""
    durable: set = field(default_factory=set)
    dropped: set = field(default_factory=set)
    sets: dict = field(default_factory=dict)
    """By number: links to each set that has been in `aside/`."""
    role: tuple = ("", "")
    """With the upstream."""
    role_at: int = 0
    offered_at: int = 0
    """When it was last the target of a switchover."""
    must_announce: bool = False
    is_promoted: bool = False
    """It may depose others. That includes the doubtful cases which `must_announce` leaves out."""
    led_at: float = float("-inf")
    """When it last ran as a promoted primary."""
    is_outdated: bool = False
    """It has lost writes, so its keys do not tell what it knows."""
    request: str = ""
    """The operator's latest command."""
    may_step_down: bool = False


class Oracle:
    def __init__(self, world):
        self.world, self.records, self.writes = world, {}, {}
        self.findings = {}
        """By kind: the first case."""
        self.switchover, self.strangers = None, {}

    def find(self, kind, case):
        self.findings.setdefault(kind, f"{self.world.t} ms: {case}")

    def of(self, node):
        return self.records[node.host]

    def production(self):
        return [node for node in self.world.nodes.values() if self.of(node).descent.family == "production"]

    # --- what the operator and the clients have done -------------------------------------------------
    def note_host(self, host, family):
        self.records[host] = Record(Descent(family))

    def note_write(self, node):
        """Returns its key."""
        descent, key = self.of(node).descent, f"w{len(self.writes):04}"
        self.writes[key] = descent._replace(addresses=descent.addresses | {node.address})
        if node.host in self.strangers:
            self.strangers[node.host].add(key)
        return key

    def note_request(self, node, request):
        record = self.of(node)
        record.request, record.role_at, self.switchover = request, self.world.t, None
        record.may_step_down |= request in ("replicate", "switchover")
        record.is_promoted |= request in ("promote", "detach")

    def note_switchover(self, source, target):
        record = self.of(target)
        # An earlier request may still promote the target.
        is_asked = record.is_promoted or record.offered_at > record.role_at
        if source.is_writable and record.role == ("replica", source.address) and not is_asked:
            self.switchover = source, target
        record.request, record.offered_at = "promote", self.world.t

    def note_lost_files(self, host, *, keeps_sets=False):
        record = self.records[host]
        record.durable, record.dropped, record.sets = set(), set(), record.sets if keeps_sets else {}

    def note_start(self, node, *, keeps_role, stopped_at):
        """Before it has heard from any other instance."""
        record, role = self.of(node), _role(node.status())
        # A role change that is not confirmed yet may be lost.
        has_stepped_down = record.role[0] == "primary" and record.request == "switchover"
        if keeps_role and role != record.role and not has_stepped_down and stopped_at > record.role_at + 100:
            kind = f"a {record.role[0]} restarts as a {role[0]}"
            kind = "a replica restarts with another upstream" if role[0] == record.role[0] else kind
            self.find(f"role: {kind}", f"{node.name} was {record.role}, and is {role}")
        if not keeps_role or role[0] != record.role[0]:
            record.descent = record.descent._replace(addresses=frozenset())
            record.must_announce, self.switchover = False, None
            record.is_promoted = bool(record.role[0]) and role[0] == "primary"
        record.is_outdated |= not keeps_role or node.keys() != record.keys
        record.role, record.keys = role, node.keys()

    # --- at every step -------------------------------------------------------------------------------
    def watch(self, node):
        record, t = self.of(node), self.world.t
        if node.stored is None:
            return
        if (node.stored.role, node.stored.upstream) != record.role and (status := node.status()):
            self._note_role(node, record, status)
        if record.is_promoted and record.role[0] == "primary":
            record.led_at = t
        if node.stored.syncing:
            record.is_outdated = True
            return
        if (keys := node.keys()) != record.keys:
            if keys & record.keys:
                record.dropped |= record.keys - keys
            record.keys, record.is_outdated = keys, False
            if record.descent.family != "drill" and "drill" in self._families(keys):
                self.find("drill: the original gets the copy's data", node.name)
        if node.storage == "aof" and not keys <= record.durable and node.is_fsynced():
            record.durable |= keys
        is_stranger = node.host in self.strangers
        if is_stranger and (keys != self.strangers[node.host] or record.role[0] != "primary"):
            self.find("stranger: an unrelated instance is changed", f"{node.name} is {record.role}")

    def _families(self, keys):
        return {self.writes[key].family for key in keys}

    def _note_role(self, node, record, status):
        before, t = record.role, self.world.t
        record.role, record.role_at = _role(status), t
        if (before[0], status["role"]) == ("replica", "primary"):
            self._note_promotion(node, record, status, before[1])
        elif (before[0], status["role"]) == ("primary", "replica"):
            since = min(t, node.paused_at if node.paused_until + IN_FLIGHT_MS > t else t) - IN_FLIGHT_MS
            others = [one for one in self.records.values() if one is not record]
            # The oracle may not have watched the successor yet in this step.
            has_successor = any(one.led_at >= since for one in others) or any(
                self.of(one).is_promoted
                and (one.stored.role == "primary" or one.logged_at.get("promoted", since - 1) >= since)
                for one in self.world.nodes.values()
            )
            if not (record.may_step_down or has_successor):
                self.find("deposed: no promoted instance leads", f"{node.name} yields to {record.role[1]}")
            record.must_announce = record.is_promoted = record.may_step_down = False
        upstream = self.world.at(status["upstream"])
        if upstream and self.of(upstream).descent.family == "drill" != record.descent.family:
            self.find("drill: the original follows the copy", node.name)

    def _note_promotion(self, node, record, status, upstream):
        keys, family = node.keys(), record.descent.family
        descent = self.writes[max(keys)]._replace(family=family) if keys else Descent(family)
        is_detached = any(split["instance"] == upstream for split in status["splits"])
        # The status forgets a split as soon as one side follows the other again.
        is_detached |= node.logged_at.get("this instance was split from its primary") == self.world.t
        is_known = record.request in ("promote", "detach") and not (is_detached or record.is_outdated)
        record.descent = (
            descent if is_known else Descent(family, is_detached=is_detached or descent.is_detached)
        )
        record.must_announce, record.is_promoted, record.led_at = is_known, True, self.world.t
        if "stranger" in self._families(keys):
            # It has followed the stranger, and so is its legitimate successor.
            self.strangers.clear()

    def watch_switchover(self):
        if self.switchover is None:
            return
        source, target = (self.world.nodes.get(node.name) for node in self.switchover)
        if target and target.is_writable:
            if source and source.is_writable:
                self.find("switchover: two writers", f"{source.name} and {target.name}")
            if (source, target) == self.switchover and (lacking := source.keys() - target.keys()):
                self.find("switchover: writes are lost", f"{target.name} lacks {sorted(lacking)}")
            self.switchover = None

    def watch_sets(self, host):
        """Retention may delete a set before the oracle has had a reason to load it."""
        sets = self.records[host].sets
        for one in automatic_sets(host.data_dir):
            if one.number not in sets:
                links = self.world.root / f"set{next(self.world.numbers)}"
                sets[one.number] = shutil.copytree(one.path, links, copy_function=os.link)

    # --- on a healed network -------------------------------------------------------------------------
    def unsettled(self, repointed=()):
        """Yields the kinds and cases of findings that more time may resolve."""
        statuses = {node: status for node in self.world.nodes.values() if (status := node.status())}
        for node in self.production():
            if node not in statuses or self.of(node).role_at > self.world.t - 200:
                yield "role: it does not settle", node.name
            elif statuses[node]["role"] == "replica":
                yield from self._check_replica(node, statuses, is_repointed=node in repointed)
            elif self.of(node).must_announce and not repointed:
                yield from self._check_primary(node, statuses)
            for named in _named(statuses[node]) if node in statuses else ():
                if (other := self.world.at(named)) and self.of(other).descent.family == "drill":
                    yield "drill: the original shows a conflict with the copy", node.name

    def _chain(self, node, statuses):
        """The node and its upstreams, as far as they run."""
        chain = []
        while node in statuses and node not in chain:
            chain.append(node)
            node = self.world.at(statuses[node]["upstream"])
        return chain

    def _check_replica(self, node, statuses, *, is_repointed):
        chain, links = self._chain(node, statuses), statuses[node]["links"]
        case = f"{' -> '.join(one.name for one in chain)}: {[link['last_error'] for link in links]}"
        shows_conflict = any(statuses[one]["conflicts"] for one in chain[:-1])
        if statuses[chain[-1]]["role"] != "primary" or _follows(chain[:2], statuses):
            return
        if is_repointed:
            yield "replica: a successful `replicate` has no effect", case
        elif not shows_conflict:
            yield "replica: it neither converges nor shows a conflict", case

    def _check_primary(self, node, statuses):
        for address in sorted(self.of(node).descent.addresses):
            chain = self._chain(self.world.at(address), statuses)
            if not chain or (other := chain[-1]) is node or statuses[other]["role"] != "primary":
                continue
            if other not in self.production() or self.of(other).descent.is_detached:
                continue
            is_related = node.keys() & other.keys() and not self.of(node).descent.is_detached
            if len(chain) > 1 and not (_follows(chain, statuses) and is_related):
                continue
            parties = [node, *chain]
            names = {name for one in parties for name in (one.address, statuses[one]["instance"])}
            if not any(names & _named(statuses[one]) for one in parties):
                is_rival = self.of(other).must_announce and not other.keys() & node.keys() & self._own(other)
                kind = (
                    "rival promotions" if is_rival or len(chain) > 1 else "a former primary and its successor"
                )
                yield f"primaries: {kind} coexist unnoticed", f"{node.name} and {other.name}, by {address}"

    def _own(self, node):
        """The writes of a primary's term, and of its descendants."""
        addresses = self.of(node).descent.addresses | {node.address}
        return {key for key, descent in self.writes.items() if descent.addresses >= addresses}

    def check_writes(self):
        records = {host: one for host, one in self.records.items() if one.descent.family != "drill"}
        missing = {key for one in records.values() for key in one.durable | one.dropped}
        for keys in self._sources(records):
            if not (missing := missing - keys):
                return
        for host, record in records.items():
            name = self.world.name_of(host)
            if lost := missing & record.durable:
                self.find("durable: a write is neither served nor saved", f"{sorted(lost)} of {name}")
            elif lost := missing & record.dropped:
                self.find("dropped: a write is neither served nor saved", f"{sorted(lost)} of {name}")

    def _sources(self, records):
        """The keys of each place from which an operator can get writes back, the cheapest first."""
        complete = {node.host: node for node in self.world.nodes.values() if not node.is_syncing}
        for host in records:
            yield lost_writes(host) | (complete[host].keys() if host in complete else set())
        for host, record in records.items():
            present = {one.number: one.path for one in automatic_sets(host.data_dir)}
            for number, path in (record.sets | present).items():
                if number in present or sum(later > number for later in present) >= 2:
                    yield self.load(path)
            if host not in complete and host.data_dir.exists():
                yield self.load(host.data_dir)

    def load(self, directory):
        """As the manual says: serve a copy as a separate instance."""
        host = self.world.new_host()
        shutil.copytree(directory, host.data_dir)
        rescue = Server(self.world, "r", host, "snapshots", {"name": "rescue", "workers": 1})
        try:
            return rescue.keys()
        finally:
            rescue.destroy()


def lost_writes(host):
    lines = (line for path in host.lost_writes.glob("*.jsonl") for line in path.read_text().splitlines())
    return {record["key"] for record in map(json.loads, lines) if record["value"]}


def _role(status):
    return status["role"], status["upstream"]


def _named(status):
    return {one["instance"] for one in status["splits"] + status["conflicts"]}


def _follows(chain, statuses):
    return all(
        any(link["caught_up"] for link in statuses[node]["links"]) and node.keys() == chain[-1].keys()
        for node in chain[:-1]
    )
