"""Elections rank copies by their origin, and then by their stamps."""

import json
from types import SimpleNamespace

import pytest

from shmcache.cli.cluster import repairs, status
from shmcache.cluster.roles import decide
from shmcache.cluster.view import Peer
from shmcache.protocol.wire.membership import Report, SetState, canonical
from shmcache.server.agent import process
from tests.cluster.simulated_restarts import STORIES, is_awaited, is_restored, runs_outside, survive_restart
from tests.cluster.simulation import settled
from tests.cluster.test_repairs import STATE, running, survey
from tests.cluster.test_stop_rules import CRASHED, NOW_US, put_of, view_of
from tests.support.tiers import scaled

OLD, CHOSEN, NEW = (ms << 16 for ms in (100, 200, 300))
FORKED = CRASHED.successor("a.1/3", **CRASHED.choice("a", CHOSEN))
RESTORE = {"fork_nodes": ["c"], "fork_stamp": CHOSEN, "restored": "c"}
RESTORED = CRASHED.successor("c.1/3", **RESTORE)
USUAL = [(is_restored, 0), (runs_outside, 2), (is_awaited, 1)]


@pytest.mark.slow
@pytest.mark.parametrize(("story", "seed"), scaled(USUAL, [(one, n) for one in STORIES for n in range(100)]))
def test_the_right_copy_survives_a_restart_of_the_set(story, seed):
    world = survive_restart(story, seed)
    world.run(2_000)
    assert "fork" not in world.state.text


def hearing(view, name, stamp, rank=0):
    view.peers[f"{name}.1"] = Peer(Report(id=f"{name}.1", stamp=stamp, rank=rank), NOW_US)
    return view


@pytest.mark.parametrize(("stamp", "leads"), [(CHOSEN, False), (OLD, True), (1, True)])
def test_a_copy_that_was_passed_over_leads_only_if_the_chosen_data_are_lost(stamp, leads):
    assert bool(put_of(hearing(view_of("b", FORKED, NEW), "a", stamp))) == leads


def test_a_node_that_has_synced_counts_before_etcd_lists_it():
    view = hearing(view_of("b", FORKED, NEW), "a", CHOSEN)
    view.memory.followed_fork = CHOSEN
    assert put_of(view).fork_nodes == ("b",)


@pytest.mark.parametrize(
    ("name", "rival", "wins"),
    [
        ("c", ("b", OLD, 1), False),
        ("c", ("a", 1, 2), True),
        ("b", ("a", OLD, 2), False),
        ("b", ("c", OLD, 0), True),
        ("a", ("b", OLD, 1), True),
        ("a", ("b", (NEW >> 16) + 1, 1), False),
        ("a", ("b", (NEW >> 16) - 1, 1), True),
    ],
)
def test_after_a_run_outside_a_node_wins_only_if_it_had_the_most(name, rival, wins):
    view = hearing(view_of(name, STATE, NEW), *rival)
    view.memory.ran_outside = True
    assert (view.report().stamp > rival[1]) == wins


def test_replaced_data_wait_for_the_restored_node_until_it_returns_empty_or_is_given_up():
    assert put_of(view_of("b", RESTORED, NEW)) is None
    assert not put_of(hearing(view_of("b", RESTORED, NEW), "c", 1)).restored
    found = survey(running("b", state=RESTORED), stored=RESTORED)
    assert status.describe(found)["sets"][0]["awaited"] == "c"
    assert not repairs.forced_failover(found, "s0", None, "token").state.restored


def test_a_deposed_primary_takes_no_lease_and_resigns_after_its_promise():
    view = view_of("a", RESTORED)
    view.memory.ready_epoch, view.memory.heartbeat_us, view.promise_us = RESTORED.epoch, NOW_US, NOW_US + 1
    assert put_of(view) is None
    view.promise_us, view.reaches_etcd = 0, False
    assert decide(view, NOW_US).lease_until_us == 0
    view.reaches_etcd = True
    assert put_of(view).primary == "a.resigned"


def test_a_primary_of_an_earlier_release_is_asked_for_a_put_that_ends_the_record():
    assert view_of("c", RESTORED).report().has_doubt
    copied = SetState.parse(canonical(json.loads(RESTORED.text) | {"version": RESTORED.version + 1}))
    assert not copied.is_deposed and "fork" not in copied.successor("a.1/4").text


def test_a_planned_failover_outlasts_a_slow_answer_of_etcd(monkeypatch):
    world = settled(2)
    primary, standby = world.primary, world.standby
    world.is_punctual, world.etcd_down_until = True, world.t + 2_000
    world.run(1_200)
    assert not primary.view.reaches_etcd
    monkeypatch.setattr(process, "boot_us", primary.clock)
    process.Agent._hand_over(SimpleNamespace(_view=primary.view), "")
    world.run(2_000)
    assert world.writers() == [standby]
