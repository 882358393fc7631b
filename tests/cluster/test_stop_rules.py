"""The stop record of a primary: the decisions alone, and in the simulation."""

import itertools
import json
from dataclasses import replace

import pytest

from shmcache.cli.cluster import repairs, status
from shmcache.cluster.roles import decide, owes_stop_record, wants_stamp
from shmcache.cluster.view import Peer, View
from shmcache.errors import ConfigError
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.membership import ALONE, NO_STANDBY, RelayReport, Report, SetState, canonical
from tests.cluster.simulation import SAVE_MS, settled
from tests.cluster.test_repairs import RECORDS, STATE, running, survey
from tests.simulation.data import numbers_at
from tests.support.tiers import scaled

CRASHED = STATE.successor("a.1/2", standby=NO_STANDBY)
STOPPED = CRASHED.successor("a.1/3", stop_stamp=100, stop_version=CRASHED.version + 1)
NOW_US = 3_600_000_000
"""Every timeout has passed."""


def view_of(name, state, stamp=-1, nodes=RECORDS):
    view = View(Memory("shop", "id", "s0", RECORDS[name], nodes, state), 0, 1500, 1)
    view.see_etcd(state, NOW_US, 1)
    view.relay, view.ran_us, view.abandoned_us = RelayReport(stamp=stamp), NOW_US, 1
    return view


def put_of(view):
    put = decide(view, NOW_US).put
    return put and SetState.parse(put.new)


@pytest.mark.parametrize(("stamp", "leads"), [(1, False), (99, False), (100, True)])
def test_no_timeout_elects_a_node_below_the_stop_record(stamp, leads):
    assert bool(put_of(view_of("b", STOPPED, stamp))) == leads
    assert put_of(view_of("b", CRASHED, stamp)).primary == "b.1"


@pytest.mark.parametrize("is_durable", [False, True])
def test_no_timeout_elects_past_the_silent_primary_of_a_durable_set(is_durable):
    nodes = {name: replace(node, is_durable=is_durable) for name, node in RECORDS.items()}
    assert bool(put_of(view_of("b", CRASHED, 1, nodes))) != is_durable
    found = survey(running("b", state=CRASHED), stored=CRASHED)
    found.records |= nodes
    text = status.as_text(status.describe(found))
    assert ("waits for node a" if is_durable else "writes may be lost") in text
    assert "failover s0 --accept-loss" in text


@pytest.mark.parametrize(
    ("stamp", "heard_us", "leads"),
    [(1, NOW_US, True), (100, NOW_US, False), (-1, NOW_US, False), (100, 1, False)],
    ids=["empty", "with its files", "stopping again", "stopped again"],
)
def test_the_primary_returns_with_a_new_id(stamp, heard_us, leads):
    view = view_of("b", STOPPED, 50, RECORDS | {"a": replace(RECORDS["a"], id="a.2", ended=("a.1",))})
    view.peers["a.2"] = Peer(Report(stamp=stamp), heard_us)
    assert bool(put_of(view)) == leads


def test_a_later_epoch_or_a_warm_return_clears_the_record():
    returned = view_of("a", STOPPED)
    returned.memory.heartbeat_us = NOW_US
    for view in (returned, view_of("b", STOPPED, 100)):
        assert "stop_" not in put_of(view).text


def test_a_record_that_an_earlier_release_has_copied_is_void():
    copied = SetState.parse(canonical(json.loads(STOPPED.text) | {"version": STOPPED.version + 1}))
    assert put_of(view_of("b", copied, 1)).primary == "b.1"


@pytest.mark.parametrize(
    ("state", "is_drained", "standby"),
    [(CRASHED, True, "*"), (STOPPED, True, "*"), (STATE, True, "b.1"), (STATE, False, "*")],
)
def test_a_primary_pauses_its_writes_and_then_records_its_stamp(state, is_drained, standby):
    view = view_of("a", state)
    view.records_stop = True
    assert (put_of(view), view.memory.orders.is_paused, wants_stamp(view, NOW_US)) == (None, True, False)
    view.relay = RelayReport(serial=view.memory.orders.serial, is_drained=is_drained)
    assert (put_of(view), wants_stamp(view, NOW_US)) == (None, True)
    view.relay = replace(view.relay, stamp=200)
    new = put_of(view)
    assert (new.awaited, new.stop_stamp, new.standby, owes_stop_record(view)) == ("a", 200, standby, True)
    view.see_etcd(new, NOW_US, NOW_US)
    assert put_of(view) is None
    view.relay = replace(view.relay, serial=view.memory.orders.serial)
    assert (put_of(view), owes_stop_record(view)) == (None, False)


