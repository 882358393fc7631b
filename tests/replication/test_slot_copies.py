"""The parts of a slot move's copy and of the replicas' rule, without a cluster."""

from math import inf
from types import SimpleNamespace

import pytest

import shmcache
from shmcache._engine import decode_records, key_slot
from shmcache.errors import ResponseError
from shmcache.limits import MOVE_LAG_BYTES_MAX, MOVE_QUEUE_BYTES_MAX
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.membership import Orders, SetState
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, SlotOwners, bitmap_of, mask_of
from shmcache.replication.cluster_node.whole_slots import WholeSlots
from shmcache.replication.copying import CopyPool
from shmcache.replication.effects import Future
from shmcache.replication.shipping import OwnLogs
from shmcache.replication.slot_moves.move_source import SlotCopy
from shmcache.replication.slot_moves.move_throttle import Throttle
from tests.replication.links import answers, new_context
from tests.support.instance import running_instance

MOVING = mask_of("0-99,4000-9000,16383")


def is_moving(key):
    return bool(MOVING >> key_slot(key) & 1)


class Receiver:
    """Takes a `SlotCopy`'s slices into a dict."""

    def __init__(self, instance):
        self.logs, slots = OwnLogs(instance.snapshot()), bitmap_of(MOVING)
        self.copy = SlotCopy(self.logs, CopyPool(new_context()), 0, slots)
        self.data, self.slices = {}, []

    def take(self):
        number = len(self.slices)
        self.slices.append(found := self.copy.slice(number, 0, number))
        for record in decode_records(bytes(found["records"])):
            if record.kind == "set":
                self.data[record.key] = record.value
            elif record.kind == "flush":
                self.data.clear()
            else:
                self.data.pop(record.key, None)
        return found

    def catch_up(self):
        while not self.take()["is_current"]:
            pass


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=1, log_size="256kb") as found:
        yield found


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=30) as found:
        found.flushall()
        found.mset({f"k{number}": "v" * 100 for number in range(10_000)})
        yield found


def moving_data(client):
    keys = [key for key in client.keys("*") if is_moving(key)]
    return dict(zip(keys, client.mget(keys), strict=True))


def test_a_copy_has_the_entries_and_then_the_log_of_its_slots_up_to_its_end(instance, client):
    receiver = Receiver(instance)
    receiver.catch_up()
    assert receiver.data == moving_data(client)
    assert sum(found["keys"] for found in receiver.slices) == len(receiver.data)
    progress = [found["permille"] for found in receiver.slices]
    assert progress == sorted(progress) and 0 < progress[0] < progress[-1] == 1000
    client.flushall()
    client.mset({f"late{number}": number for number in range(100)})
    assert not receiver.take()["done"]
    client.delete(*(f"late{number}" for number in range(50)))
    receiver.copy.end = receiver.logs.tailer(0, "end", None).position
    assert receiver.take()["done"]
    assert receiver.data == moving_data(client) != {}


@pytest.mark.parametrize("reads_ahead", [True, False])
def test_reading_ahead_keeps_the_ring_from_overtaking_a_target_that_pauses(instance, client, reads_ahead):
    receiver = Receiver(instance)
    receiver.take()
    errors = []
    for turn in range(20):
        client.mset({f"k{number}": f"{turn}" * 100 for number in range(turn, 10_000, 50)})
        if reads_ahead:
            receiver.copy.read_ahead(inf, MOVE_QUEUE_BYTES_MAX)
            answers(receiver.copy._pool)
            errors.append(receiver.copy.error)
    if reads_ahead:
        assert errors == [None] * 20
        receiver.catch_up()
        assert receiver.data == moving_data(client)
    else:
        with pytest.raises(ResponseError, match="log overrun"):
            receiver.catch_up()


def test_an_import_waits_for_every_standby_also_if_the_log_only_refers_to_its_values():
    heads = {0: 100}
    followers = {name: SimpleNamespace(positions={0: 100}) for name in "bc"}
    relay = SimpleNamespace(
        publisher=SimpleNamespace(ring_bytes=1 << 30, lag_bytes=0),
        applier=SimpleNamespace(bytes_in_flight=0),
        acks=SimpleNamespace(followers=followers),
        heads=heads.copy,
    )
    memory = Memory(state=SetState(standby="b.b"), orders=Orders(standbys=("b.b", "c.c")))
    throttle = Throttle(relay)
    assert throttle.has_room(memory)
    heads[0] += 64
    throttle.note_imported(MOVE_LAG_BYTES_MAX)
    for follower in followers.values():
        assert not throttle.has_room(memory)
        follower.positions = heads.copy()
    assert throttle.has_room(memory)
    heads[0] += MOVE_LAG_BYTES_MAX
    assert not throttle.has_room(memory)


class Replica:
    """Stands in for the node, its applier, its stream and the cluster region."""

    is_primary, is_copying, history = False, False, 1
    memory = SimpleNamespace(owners=SlotOwners.initial(["s0"]), set="s0")

    def __init__(self):
        self.applier = self.state = self.positions = self.remote = self
        self.served, self.is_held, self.dropping, self.applied, self.now = ALL_SLOTS, False, 0, 0, 0
        self.whole = WholeSlots(self, self)

    def on_drop(self, slots):
        self.dropping, self.is_held = int.from_bytes(slots, "little"), True

    def served_bits(self):
        return self.served

    def release(self):
        self.is_held = False

    def note_positions(self):
        pass

    def has_applied(self, ends):
        return self.applied >= ends[0]

    def request(self, _call, kind):
        future = Future(kind)
        self.answer = lambda slots, end: future.resolve({"slots": bitmap_of(slots), "ends": {"0": end}})
        return future

    def tick(self):
        self.now += 0.1
        self.whole.tick(self, self.now)


@pytest.mark.parametrize("steps", [("report", "unserve"), ("unserve", "report")])
def test_a_drop_is_held_until_the_slots_are_neither_served_nor_about_to_be(steps):
    replica = Replica()
    assert replica.whole.report() == ALL_SLOTS
    replica.on_drop(bitmap_of(MOVING))
    for step in steps:
        replica.tick()
        assert replica.is_held
        if step == "report":
            assert replica.whole.report() == ALL_SLOTS & ~MOVING
        else:
            replica.served &= ~MOVING
    replica.tick()
    assert not replica.is_held


def test_a_slot_is_whole_when_the_logs_are_applied_unless_it_was_dropped_again():
    replica = Replica()
    replica.served = 0
    replica.tick()
    replica.answer(0b0111, 500)
    replica.on_drop(bitmap_of(0b0001))
    replica.applied = 499
    replica.tick()
    assert replica.whole.report() == 0
    replica.applied = 500
    replica.tick()
    assert replica.whole.report() == 0b0110
