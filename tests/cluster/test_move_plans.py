"""Which slots the commands move, and which requests they refuse. No process runs here."""

import random
from dataclasses import replace
from fractions import Fraction

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shmcache.cli.cluster import move_plans, move_requests, repairs, status
from shmcache.cli.cluster.move_plans import Transfer, after, counts_of, transfers_to
from shmcache.cli.cluster.move_requests import NO_LIBRARIES, Usage
from shmcache.cli.cluster.move_warnings import Protection, shortfalls
from shmcache.cli.cluster.survey import Answer, Survey
from shmcache.cluster.registry import Registry
from shmcache.errors import ConfigError, Unavailable
from shmcache.limits import MOVE_BLOCK_SLOTS_MIN, MOVE_BYTES_SOFT_MAX, MOVES_MAX
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.wire.membership import NodeRecord, RelayReport, SetState, canonical
from shmcache.protocol.wire.moves import Move, MoveOrders, MoveReport, Moves
from shmcache.protocol.wire.slot_owners import SlotOwners, mask_of

TWO = SlotOwners({"s0": "0-8191", "s1": "8192-16383"}, 3)
MOVE = Move(id="m", source="s0", target="s1", slots="10-19", attempt="x")


def weights_of(numbers):
    return {f"s{at}": Fraction(number) for at, number in enumerate(numbers)}


@settings(max_examples=15, deadline=None)
@given(st.lists(st.lists(st.integers(0, 9), min_size=5, max_size=5).filter(any), min_size=1, max_size=3))
def test_a_rebalance_moves_only_surplus_slots_and_reaches_the_shares(rounds):
    owners = SlotOwners.initial([f"s{number}" for number in range(5)])
    for weights in map(weights_of, rounds):
        before = counts_of(owners)
        goal = move_plans.weighted(before, weights)
        transfers = transfers_to(owners, goal)
        assert all(not mask & ~owners.mask(source) for source, _, mask in transfers)
        assert len(transfers) < len(before)
        surplus = sum(max(0, before[name] - goal[name]) for name in goal)
        assert sum(one.mask.bit_count() for one in transfers) == surplus
        owners = after(owners, transfers)
        for name, count in counts_of(owners).items():
            assert abs(count - SLOTS * weights[name] / sum(weights.values())) < 1
        assert not transfers_to(owners, move_plans.weighted(counts_of(owners), weights))


