"""Which replies are right. The states of a workload are learned from a primary that has no other client."""

import contextlib
import dataclasses
import itertools
import re
from collections import Counter, defaultdict

from tests.atomicity.clients import Error, Refused, words

TRANSACTION = "MULTI"
"""The view that runs all reads of a workload in one transaction. Each other view is the index of a read."""
_VERSION = re.compile(r"\b7\d{8}\b")
_EXPIRY_TIME = re.compile(r"\b\d{13}\b")


def shape(reply):
    """The reply's first version or 0, and its text without that version, expiry times and padding."""
    if isinstance(reply, bytes) and len(reply) > 1000:
        reply = (reply[:16], len(reply), reply.count(b"x"), reply[-16:])
    text = repr(reply)
    version = _VERSION.search(text)
    text = _EXPIRY_TIME.sub("TIME", text)
    return (int(version[0]), text.replace(version[0], "VERSION")) if version else (0, text)


def _is_empty(reply):
    return all(map(_is_empty, reply)) if isinstance(reply, list) else not reply or reply == -2


class States:
    """For each view of a workload, the replies that the primary gives between two commands."""

    def __init__(self, workload):
        self.workload = workload
        self.reads = [words(read) for read in workload.reads]
        self.views = [*range(len(self.reads)), TRANSACTION]
        self.shapes = {view: set() for view in self.views}
        self._learned = set()

    def read(self, client, view):
        return client.transaction(self.reads) if view == TRANSACTION else client.call(self.reads[view])

    def learn(self, clients):
        """The kinds of client give their replies different types, so each kind reads."""
        for client, view in itertools.product(clients, self.views):
            reply = self.read(client, view)
            assert not isinstance(reply, Error), (self.workload.name, view, reply)
            self.shapes[view].add(shape(reply)[1])
        self._learned.add(shape(reply))

    def shows_writes(self):
        return len(self._learned) > 1 or any(version for version, _ in self._learned)

    def is_same_at(self, clients):
        with contextlib.suppress(Refused):
            return len({shape(self.read(client, TRANSACTION)) for client in clients}) == 1
        return False


@dataclasses.dataclass
class Tally:
    """What a run has done and found."""

    observations: Counter = dataclasses.field(default_factory=Counter)
    refusals: Counter = dataclasses.field(default_factory=Counter)
    events: Counter = dataclasses.field(default_factory=Counter)
    findings: defaultdict = dataclasses.field(default_factory=lambda: defaultdict(Counter))
    """By workload and observer, the number of each kind of finding under each fault."""
    examples: dict = dataclasses.field(default_factory=dict)

    def add_finding(self, workload, observer, kind, example):
        self.findings[workload, observer][kind] += 1
        self.examples.setdefault((workload, observer), example)

    def __str__(self):
        lines = []
        for key, kinds in sorted(self.findings.items()):
            lines += [f"{' at '.join(key)}: {_listed(kinds)}", f"    {self.examples[key]}"]
        lines += [
            f"{self.observations.total()} observations: {_listed(self.observations)}",
            f"{self.refusals.total()} typed errors: {_listed(self.refusals)}",
            _listed(self.events),
            f"{sum(kinds.total() for kinds in self.findings.values())} findings",
        ]
        return "\n".join(lines)


def _listed(counts):
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


class Witness:
    """The observations of one connection during one workload. One thread uses it."""

    def __init__(self, name, states):
        self.name, self.states = name, states
        self._newest, self._count, self._wrong = 0, 0, []
        self.refusals = Counter()

    def observe(self, client, view):
        self.judge(view, self.states.read(client, view))

    def judge(self, view, reply):
        self._count += 1
        version, text = shape(reply)
        if text not in self.states.shapes[view]:
            self._wrong.append(("missing" if _is_empty(reply) else "torn", view, text))
        elif version and version < self._newest:
            self._wrong.append(("earlier", view, f"version {version} after {self._newest}"))
        elif version:
            self._newest = version

    def report(self, tally, fault, has_synced=False):
        """During a full sync, a single string may be missing or stale."""
        tally.observations[self.name] += self._count
        tally.refusals += self.refusals
        for kind, view, text in self._wrong:
            read = [TRANSACTION] if view == TRANSACTION else self.states.reads[view]
            if not (has_synced and kind != "torn" and read[0] in ("GET", "STRLEN")):
                example = f"{' '.join(read)[:40]} -> {text[:200]} ({fault})"
                tally.add_finding(self.states.workload.name, self.name, f"{kind} ({fault})", example)