def test_replicas_and_single_nodes_record_nothing():
    for view in (view_of("b", STATE), view_of("a", STATE.successor("a.1/2", standby=ALONE))):
        view.records_stop = True
        assert not owes_stop_record(view)


def test_status_names_the_awaited_node_until_it_answers():
    for state, names, awaited in ((STOPPED, "b", "a"), (STOPPED, "ab", None), (CRASHED, "b", None)):
        found = status.describe(survey(*(running(name, state=state) for name in names), stored=state))
        assert found["sets"][0]["awaited"] == awaited
        assert ("waits for node a" in status.as_text(found)) == bool(awaited)


def test_forgetting_the_awaited_node_ends_the_wait():
    found = survey(stored=STOPPED)
    with pytest.raises(ConfigError, match="is the primary"):
        repairs.removal(found, "a")
    found.registry.nodes["a"] = replace(RECORDS["a"], is_stopped=True)
    change = repairs.removal(found, "a")
    assert (change.new["node/a"], change.old["set/s0"]) == ("", STOPPED.text)
    assert put_of(view_of("b", SetState.parse(change.new["set/s0"]), 1)).primary == "b.1"


ORDERS = [*itertools.permutations(range(2)), *itertools.permutations(range(3))]
LOSSES = [("nothing", "nothing"), ("nothing", "memory"), ("memory", "memory"), ("disk", "nothing")]
ALL = [*itertools.product(ORDERS, [3_000], LOSSES), *itertools.product(ORDERS, [0], LOSSES[:3])]
"""When all nodes stop at once, any of them may be the last primary, so all keep their disks."""
USUAL = [((0, 1), 3_000, LOSSES[3]), ((2, 0, 1), 3_000, LOSSES[2]), ((1, 0), 0, LOSSES[1])]


@pytest.mark.slow
@pytest.mark.parametrize(("order", "gap_ms", "losses"), scaled(USUAL, ALL), ids=str)
def test_a_set_stops_under_writes_and_its_last_primary_returns_late(order, gap_ms, losses):
    """`order`: 0 is the primary and 1 the standby. `losses`: of the other nodes, and of the last primary."""
    world = settled(len(order))
    world.is_punctual, world.save_ms = True, dict.fromkeys(world.nodes, SAVE_MS["always"])
    world.run(2_000)
    by_role = list(dict.fromkeys([world.primary, world.standby, *world.nodes.values()]))
    *others, last = (by_role[number] for number in order)
    for node in others:
        world.restart(node, 10_000, loses=losses[0], is_graceful=True)
        world.run(gap_ms or 100)
    world.restart(last, 90_000, loses=losses[1], is_graceful=True)
    while world.nodes[last.name].view is not None:
        written = numbers_at(last)
        world.step()
    world.write_chance = 0
    world.run_until_healthy(180_000)
    assert any(written.values()) and world.data.has(world.primary, written)


@pytest.mark.parametrize(
    ("relay", "silent_s", "is_leaving", "waits"),
    [
        pytest.param(RelayReport(is_stopping=True, connected=("1",)), 5, False, True, id="paused"),
        pytest.param(RelayReport(is_stopping=True, connected=("1",)), 5, True, False, id="leaving"),
        pytest.param(RelayReport(is_stopping=True), 5, False, False, id="dead"),
        pytest.param(RelayReport(), 5, False, True, id="not probed yet"),
        pytest.param(None, 61, False, False, id="long gone"),
    ],
)
def test_a_stop_waits_for_a_silent_replica_only_if_it_may_be_paused(relay, silent_s, is_leaving, waits):
    view = view_of("a", CRASHED)
    view.relay, view.peers["b.1"] = relay, Peer(Report(is_leaving=is_leaving), NOW_US - silent_s * 10**6)
    assert view.has_connected_replica(NOW_US) == waits
