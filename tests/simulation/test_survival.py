"""Which copy survives: known inputs with their right results, and random histories."""

import os
from types import SimpleNamespace

import pytest

from shmcache.persistence.appending import Appender
from shmcache.replication.messages import Detach, GetLineage
from tests.simulation import survival
from tests.simulation.deployment import Deployment, address
from tests.simulation.promises import lost_writes
from tests.simulation.server import Server
from tests.support.tiers import scaled

HISTORIES = int(os.environ.get("HISTORIES", scaled(15, 2_000)))


def deployed(*links, **storages):
    """`a` is the primary, and has data. The link "ba" makes `b` its replica. By default, all have an AOF."""
    world = Deployment()
    for link in ("a", *links):
        world.add(link[0], link[1:], storages.get(link[0], "aof"))
    assert world.wait(world.writers)
    written(world, "a", *world.nodes)
    return world


def written(world, name, *replicas):
    """New keys, which have reached these replicas, and the disks."""
    assert world.wait(lambda: name in world.writers())
    keys = world.write(name, 3)
    assert world.wait(lambda: all(keys <= world.nodes[one].keys() for one in replicas))
    world.run(400)
    return keys


def saved(world, name):
    """The keys of its sets in `aside/`."""
    return set().union(*map(world.oracle.load, world.nodes[name].host.data_dir.glob("aside/*")))


def leads_alone(world, name, keys):
    assert not world.settle(), survival.report(world)
    assert world.writers() == [name] and all(keys <= node.keys() for node in world.nodes.values())


def one_leads_or_a_conflict_shows(world):
    assert not world.settle(), survival.report(world)
    assert len(world.writers()) == 1 or any(node.status()["conflicts"] for node in world.nodes.values())


def test_a_promotion_survives_a_reboot_of_both():
    world = deployed("ba")
    world.promote("b")
    keys = written(world, "b", "a")
    world.reboot("a", "b")
    leads_alone(world, "b", keys)


@pytest.mark.parametrize("how", ["cold", "restore"])
def test_a_promoted_instance_stays_the_primary_if_its_options_name_its_replica(how):
    world = deployed("ba")
    keys = world.nodes["a"].keys()
    world.switchover("a", "b")
    later = written(world, "b", "a")
    world.stop("b")
    if how == "restore":
        world.restore("b")
    world.start("b", cold=how == "cold")
    leads_alone(world, "b", keys)
    assert (later <= world.nodes["a"].keys()) == (how == "cold")


def test_a_former_primary_reboots_as_a_replica_after_a_switchover():
    world = deployed("ba")
    world.switchover("a", "b")
    keys = written(world, "b", "a")
    world.reboot("a")
    assert world.nodes["a"].status()["upstream"] == address("b")
    leads_alone(world, "b", keys)


@pytest.mark.parametrize("replica_of", [None, ""], ids=["unchanged", "updated"])
def test_a_promoted_instance_fences_the_former_primary_after_its_own_reboot(replica_of):
    world = deployed("ba")
    world.power_off("a")
    world.promote("b")
    keys = written(world, "b")
    world.power_off("b")
    world.start("b", replica_of=replica_of)
    leads_alone(world, "b", keys)


def test_the_end_of_a_chain_fences_its_head_after_both_middles_were_repointed():
    world = deployed("ba", "cb", "dc")
    world.isolate("a")
    assert world.succeeds(world.promote("d"))
    for middle in "bc":
        world.replicate(middle, "d")
    leads_alone(world, "d", written(world, "d", "b", "c"))


@pytest.mark.parametrize("storage", ["aof", "snapshots", "memory"])
def test_a_replica_saves_the_writes_that_its_primary_has_lost_in_a_reboot(storage):
    world = deployed("ba", a="snapshots", b=storage)
    kept = world.nodes["a"].keys()
    assert world.succeeds(world.save("a"))
    acknowledged = written(world, "a", "b")
    world.reboot("a")
    leads_alone(world, "a", kept)
    assert acknowledged <= (saved(world, "b") if storage == "aof" else lost_writes(world.nodes["b"].host))


