"""The ancestry across upgrades and rollbacks, without processes."""

from dataclasses import replace
from pathlib import Path

import pytest

from shmcache.persistence.files import OS_FILES
from shmcache.persistence.lifecycle import markers
from shmcache.protocol.shm.replication import new_identity
from shmcache.replication.succession import rules, unknown
from shmcache.replication.succession.ancestry import Ancestry, Grant, Place, Split, Stored, Term, unpack
from shmcache.replication.succession.seen import Base, Restore, Seen, Span

VERSION_1 = Path(__file__).parents[1] / "fixtures/persistence/ancestry-1"
A, B = "tcp://a:1", "tcp://b:1"
KINDS = "start", "unknown", "split", "restore", "restart", "move"
TERMS = (
    *(Term(number, kind, 1) for number, kind in enumerate(KINDS)),
    Term(2**63 + 1, "promotion", 2, "a", A, began_ms=3, stamp=4, is_exact=True, seen_ms=5, has_ended=True),
)
GRANT, SPLIT = Grant(Term(7, "promotion", 3), "id"), Split("c", "replica", 8)
ANCESTRY = Ancestry(TERMS, (B,), 6, GRANT, is_forced=True, is_tentative=True, splits=(SPLIT,))
STORED = Stored(ANCESTRY, Place(9, f"a {A}"), 2, upstream=B, configured="tcp://c:1", has_relay=True)


def test_every_field_of_version_1_is_read():
    assert unpack(Stored, VERSION_1.read_bytes()) == STORED


SEEN = Seen(
    (Span(1, 2, 3),),
    open_ms=4,
    late_ms=5,
    as_of_ms=6,
    forgotten_ms=7,
    at_risk_ms=8,
    evicts=2,
    node=1,
    tails=(Span(1, 9, 10),),
    restores=(Restore(12, 1, 11),),
    files_ms=13,
    is_copy=True,
    regions_ms=14,
    bases=(Base(15, 1), Base(16, 2, "copy"), Base(17, 3, "renumbered")),
    whole_bases=(Base(15, 1),),
)
OF_PEER = replace(STORED, ancestry=replace(ANCESTRY, seen=SEEN), files_at_stop=18)


def test_the_fields_of_a_peer_are_read():
    assert unpack(Stored, VERSION_1.with_name("ancestry-1-peer").read_bytes()) == OF_PEER


@pytest.mark.parametrize(("token", "is_valid"), [(2, True), (3, False)])
def test_a_restore_does_not_revive_the_ancestry_from_before_a_rollback(tmp_path, token, is_valid):
    markers.save_ancestry(OS_FILES, tmp_path, VERSION_1.read_bytes())
    (tmp_path / markers.FILE).write_text(f"{token:016x}")
    markers.say_restored(OS_FILES, tmp_path)
    assert bool(markers.read_ancestry(tmp_path)) == is_valid


def upgraded(*fences):
    return unknown.ancestry_of(replace(new_identity(), epoch=3, fence="\n".join(fences)), 0, "c", 1).terms


def test_an_upgrade_keeps_all_pending_fences():
    assert rules.unnotified(upgraded(A, B)) == [A, B]


@pytest.mark.parametrize(("is_empty", "meeting"), [(True, "yields"), (False, "unrelated")])
def test_a_pending_fence_names_only_an_address_and_so_erases_no_data(is_empty, meeting):
    own = Term(1, "start", 1), Term(2, "promotion", 2, "a", A)
    assert rules.meet(own, upgraded(A), A, is_empty=is_empty) == meeting