def test_growing_and_shrinking_keep_sets_and_workers_even():
    owners = SlotOwners.initial(["s0"])
    for number in range(1, 8):
        owners = owners.moved(0, f"s{number}")
        owners = after(owners, transfers_to(owners, move_plans.filled(counts_of(owners), f"s{number}")))
        counts = counts_of(owners).values()
        assert max(counts) - min(counts) <= 1
        for name in owners.sets:
            eighths = [owners.by_slot[at : at + SLOTS // 8].count(name) for at in range(0, SLOTS, SLOTS // 8)]
            assert max(eighths) < 1.4 * owners.count(name) / 8
    transfers = transfers_to(owners, move_plans.emptied(counts_of(owners), "s3"))
    assert {one.source for one in transfers} == {"s3"}
    assert set(counts_of(after(owners, transfers)).values()) == {0, SLOTS // 7, SLOTS // 7 + 1}


def test_fragmentation_is_bounded(monkeypatch):
    monkeypatch.setattr(move_plans, "SLOT_RANGES_SOFT_MAX", 0)
    owners, numbers = SlotOwners.initial(["s0", "s1", "s2", "s3"]), random.Random(1)
    for _ in range(20):
        weights = weights_of([0, *(numbers.randint(1, 99) for _ in range(3))][:: numbers.choice((1, -1))])
        owners = after(owners, transfers_to(owners, move_plans.weighted(counts_of(owners), weights)))
        assert all(first % MOVE_BLOCK_SLOTS_MIN == 0 for first, _, _ in owners.runs)
        assert all(weights[name] or not owners.count(name) for name in owners.sets)


@pytest.mark.parametrize(
    ("sizes", "most", "parts"), [(0, 9, 1), (1, 9, 1), (3.5, 9, 4), (1000, 9, 8), (5, 1, 1)]
)
def test_only_large_moves_are_split(sizes, most, parts):
    mask = mask_of("0-1023")
    found = move_plans.split([Transfer("a", "b", mask)], {"a": sizes * MOVE_BYTES_SOFT_MAX / 1024}, most)
    assert (len(found), sum(one.mask for one in found)) == (parts, mask)


def survey(owners=TWO, queue=(), failed=(), *, silent="", stored=None, **record):
    """Sets s0 to s2, each with one node of that name. `stored`: the owners in etcd, if they are others."""
    nodes = {name: NodeRecord(id=f"{name}.1", set=name, **record) for name in ("s0", "s1", "s2")}
    states = {name: SetState().successor("x", epoch=1, primary=node.id) for name, node in nodes.items()}
    values = {f"node/{name}": canonical(node.to_json()) for name, node in nodes.items()}
    values |= {f"set/{name}": state.text for name, state in states.items()}
    values |= {
        "cluster": canonical({"id": "id", "format": 2}),
        "moves": Moves().successor(queue, failed).text,
    }
    values |= {"slots": canonical((stored or owners).to_json())}
    orders, report = MoveOrders(serial=2, attempt="x"), MoveReport(serial=2, permille=250, copied_keys=7)
    answers = {
        node.id: Answer(
            Memory("shop", "id", name, node, nodes, states[name], owners, move_orders=orders),
            relay=RelayReport(),
            lease_left_ms=900,
            move=report,
        )
        for name, node in nodes.items()
        if name != silent
    }
    records = {node.id: node for node in nodes.values()}
    return Survey("shop", "id", Registry.parse(values), records=records, answers=answers, owners=owners)


def add(found, name="s2"):
    return move_requests.add_set(found, name, has_slots=True)


@pytest.mark.parametrize(
    ("make", "cause"),
    [
        (lambda: move_requests.move_slots(survey(), "5-16384", "s1"), "not a range"),
        (lambda: move_requests.move_slots(survey(), "9-5", "s1"), "not a range"),
        (lambda: move_requests.move_slots(survey(), "", "s1"), "no slots"),
        (lambda: move_requests.move_slots(survey(), "5", "s9"), "no set 's9'"),
        (lambda: move_requests.move_slots(survey(), "5", "s2"), "add-set s2"),
        (lambda: move_requests.move_slots(survey(queue=(MOVE,)), "15-30", "s0"), "15-19 overlap"),
        (lambda: move_requests.move_slots(survey(stored=replace(TWO, version=2)), "5", "s1"), "recover"),
        (lambda: move_requests.rebalance(survey(), ["s0=-1"]), "SET=N"),
        (lambda: move_requests.rebalance(survey(), ["s0=1", "s0=2"]), "once"),
        (lambda: move_requests.rebalance(survey(), ["s0=0", "s1=0"]), "above 0"),
        (lambda: move_requests.rebalance(survey(queue=(MOVE,)), []), "cancel-moves"),
        (lambda: move_requests.drain(survey(SlotOwners.initial(["s0"])), "s0"), "only one"),
        (lambda: add(survey(), "s9"), "no nodes"),
        (lambda: add(survey(silent="s2")), "no primary"),
        (lambda: add(survey(has_plain_resp=True)), "s0, s1, s2 with --resp-cluster"),
        (lambda: add(survey(SlotOwners.initial(["s0"]), silent="s0")), "s0 did not answer"),
        (lambda: add(replace(survey(), registry=None, etcd_error="etcd is off")), "etcd is off"),
        (
            lambda: move_requests.library_donors(add(survey()), {"s0": "1", "s1": "2", "s2": NO_LIBRARIES}),
            "s1 and s2 differ",
        ),
        (
            lambda: move_requests.new_moves(add(survey()), [MOVE] * MOVES_MAX, {"s0": 0, "s1": 0}, "t"),
            "at most",
        ),
    ],
)
def test_refusals(make, cause):
    with pytest.raises((ConfigError, Unavailable), match=cause):
        make()


def test_a_target_needs_memory_for_its_part_of_the_source():
    half = [Transfer("s0", "s1", mask_of("0-4095"))]
    move_requests.check_memory(TWO, half, {"s0": Usage(800, 900), "s1": Usage(500, 900)})
    with pytest.raises(ConfigError, match="set s1 has"):
        move_requests.check_memory(TWO, half, {"s0": Usage(800, 900), "s1": Usage(501, 900)})


@pytest.mark.parametrize(
    "make",
    [
        add,
        lambda found: move_requests.drain(found, "s0"),
        lambda found: move_requests.rebalance(found, ["s0=3"]),
        lambda found: move_requests.move_slots(found, "8000-9000", "s1"),
    ],
)
def test_a_repeated_request_only_waits_for_its_moves(make):
    first = make(survey())
    moves = move_requests.new_moves(first, (), {"s0": 2**21, "s1": 2**21}, "t")
    owners = after(first.owners, map(move_requests.transfer_of, moves[1:2]))
    left = (moves[0], *moves[2:])
    again = make(survey(owners, left))
    assert (tuple(again.queued), again.transfers) == (left, [])


def test_status_shows_moves_and_sets_outside_the_cluster():
    found = survey(queue=(MOVE, replace(MOVE, id="n")), failed=(replace(MOVE, error="OOM"),), silent="s2")
    described = status.describe(found)
    assert status.exit_code(described) == status.EXIT_CODES["no_standby"]
    text = status.as_text(described)
    for words in ("10 slots from s0 to s1: running, 25 % (7 keys", ": waiting", "failed: OOM", "add-set s2"):
        assert words in text
    assert "s2 has no slots" in status.as_text(status.describe(survey(TWO.moved(0, "s2"))))


def test_only_a_removed_set_loses_its_last_node():
    change = repairs.removal(survey(silent="s2"), "s2")
    assert change.new == {"node/s2": "", "set/s2": ""}
    assert change.old["slots"] == canonical(TWO.to_json())
    with pytest.raises(ConfigError, match="drain s1"):
        repairs.removal(survey(silent="s1"), "s1")


def test_recover_stores_the_newest_owners_and_drops_older_moves():
    found = survey(queue=(MOVE,), stored=SlotOwners.initial(["s0", "s1"]))
    assert not found.is_foreign
    change = repairs.combined(repairs.recoveries(found, "t")[0])
    recovered = Registry.parse(found.registry.values | change.new)
    assert (recovered.owners, recovered.moves.queue, recovered.sets) == (TWO, (), found.registry.sets)


def test_an_evicting_target_is_not_refused_and_gets_small_moves():
    half, usage = (
        [Transfer("s0", "s1", mask_of("0-4095"))],
        {"s0": Usage(800, 800), "s1": Usage(350, 400, True)},
    )
    move_requests.check_memory(TWO, half, usage)
    assert move_requests.evictions(TWO, half, usage) == {"s1": 350}
    sizes, bytes_max = move_requests.slot_bytes(TWO, usage), move_requests.move_bytes_max(["s1"], usage)
    assert len(move_plans.split(half, sizes, 256, bytes_max)) == 4


@pytest.mark.parametrize(
    ("better", "worse", "words"),
    [
        ({"disk": "--aof always"}, {"disk": "--aof everysec"}, "--aof everysec instead of --aof always"),
        ({"disk": "--aof no"}, {"disk": "scheduled snapshots"}, "scheduled snapshots instead of --aof no"),
        (
            {"disk": "scheduled snapshots", "snapshot_every_ms": 1},
            {"disk": "scheduled snapshots", "snapshot_every_ms": 2},
            "a longer --snapshot-every",
        ),
        ({"ack": "all"}, {"ack": "quorum"}, "--ack quorum instead of --ack all"),
        (
            {"policy": "volatile-lru"},
            {"policy": "allkeys-lru"},
            "--policy allkeys-lru instead of --policy volatile-lru",
        ),
    ],
)
def test_only_a_less_durable_target_gets_a_warning(better, worse, words):
    better, worse, unknown = (Protection(replicas=2, **one) for one in (better, worse, {}))
    assert shortfalls(better, worse) == [words]
    assert shortfalls(worse, better) == shortfalls(better, unknown) == shortfalls(unknown, worse) == []


def test_status_shows_the_time_left_of_moves_and_full_syncs():
    found = survey(queue=(MOVE,))
    reports = {
        "s1.1": {"progress": ["slot move", 0.25, 75, 0]},
        "s0.1": {"progress": ["full sync", 0.5, None, 20], "is_syncing": True},
    }
    for node, report in reports.items():
        found.answers[node] = replace(found.answers[node], relay=RelayReport.from_json(report))
    described = status.describe(found)
    assert described["moves"][0]["seconds_left"] == 75
    assert described["sets"][0]["nodes"][0]["full_sync"]["fraction"] == 0.5
    text = status.as_text(described)
    assert "running, 25 %, 0:01:15 left (7 keys" in text
    assert "s0: a full sync is in progress (50 %, no progress for 0:00:20)" in text