def test_a_replica_saves_nothing_if_its_primary_reboots_with_all_writes():
    world = deployed("ba")
    for _ in range(2):
        world.reboot("a")
        keys = written(world, "a", "b")
    leads_alone(world, "a", keys)
    host = world.nodes["b"].host
    assert not lost_writes(host) and not [*host.data_dir.glob("aside/*")]


@pytest.mark.parametrize(("instance", "age_ms"), [("other", 0), ("default", 3_600_000)])
def test_an_unrelated_instance_at_a_dead_primarys_address_keeps_its_data(instance, age_ms):
    world = deployed("ba")
    world.retire("a")
    world.promote("b")
    world.give_address_to_stranger("a", instance, age_ms=age_ms)
    keys = world.nodes["a"].keys()
    assert not world.settle(), survival.report(world)
    assert world.writers() == ["b", "a"] and keys <= world.nodes["a"].keys()


@pytest.mark.parametrize("step", ["force", "detach"])
@pytest.mark.parametrize("age_ms", [0, 3_600_000])
def test_a_promotion_without_a_sync_empties_no_instance_at_the_upstreams_address(step, age_ms):
    world = deployed()
    world.retire("a")
    world.add("b", "a")
    world.run(400)
    assert world.succeeds(getattr(world, step)("b"))
    written(world, "b")
    world.give_address_to_stranger("a", "other", age_ms=age_ms)
    keys = world.nodes["a"].keys()
    assert not world.settle(), survival.report(world)
    assert keys and keys <= world.nodes["a"].keys()
    assert all(node.status()["conflicts"] for node in world.nodes.values())


def test_a_replica_follows_a_primary_that_rebooted_empty_after_two_switchovers():
    world = deployed("ba", a="memory", b="memory")
    for source, target in ("ab", "ba"):
        world.switchover(source, target)
        written(world, target, source)
    world.reboot("a")
    leads_alone(world, "a", keys := written(world, "a"))
    assert world.nodes["b"].keys() == keys


def test_an_undone_promotion_of_a_chains_end_leaves_the_head_alone():
    world = deployed("ba", "cb")
    world.isolate("a")
    assert world.succeeds(world.promote("c"))
    world.replicate("b", "c")
    written(world, "c", "b")
    keys = written(world, "a")
    assert world.succeeds(world.replicate("c", "a"))
    world.run(1_000)
    assert not world.settle(), survival.report(world)
    assert world.writers() == ["a"] and keys <= world.nodes["a"].keys() == world.nodes["c"].keys()


def test_the_promotion_of_a_replica_that_missed_a_switchover_is_noticed():
    world = deployed("ba", "ca")
    world.isolate("c")
    world.switchover("a", "b")
    written(world, "b", "a")
    world.promote("c")
    one_leads_or_a_conflict_shows(world)


def switchover_to_a_target_that_is_then_cut_off(world):
    """At the moment at which `b` begins to take the role."""
    world.switchover("a", "b")
    b, step = world.nodes["b"], world.nodes["b"].step

    def until_it_leaves(event):
        step(event)
        if b.relay.roles.stream is None:
            del b.step
            world.isolate("b")

    b.step = until_it_leaves
    return written(world, "b")


def test_the_promotion_of_a_third_instance_during_a_switchover_is_noticed():
    world = deployed("ba", "ca")
    switchover_to_a_target_that_is_then_cut_off(world)
    world.promote("c")
    written(world, "c")
    one_leads_or_a_conflict_shows(world)


