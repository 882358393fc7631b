"""`failover --accept-loss`, `forget` and `recover`: their refusals, and their effect on real nodes."""

import contextlib
import json
import shutil
import subprocess
import sys
from dataclasses import replace

import pytest

import shmcache
from shmcache.cli.cluster import repairs
from shmcache.cli.cluster.access import Access
from shmcache.cli.cluster.survey import Answer, Survey, take_survey
from shmcache.cluster.registry import Registry, prefix_of
from shmcache.cluster.roles import decide
from shmcache.cluster.view import View
from shmcache.errors import ConfigError
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.membership import NodeRecord, Report, SetState, canonical
from tests.cluster.test_joining import refusal
from tests.procedures import data
from tests.support import preloaded, words
from tests.support.etcd import etcd_cluster
from tests.support.instance import instance_folder, wait_until
from tests.support.replica_set import SETTLE_S, agent_call, has_lease, memory_of, replica_set
from tests.support.tiers import scaled

WORKERS = scaled((2, 1, 1), (2, 1, 3))
RECORDS = {name: NodeRecord(id=f"{name}.1", set="s0", incarnation=1) for name in "abcd"}
STATE = SetState(version=6).successor("a.1/1", epoch=2, primary="a.1", standby="b.1", failover_ms=1500)
LATER = STATE.successor("b.1/2", epoch=3, primary="b.1", standby="*")


def running(name, stamp=5, state=STATE, cluster_id="id", **more):
    memory = Memory("shop", cluster_id, "s0", RECORDS[name], RECORDS, state)
    return Answer(memory, Report(stamp=stamp), reaches_etcd=True, **more)


def survey(*answers, stored=STATE, etcd_id="id"):
    values = {f"node/{name}": canonical(node.to_json()) for name, node in RECORDS.items()}
    values |= {"cluster": canonical({"id": etcd_id, "format": 2})}
    values |= {"set/s0": stored.text} if stored else {}
    records = {node.id: node for node in RECORDS.values()}
    by_id = {answer.node.id: answer for answer in answers}
    return Survey("shop", "id", Registry.parse(values), records=records, answers=by_id)


@pytest.mark.parametrize(
    ("answers", "cause"),
    [
        ([running("a"), running("c")], "primary, a, is running"),
        ([running("b"), running("c")], "standby, b, is running"),
        ([running("c"), running("d", hears_primary=True)], "d has just heard from the primary"),
        ([running("c"), running("d", stamp=-1)], "d cannot take over now"),
        ([running("c", state=LATER)], "cluster recover"),
        ([running("c", stamp=-1, is_leaving=True)], "start one"),
        ([], "start one"),
    ],
)
def test_a_forced_failover_is_refused(answers, cause):
    with pytest.raises(ConfigError, match=cause):
        repairs.forced_failover(survey(*answers), "s0", None, "x")


def test_a_forced_failover_prefers_the_newest_data_and_says_what_is_lost():
    found = survey(running("c", stamp=1), running("d", stamp=9))
    plan = repairs.forced_failover(found, "s0", None, "x")
    assert (plan.state.primary, plan.state.epoch, list(plan.silent)) == ("d.1", 3, ["a.1", "b.1"])
    assert plan.change.old["set/s0"] == STATE.text
    consequence = repairs.forced_failover(found, "s0", "c", "x").consequence
    assert consequence.startswith("ALL DATA ARE LOST")
    assert consequence.endswith("Newer data are on d.")


@pytest.mark.parametrize(
    ("answers", "cause"),
    [
        ([running("a"), running("b", state=LATER)], "a and b each act as the primary"),
        ([running("a"), running("c", state=LATER)], "a acts as the primary of an older state"),
        ([running("b", hears_primary=True)], "b has just heard from the primary"),
        ([running("b"), running("c", cluster_id="other")], "runs in another cluster"),
    ],
)
def test_a_recovery_is_refused(answers, cause):
    with pytest.raises(ConfigError, match=cause):
        repairs.recovery(survey(*answers, stored=None), "s0", "x")


