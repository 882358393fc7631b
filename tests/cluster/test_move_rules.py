"""Slot moves keep their invariants in simulated histories, and need each of their rules."""

import os
from dataclasses import replace

import pytest

from shmcache.cluster.moves import Mover
from shmcache.cluster.view import Handover
from shmcache.limits import MOVE_ATTEMPTS_MAX
from shmcache.protocol.wire.membership import Report
from shmcache.protocol.wire.moves import Move
from tests.cluster.move_simulation import STEP, history, settled
from tests.cluster.simulation import Violation
from tests.cluster.test_roles import rewrite
from tests.support.tiers import scaled

HISTORIES = int(os.environ.get("HISTORIES", scaled(3, 500)))
MOVE = Move(id="m", source="s0", target="s1", slots="0")


def queue(world, *moves):
    world.swap({}, {"moves": world.registry.moves.successor(moves).text})


def run_until(world, condition, most_ms=5_000):
    """Returns how long it took."""
    began = world.t
    while not condition():
        world.step()
        assert world.t - began <= most_ms
    return world.t - began


@pytest.mark.slow
def test_invariants_hold_under_random_faults():
    assert sum(history(seed).cutovers for seed in range(2)) > 3


def test_no_slot_goes_back_when_etcd_is_restored():
    assert history(0, 6_000, ("restore", "slots")).registry.moves.restores


@pytest.mark.slow
@pytest.mark.timeout(180 + HISTORIES * 10)
def test_invariants_hold_in_many_histories():
    first, findings = int(os.environ.get("HISTORY_SEED", 100)), []
    for seed in range(first, first + HISTORIES):
        try:
            history(seed, faults=("restore", "slots")) if seed % 5 == 0 else history(seed)
        except Violation as error:
            findings.append(f"seed {seed}: {error}")
    assert not findings, "\n".join(findings)


@pytest.mark.parametrize(
    ("changes", "errors"),
    [
        ({"slots": "1,5"}, ["set s0 does not own slot 5"]),
        ({"slots": "7-3"}, ["'7-3' is not a range of slots within 0-16383"]),
        ({"target": "s9"}, ["the cluster has no set s9"]),
    ],
)
def test_an_invalid_move_fails_and_the_next_one_runs(changes, errors):
    with settled(0) as world:
        queue(world, replace(MOVE, id="invalid", **changes), MOVE)
        world.heal()
    assert [move.error for move in world.registry.moves.failed] == errors
    assert world.registry.owners.by_slot[:2] == ["s1", "s0"]


def test_a_block_ends_without_etcd_if_the_target_stops():
    with settled(0) as world:
        source, target = world.primary("s0"), world.primary("s1")
        queue(world, MOVE)
        run_until(world, lambda: source.move.phase == "close")
        target.paused_until = world.down_until = world.t + 1_000
        run_until(world, lambda: not source.mask & 1, 2 * STEP)
        run_until(world, lambda: source.mask & 1, 400)
        world.heal()
    assert world.registry.owners.by_slot[0] == "s1"


def test_a_heartbeat_of_the_target_does_not_restart_the_copy():
    with settled(0) as world:
        source = world.primary("s0")
        queue(world, replace(MOVE, target="s2"))
        run_until(world, lambda: source.move.phase == "complete")
        world.swap({}, {"set/s2": world.registry.sets["s2"].successor("heartbeat").text})
        world.heal()
    assert source.stored.move_progress.attempt.startswith("m/1/")
    assert world.registry.owners.by_slot[0] == "s2"


def test_a_successor_without_etcd_learns_the_slots_with_its_role():
    with settled(0) as world:
        source, (standby,) = world.primary("s0"), world.primary("s0").others()
        standby.cut_until = world.t + 60_000
        queue(world, MOVE)
        run_until(world, lambda: source.stored.owners.version == 2)
        source.node.view.handover = Handover("", world.now_us() + 5_000_000)
        run_until(world, lambda: standby.has_lease)
    assert standby.mask == 0b10


def test_a_state_is_ignored_until_its_slots_are_known():
    with settled(0) as world:
        view = world.primary("s0").others()[0].node.view
        state = view.memory.state
        later = state.successor("other", epoch=state.epoch + 1, primary=view.id)
        view.answer(Report(state=later.text, owners_version=2), world.now_us())
    assert view.memory.state == state


def test_a_source_in_doubt_does_not_believe_a_restored_etcd_at_once():
    with settled(0) as world:
        source, target, backup = world.primary("s0"), world.primary("s1"), world.registry
        world.holds = lambda *_: setattr(source, "cut_until", world.t + 1_000)
        queue(world, MOVE)
        run_until(world, lambda: world.held)
        world.release()
        run_until(world, lambda: target.mask & 1, 500)
        for host in world.hosts.values():
            host.cut_until = max(host.cut_until, world.t + 3_000 * (host is not source))
        world.run(2 * STEP)
        world.registry = backup
        world.heal()
    assert (world.registry.owners.by_slot[0], world.registry.moves.restores > 0) == ("s1", True)


def test_a_move_fails_with_the_reason_of_its_last_attempt():
    with settled(0) as world:
        target = world.primary("s1")
        queue(world, replace(MOVE, attempts=MOVE_ATTEMPTS_MAX - 1))
        run_until(world, lambda: target.move.phase == "close")
        target.move = replace(target.move, phase="interrupted", error="the source is silent")
        world.heal()
    (failed,) = world.registry.moves.failed
    assert failed.error == f"{MOVE_ATTEMPTS_MAX} attempts have failed; the last: the source is silent"


# A rule, how it is left out, and the faults that show the consequence.
OMISSIONS = {
    "the cutover compares the slots": (Mover, "_cutover", '"slots": registry.values["slots"],', "", "held"),
    "the cutover compares the moves": (Mover, "_cutover", '"moves": registry.moves.text,', "", "held"),
    "the cutover compares the source": (
        Mover,
        "_cutover",
        'f"set/{move.source}": self._view.memory.state.text,',
        "",
        "held",
    ),
    "the cutover compares the target": (Mover, "_cutover", 'f"set/{move.target}": target.text,', "", "held"),
    "slots in doubt are not served": (Mover, "served", " & ~mask_of(memory.move_progress.doubt)", "", "held"),
    "a replica serves only whole slots": (Mover, "served", " & mask_of(view.relay.whole_slots)", "", "pause"),
}
RARE_OMISSIONS = {"the cutover compares the moves", "the cutover compares the target"}
"""Only several histories show their consequences."""


@pytest.mark.slow
@pytest.mark.parametrize("rule", [rule for rule in OMISSIONS if rule not in scaled(RARE_OMISSIONS, set())])
def test_each_rule_is_needed(rule, monkeypatch):
    *omission, fault = OMISSIONS[rule]
    rewrite(monkeypatch, *omission)

    def run():
        for seed in range(12):
            history(seed, faults=(fault,))

    with pytest.raises(Violation):
        run()


def test_a_move_succeeds_if_every_cutover_takes_a_second():
    with settled(0) as world:
        source, target = world.primary("s0"), world.primary("s1")
        queue(world, MOVE)
        while world.registry.moves.queue:
            run_until(world, lambda: source.move.phase == "close")
            target.copy_at = world.t + 1_000
            run_until(world, lambda: not source.mask & 1)
            run_until(world, lambda: source.mask & 1 or not world.registry.moves.queue)
    assert world.registry.owners.by_slot[0] == "s1"
    assert source.stored.move_progress.attempt.startswith("m/4/")