@pytest.mark.parametrize("fate", ["repointed", "retired"])
def test_a_fence_outlives_the_instance_that_was_promoted_first(fate):
    world = deployed("ba", "ca", "da")
    world.isolate("a")
    world.promote("b")
    for name in "cd":
        world.replicate(name, "b")
    written(world, "b", "c", "d")
    assert world.succeeds(world.switchover("b", "c")) and world.succeeds(world.replicate("d", "c"))
    keys = written(world, "c", "b", "d")
    world.retire("b") if fate == "retired" else world.replicate("b", "d")
    world.run(400)
    leads_alone(world, "c", keys)


def test_the_writes_of_an_overruled_target_are_served_or_saved():
    world = deployed("ba", a="memory", b="memory")
    keys = switchover_to_a_target_that_is_then_cut_off(world)
    world.promote("a")
    own = written(world, "a")
    one_leads_or_a_conflict_shows(world)
    assert world.succeeds(world.replicate("b", "a"))
    leads_alone(world, "a", own)
    assert keys <= lost_writes(world.nodes["b"].host)


def test_a_replica_saves_the_writes_that_its_upstream_had_at_a_switchover_and_has_lost_since():
    world = deployed("ba", "cb", b="snapshots")
    assert world.succeeds(world.save("b"))
    keys = written(world, "a", "b", "c")
    world.isolate("c")
    switchover_to_a_target_that_is_then_cut_off(world)
    world.retire("a")
    world.power_off("b")
    world.start("b", cold=True)
    world.heal()
    assert world.wait(lambda: world.nodes["c"].keys() == world.nodes["b"].keys())
    world.run(400)
    assert keys <= saved(world, "c")


def test_a_chain_does_not_remind_its_primary_of_an_independent_instance_for_ever():
    world = deployed("ba", "da", "ca")
    assert world.succeeds(world.switchover("a", "b"))
    written(world, "b", *"acd")
    assert world.succeeds(world.detach("d"))
    world.run(4_000)
    state = world.nodes["b"].relay.node.state
    members = state.ancestry.members
    assert not world.wait(lambda: state.ancestry.members != members, 5_000)


def test_a_conflict_that_promote_has_resolved_does_not_return_through_a_rival():
    world = deployed("ba", "ca")

    def shows_c():
        return address("c") in str((world.nodes["a"].status() or {}).get("conflicts"))

    assert world.succeeds(world.promote("b"))
    written(world, "b", "a", "c")
    world.retire("a")
    world.give_address_to_stranger("a", "default")
    written(world, "a", "c")
    assert world.succeeds(world.promote("c")) and world.succeeds(world.replicate("a", "b"))
    written(world, "b", "a")
    world.stop("a")
    world.start("a", cold=True)
    assert world.wait(shows_c) and world.succeeds(world.promote("a"))
    world.nodes["a"].kill_relay()
    assert not world.wait(shows_c, 1_500)


@pytest.mark.parametrize("restores", [False, True])
def test_a_drill_with_a_failover_leaves_the_original_alone(restores):
    world = deployed("ba")
    world.switchover("a", "b")
    written(world, "b", "a")
    assert world.succeeds(world.save("b"))
    world.copy("b", "x", restores=restores)
    world.add("y", "x", family="drill")
    written(world, "x", "y")
    world.promote("y")
    assert not world.settle(), survival.report(world)
    assert world.writers() == ["b", "y"]


def test_a_primary_that_follows_its_own_outdated_copy_saves_its_later_writes():
    world = deployed("ba", "cb", a="memory")
    world.retire("b")
    keys = written(world, "a")
    assert world.succeeds(world.replicate("a", "c"))
    assert not world.settle(), survival.report(world)
    assert keys <= lost_writes(world.nodes["a"].host)


def test_a_replica_that_follows_an_outdated_sibling_saves_its_later_writes():
    world = deployed("ba", "ca", b="memory")
    world.isolate("c")
    keys = written(world, "a")
    world.retire("a")
    world.heal()
    assert world.succeeds(world.replicate("b", "c"))
    world.run(3_000)
    assert keys <= lost_writes(world.nodes["b"].host)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", [10069, 10403, 50414])
