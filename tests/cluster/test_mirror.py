"""An agent's copy of the keys equals etcd's, although most replies carry only a few of them."""

import contextlib
import random
import uuid

import pytest

from shmcache.cluster.etcd import Entry, Listing
from shmcache.cluster.mirror import Mirror
from shmcache.cluster.registry import Registry
from shmcache.errors import Unavailable
from shmcache.limits import ETCD_FULL_READ_S, ETCD_SILENCE_S
from tests.cluster.test_set_states import NODES, STATES, registry

OWN = ["own", "absent"]
KNOWN = {"own": Entry("a", 3), "other": Entry("b", 4), "newest": Entry("c", 5)}


@pytest.fixture
def client(etcd):
    with contextlib.closing(etcd.client(f"/{uuid.uuid4().hex}/")) as found:
        yield found


class Restorable:
    """An etcd whose revisions the test chooses."""

    def __init__(self):
        self.entries, self.refuses_full_reads = KNOWN, False

    def swap(self, old, new, timeout_s, since=0, also=()):
        if self.refuses_full_reads and not since:
            raise Unavailable("no answer")
        found = {name: one for name, one in self.entries.items() if one.revision >= since or name in also}
        return Listing(True, found, len(self.entries))


def restored(entries):
    etcd = Restorable()
    mirror = Mirror(etcd)
    mirror.request({}, {}, OWN, 1, 0)
    etcd.entries = {name: entry for name, entry in (KNOWN | entries).items() if entry}
    return etcd, mirror, Listing(True, etcd.entries, 0).values


def test_the_copy_follows_puts_and_deletions(client):
    mirror, chance = Mirror(client), random.Random(1)
    for number in range(40):
        names = chance.sample(["own", "a", "b", "c", "d"], 2)
        change = {name: chance.choice(["", str(number), str(number)]) for name in names}
        if number % 2:
            client.swap({}, change, 20)
            change = {}
        old = {"own": chance.choice(["wrong", client.read(20).get("own", "")])} if change else {}
        assert mirror.request(old, change, OWN, 20, 0) == client.read(20)


def test_a_request_reads_only_the_own_and_the_latest_keys(client, monkeypatch):
    client.swap({}, {"own": "1", "old": "1"}, 20)
    client.swap({}, {"newest": "1"}, 20)
    mirror, listings, swap = Mirror(client), [], client.swap
    mirror.request({}, {}, OWN, 20, 0)
    monkeypatch.setattr(client, "swap", lambda *a, **k: listings.append(swap(*a, **k)) or listings[-1])
    mirror.request({}, {}, OWN, 20, 0)
    assert mirror.request({"own": "1"}, {"own": "2"}, OWN, 20, 0) == {"own": "2", "old": "1", "newest": "1"}
    assert [sorted(one.entries) for one in listings] == [["newest", "own"]] * 2


def test_polls_of_a_quiet_etcd_examine_only_the_own_keys(client, monkeypatch):
    client.swap({}, {"own": "1", "other": "1"}, 20)
    mirror, scans, swap = Mirror(client), [], client.swap
    for _ in range(2):
        mirror.request({}, {}, OWN, 20, 0)
    monkeypatch.setattr(client, "swap", lambda *a, **k: scans.append(a) or swap(*a, **k))
    assert (mirror.request({}, {}, OWN, 20, 0), scans) == ({"own": "1", "other": "1"}, [])
    swap({}, {"other": ""}, 20)
    assert mirror.request({}, {}, OWN, 20, 0) == {"own": "1"}


@pytest.mark.parametrize(
    "entries",
    [
        dict.fromkeys(KNOWN),
        {"newest": Entry("older", 2)},
        {"newest": Entry("another", 5)},
        {"other": None},
        {"own": Entry("another", 3), "newest": Entry("later", 9)},
        {"own": None, "unknown": Entry("x", 2)},
        {"other": None, "absent": Entry("x", 2)},
    ],
)
def test_a_restore_is_noticed_by_the_next_request_that_succeeds(entries):
    etcd, mirror, values = restored(entries)
    etcd.refuses_full_reads = True
    with pytest.raises(Unavailable):
        mirror.request({}, {}, OWN, 1, 0)
    etcd.refuses_full_reads = False
    assert mirror.request({}, {}, OWN, 1, 0) == values


def test_a_restore_that_fits_the_copy_is_corrected_by_a_full_read(monkeypatch):
    monkeypatch.setattr(random, "randrange", lambda _: 0)
    hidden = {"other": Entry("another", 4), "newest": Entry("later", 9)}
    _, mirror, values = restored(hidden)
    seconds = range(1, int(ETCD_FULL_READ_S) + 1)
    assert [at for at in seconds if mirror.request({}, {}, OWN, 1, at * 10**6) == values] == [seconds[-1]]
    mirror, late_us = restored(hidden)[1], int(ETCD_SILENCE_S * 1e6)
    assert [mirror.request({}, {}, OWN, 1, late_us) == values for _ in range(2)] == [False, True]
    assert restored(hidden)[1].request({}, {}, [], 1, 0) == values


def test_puts_and_retries_do_not_wait_for_a_periodic_full_read():
    (etcd, mirror, values), due_us = restored({}), int(ETCD_FULL_READ_S * 1e6)
    etcd.refuses_full_reads = True
    assert mirror.request({}, {"own": "a"}, OWN, 1, due_us) == values
    with pytest.raises(Unavailable):
        mirror.request({}, {}, OWN, 1, due_us)
    assert mirror.request({}, {}, OWN, 1, due_us) == values


def test_parsing_with_a_former_registry_gives_the_same_result():
    states = STATES | {"s1": STATES["s1"].successor("next", epoch=3)}
    former, later = registry(), registry(states, {name: NODES[name] for name in ("s0a", "s1b")}, "other")
    found = Registry.parse(later.values, former)
    assert found == later
    assert found.owners is former.owners
