"""No sequence of operator steps breaks a promise, unless a rule is wrong."""

import inspect

import pytest

from shmcache.replication.succession import rules
from tests.simulation.sequences import explore
from tests.support.tiers import scaled


@pytest.mark.slow
@pytest.mark.timeout(scaled(180, 3_600))
@pytest.mark.parametrize("has_files", [True, False])
def test_all_sequences_keep_the_promises(has_files):
    *_, last = explore(scaled(3, 5), has_files=has_files)
    assert not last.findings


FAULTS = [
    ("judge", " and own.stamp <= other[-1].stamp", "", "durable"),
    ("announces", "terms[1:]", "terms[2:]", "primaries"),
    ("_continues", "stored.place != start.place", "False", "drill"),
    ("_succeeds", '== {"promotion"}', "!= set()", "deposed"),
    ("_has_forgotten", "own[0].began_ms > max(former.began_ms, former.seen_ms)", "True", "stranger"),
    ("meet", 'return "unrelated" if', 'return "independent" if', "primaries"),
    ("after_boot", "elif ancestry.grant and", "elif False and", "role"),
    ("deposes", " and not kinds(tails[0]) & _CHOSEN", "", "deposed"),
    ("after_handshake", "Ancestry(terms,", "Ancestry(terms[-1:],", "primaries"),
    ("after_promotion", "ancestry.with_term(ancestry.grant.term)", "ancestry", "primaries"),
    ("judge", "not own.is_forced and ", "", "remedy"),
    ("judge", "_outranks(own, other)", "False", "promotion"),
]
"""The function, a part of it, its replacement, and the broken promise. The last ones take longest."""


@pytest.mark.parametrize(("function", "right", "wrong", "promise"), FAULTS[: scaled(3, None)])
def test_the_sequences_find_a_wrong_rule(function, right, wrong, promise, monkeypatch):
    source, faulty = inspect.getsource(getattr(rules, function)), {}
    assert right in source
    exec(source.replace(right, wrong), vars(rules), faulty)
    monkeypatch.setattr(rules, function, faulty[function])
    assert any(found.startswith(promise) for level in explore(4) for found in level.findings)