def test_lost_writes_are_saved_although_the_clocks_differ(seed):
    assert not (world := survival.history(seed)).oracle.findings, survival.report(world)


def test_a_seed_repeats_its_history():
    first, again = [(one.trace, one.story, {**one.logged}) for one in map(survival.history, (2, 2))]
    assert first == again


@pytest.mark.slow
@pytest.mark.timeout(180 + HISTORIES * 5)
def test_random_histories_keep_the_promises():
    first, reports = int(os.environ.get("HISTORY_SEED", 0)), []
    for seed in range(first, first + HISTORIES):
        if (world := survival.history(seed)).oracle.findings:
            reports.append(f"seed {seed}\n{survival.report(world)}")
    assert not reports, "\n".join(reports)


@pytest.mark.slow
@pytest.mark.timeout(180 + HISTORIES * 5)
@pytest.mark.parametrize("kind", survival.WORLDS)
def test_syncs_archives_and_peers_keep_their_promises(kind):
    first, reports = int(os.environ.get("HISTORY_SEED", 0)), []
    for seed in range(first, first + HISTORIES // 2):
        if (world := survival.other_history(kind, seed)).oracle.findings:
            reports.append(f"seed {seed}\n{survival.report(world)}")
    assert not reports, "\n".join(reports)


def test_a_node_that_is_elected_during_a_sync_keeps_its_data():
    assert not (world := survival.other_history("syncs", 3)).oracle.findings, survival.report(world)


def test_deleted_keys_do_not_return_with_a_peer_that_was_away_for_long():
    world = survival.other_history("peers", 2, ["absence"])
    assert not world.oracle.findings, survival.report(world)


@pytest.mark.slow
def test_a_deleted_collection_does_not_return_through_the_log_of_a_third_peer():
    assert not (world := survival.other_history("peers", 41213)).oracle.findings, survival.report(world)


def test_a_graceful_reboot_of_a_primary_with_everysec_sets_no_files_aside():
    world = Deployment()
    for name, upstream in ("a", ""), ("b", "a"):
        world.add(name, upstream, aof="everysec")
    keys = written(world, "a", "b")
    world.run(1_200)
    world.stop("a")
    world.reboot("a")
    leads_alone(world, "a", keys)
    assert not saved(world, "b")


def drop_aof_records(monkeypatch):
    """Now and then, the file gets a frame without its records."""
    append = Appender.append

    def spoiled(frame):
        fields = {name: getattr(frame, name) for name in dir(frame) if not name.startswith("_")}
        return frame if frame.last_seq % 3 else SimpleNamespace(**fields | {"records": b"", "count": 0})

    def append_some(aof, frames):
        append(aof, [(shard, spoiled(frame)) for shard, frame in frames])

    monkeypatch.setattr(Appender, "append", append_some)


def disable_fencing(monkeypatch):
    """A relay asks other instances only on an operator's behalf."""
    ask = Server.do_ask

    def ask_unless_it_fences(node, where, call, future):
        ask(node, where if isinstance(call, (GetLineage, Detach)) else address("nobody"), call, future)

    monkeypatch.setattr(Server, "do_ask", ask_unless_it_fences)


SABOTAGE = {
    "durable": (drop_aof_records, ("blackout", "restart", "keeper")),
    "primaries": (disable_fencing, ("failover_once", "isolate", "restart")),
}


@pytest.mark.slow
@pytest.mark.parametrize("clause", SABOTAGE)
def test_the_histories_find_a_broken_mechanism(clause, monkeypatch):
    sabotage, steps = SABOTAGE[clause]

    def clauses(seed):
        return {kind.partition(":")[0] for kind in survival.history(seed, steps, ["aof"]).oracle.findings}

    sabotage(monkeypatch)
    seed = next(seed for seed in range(20) if clause in clauses(seed))
    monkeypatch.undo()
    assert not clauses(seed)