def test_a_recovery_prefers_the_primary_then_the_standby_then_the_newest_data():
    answers = [running("a", stamp=-1), running("b", stamp=2), running("c", stamp=9), running("d")]
    for first, name in enumerate("abc"):
        plan = repairs.recovery(survey(*answers[first:], stored=None), "s0", "x")
        assert (plan.primary.name, len(plan.silent)) == (name, first)
        # A stopped node may know later states.
        assert (plan.state.epoch > LATER.epoch + 100, plan.state.version > LATER.version + 100) == (
            True,
            True,
        )
    assert repairs.recovery(survey(*answers), "s0", "x") is None
    assert repairs.recovery(survey(running("a", lease_left_ms=1), stored=None), "s0", "x") is None


def test_a_primary_needs_no_recovery_if_a_replica_already_knows_its_next_put():
    answers = running("a", lease_left_ms=1), running("b", state=STATE.successor("a.1/2"))
    assert repairs.recovery(survey(*answers, stored=None), "s0", "x") is None


def test_primary_and_standby_are_not_forgotten_even_with_a_new_id():
    for stored in (STATE, STATE.successor("a.0/1", primary="a.0", standby="b.0")):
        for name, role in (("a", "primary"), ("b", "standby")):
            with pytest.raises(ConfigError, match=f"is the {role}"):
                repairs.removal(survey(stored=stored), name)
    change = repairs.removal(survey(), "c")
    assert (change.new, change.old["set/s0"]) == ({"node/c": ""}, STATE.text)


def test_a_replaced_primary_that_restarts_does_not_resume_its_lease():
    state = STATE.successor("a.1/2", standby="*")
    memory = replace(running("a", state=state).memory, heartbeat_us=1, ready_epoch=2, epoch_min=2)
    assert decide(View(memory, 0, 1500, 2), 2).lease_until_us > 2
    assert decide(View(replace(memory, epoch_min=3), 0, 1500, 2), 2).lease_until_us == 0


def cluster(*arguments, typed=""):
    return words.shmcache("cluster", *arguments, "--timeout", 20, stdin=f"{typed}\n".encode())


def await_stamp(*nodes):
    """Until the nodes' promises are over."""
    for node in nodes:
        wait_until(lambda node=node: agent_call(node, "state")["report"]["stamp"] >= 0, SETTLE_S, "a stamp")


def takes_writes(node):
    with shmcache.connect(node.url, timeout=30) as client:
        return has_lease(node) and client.set("written", 1)


@pytest.mark.slow
def test_primary_and_standby_both_die(etcd):
    with replica_set(etcd, WORKERS, failover_after="3s") as nodes:
        primary, standby, third = nodes.settle()
        expected = data.fill_all(primary, standby, third)
        for node in (standby, primary):
            node.options["ephemeral"] = False
        nodes.kill_processes(standby)
        nodes.kill_processes(primary)
        await_stamp(third)
        here, before = ("--name", third.name), memory_of(third).state
        done = cluster("status", *here)
        assert (done.returncode, b"--accept-loss" in done.stdout) == (1, True)
        words.refused(cluster("failover", *here), "--accept-loss", code=2)
        words.refused(cluster("probe", "ready", *here), "hears no primary")
        words.refused(cluster("forget", primary.options["node_name"], *here), "is the primary")
        done = cluster("failover", "--accept-loss", *here, typed="yes")
        assert (done.returncode, b"not confirmed" in done.stderr) == (1, True)
        assert memory_of(third).state == before
        done = cluster("failover", "--accept-loss", *here, typed="s0")
        assert (done.returncode, done.stderr.count(b"Connection refused")) == (0, 2), done
        assert data.state(third) == expected
        assert takes_writes(third)
        assert cluster("forget", standby.options["node_name"], *here).returncode == 0
        assert len(json.loads(cluster("status", "--json", *here).stdout)["sets"][0]["nodes"]) == 2
        # Both return with their memory and their former roles.
        nodes.start()
        assert memory_of(primary).epoch_min == before.epoch + 1
        assert nodes.settle()[0] is third
        with shmcache.connect(primary.url, timeout=30) as client:
            wait_until(lambda: client.get("written"), SETTLE_S)


@pytest.mark.slow
def test_nothing_changes_if_the_primary_returns_during_the_question(etcd):
    with replica_set(etcd, WORKERS, failover_after="3s") as nodes:
        primary, standby, third = nodes.settle()
        for node in (standby, primary):
            nodes.kill_processes(node)
        await_stamp(third)
        with contextlib.closing(Access(third.name, {}, 20)) as access:
            stale = repairs.forced_failover(take_survey(access), "s0", None, "x")
            command = [sys.executable, "-m", "shmcache.cli", "cluster", "failover", "--accept-loss"]
            pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
            with preloaded.Popen([*command, "--name", third.name, "--timeout=20"], **pipes) as asking:
                assert b"will be the primary" in asking.stderr.readline()
                primary.start()
                wait_until(lambda: memory_of(third).role == "standby", SETTLE_S)
                assert b"is running" in asking.communicate(b"s0\n", SETTLE_S)[1]
            with pytest.raises(ConfigError, match="has changed meanwhile"):
                access.apply(stale.change)
        assert nodes.settle() == [primary, third]


def replace_data(etcd, backup=None):
    """etcd restarts empty, or from a copy of its directory."""
    etcd.kill()
    shutil.rmtree(etcd.folder / "e0")
    if backup:
        shutil.copytree(backup, etcd.folder / "e0")
    etcd.start()
    etcd.wait_ready()


def needs_no_recovery(node):
    """Until a node has stored the slots again, `recover` offers to do that. It offers no takeover."""
    done = cluster("recover", "--name", node.name)
    assert b"will be the primary" not in done.stderr
    return b"needs no recovery" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("is_restored", scaled([True], [False, True]))
def test_etcd_loses_data_with_and_without_a_living_primary(is_restored, tmp_path):
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with replica_set(etcd, WORKERS, failover_after="3s") as nodes:
            first = nodes.settle()[0]
            etcd.kill()
            backup = shutil.copytree(etcd.folder / "e0", tmp_path / "e0") if is_restored else None
            etcd.start()
            wait_until(lambda: cluster("failover", "--name", first.name).returncode == 0, SETTLE_S)
            primary, standby, third = nodes.settle()
            expected = data.fill_all(primary, standby, third)
            here, epoch = ("--name", third.name), memory_of(primary).state.epoch

            replace_data(etcd, backup)
            wait_until(lambda: needs_no_recovery(third), SETTLE_S, "the nodes store the slots")
            wait_until(lambda: b"warning" not in cluster("status", *here).stdout, SETTLE_S, "etcd is healed")
            assert (nodes.settle()[0], memory_of(primary).state.epoch) == (primary, epoch)

            primary, standby, third = nodes.settle()
            etcd.kill()
            nodes.kill_processes(primary)
            replace_data(etcd, backup)
            await_stamp(standby, third)
            here = "--name", third.name
            done = cluster("status", *here)
            assert (done.returncode, b"run `shmcache cluster recover`" in done.stdout) == (1, True), done
            words.refused(cluster("failover", "--accept-loss", *here, typed="s0"), "cluster recover")
            done = cluster("recover", *here, typed=nodes.name)
            assert done.returncode == 0, done
            assert data.state(standby) == expected
            assert takes_writes(standby)
            primary.start()
            assert nodes.settle()[0] is standby


@pytest.mark.slow
@pytest.mark.parametrize("are_running", [True, False])
def test_etcd_holds_another_cluster_of_the_name(etcd, are_running):
    with (
        replica_set(etcd, (2, 1), failover_after="3s", ephemeral=False) as nodes,
        contextlib.closing(etcd.client(prefix_of(nodes.name))) as stored,
        instance_folder(cluster=nodes.name, replica_set="s0", etcd=etcd.option, node_name="z") as other,
    ):
        primary, standby = nodes.settle()
        expected = data.fill_all(primary, standby)
        here = "--name", primary.name, "--etcd", etcd.option
        for node in () if are_running else (standby, primary):
            nodes.kill_processes(node)
        foreign = {"cluster": canonical({"id": "other", "format": 2})}
        stored.swap({}, dict.fromkeys(stored.read(20), "") | foreign, 20)
        other.start()
        if not are_running:
            assert "cluster recover" in refusal(primary)
        assert b"etcd holds another cluster" in cluster("status", *here).stdout
        words.refused(cluster("recover", *here, typed=nodes.name), "node z", "runs in another cluster")
        other.stop()
        done = cluster("recover", *here, typed=nodes.name)
        assert done.returncode == 0, done
        nodes.start()
        assert nodes.settle() == [primary, standby]
        assert data.state(primary) == expected
        assert takes_writes(primary)
        wait_until(lambda: cluster("status", *here).returncode == 0, SETTLE_S)
        own = {"cluster", "slots", "moves", "set/s0", "node/a", "node/b"}
        wait_until(lambda: stored.read(20).keys() == own, SETTLE_S, "all keys, and none of the other cluster")
